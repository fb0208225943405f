package compose

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/problem"
)

// maxIdleVerdicts is how many verdicts on regexes that nobody writes any more are kept before they
// are swept.
const maxIdleVerdicts = 10_000

// regexProblems reports which regexes of the version the proxy has rejected.
func (b *Builder) regexProblems(v *version) []problem.Problem {
	if len(v.patterns) == 0 {
		return nil
	}
	if v.Canary != nil {
		return b.patternProblems(v, claim.Pattern{Text: v.Canary.Pattern, Field: v.Object.Setting("canary-by-header-pattern").Field})
	}
	problems := b.patternProblems(v, v.Patterns...)
	if v.hasRules() {
		return problems // see judgeRegex
	}
	for i := range v.Hosts {
		for j := range v.Hosts[i].Paths {
			p := &v.Hosts[i].Paths[j]
			if verdict := b.memory.verdicts[p.Value]; p.Regex && verdict != "" {
				problems = append(problems, v.Problem(v.Object.PathFields(p.Position).Match, problem.InvalidRegex, fmt.Sprintf(
					"the regular expression %s is not accepted: %s; write a PCRE", problem.Quote(p.Value), verdict)))
			}
		}
	}
	return problems
}

// heldBack says why a path cannot be matched as the regex that its object wants, or "".
func (b *Builder) heldBack(p *claim.Path) string {
	if p.Unreadable != "" {
		return p.Unreadable
	}
	if !p.Regex || p.Plain() {
		return ""
	}
	switch verdict, known := b.memory.verdicts[p.Value]; {
	case !known:
		return "the proxy has not yet checked the regular expression of the path"
	case verdict != "":
		return "the regular expression of the path is not accepted: " + verdict
	}
	return ""
}

// literalBeginning is the text before the first character of a regular expression that could mean something else than
// itself; at least "/".
func literalBeginning(pattern string) string {
	var text []byte
scan:
	for i := 0; i < len(pattern); i++ {
		c := pattern[i]
		switch {
		case c == '\\' && i+1 < len(pattern) && !isWordByte(pattern[i+1]):
			i++
			c = pattern[i]
		case c == '?' || c == '*' || c == '{': // the character before may be missing
			text = text[:max(0, len(text)-1)]
			break scan
		case strings.IndexByte(`\.+()[]|^$`, c) >= 0:
			break scan
		}
		text = append(text, c)
	}
	if len(text) == 0 {
		return "/"
	}
	return string(text)
}

func isWordByte(c byte) bool {
	return c|0x20 >= 'a' && c|0x20 <= 'z' || c >= '0' && c <= '9' || c == '_' || c >= 0x80
}

// rememberRegexes keeps a version whose regexes the proxy has accepted.
func (b *Builder) rememberRegexes(v *version) {
	if len(v.patterns) > 0 {
		b.memory.regexes[v.id()] = v
	}
}

// unknownRegexes lists the patterns of our objects without a verdict, sorted.
func (b *Builder) unknownRegexes() []string {
	unknown := map[string]struct{}{}
	b.eachPattern(func(pattern string) {
		if _, known := b.memory.verdicts[pattern]; !known {
			unknown[pattern] = struct{}{}
		}
	})
	return slices.Sorted(maps.Keys(unknown))
}

// eachPattern visits the regexes of the versions that are served or wait to be.
func (b *Builder) eachPattern(visit func(string)) {
	for e := range b.inputs.withPatterns {
		if !e.ours {
			continue
		}
		e.parsed.eachPattern(visit)
		if e.served != nil && e.served != e.parsed {
			e.served.eachPattern(visit)
		}
	}
}

// forget sweeps verdicts that nobody needs once there are many.
func (b *Builder) forget() {
	if len(b.memory.verdicts) <= maxIdleVerdicts {
		return
	}
	used := map[string]struct{}{}
	b.eachPattern(func(pattern string) { used[pattern] = struct{}{} })
	if len(b.memory.verdicts) <= 2*len(used)+maxIdleVerdicts {
		return
	}
	maps.DeleteFunc(b.memory.verdicts, func(pattern, _ string) bool {
		_, keep := used[pattern]
		return !keep
	})
}
