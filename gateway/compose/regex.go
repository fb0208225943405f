package compose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// maxIdleVerdicts is how many verdicts on regexes that nobody writes any more are kept before they
// are swept.
const maxIdleVerdicts = 10_000

// regexProblems tells which regexes of the version the proxy has rejected.
func (b *Builder) regexProblems(in *ingress) []problem.Problem {
	if len(in.patterns) == 0 {
		return nil
	}
	var problems []problem.Problem
	for i := range in.hosts {
		for j := range in.hosts[i].paths {
			p := &in.hosts[i].paths[j]
			if verdict := b.memory.verdicts[p.value]; p.regex && verdict != "" {
				problems = append(problems, in.problem(p.field()+".path", problem.InvalidRegex, fmt.Sprintf(
					"the regular expression %s is not accepted: %s; write a PCRE", shown(p.value), verdict)))
			}
		}
	}
	return problems
}

// heldBack tells why a path cannot be matched as the regex that its Ingress wants, or "".
func (b *Builder) heldBack(p *path) string {
	if p.unreadable != "" {
		return p.unreadable
	}
	if !p.regex || plainPattern(p.value) {
		return ""
	}
	switch verdict, known := b.memory.verdicts[p.value]; {
	case !known:
		return "the proxy has not yet checked the regular expression of the path"
	case verdict != "":
		return "the regular expression of the path is not accepted: " + verdict
	}
	return ""
}

// rememberRegexes keeps a version whose regexes the proxy has accepted.
func (b *Builder) rememberRegexes(in *ingress) {
	if len(in.patterns) > 0 {
		b.memory.regexes[identity(in.src)] = in
	}
}

// stillClosing gives what is closed of a version with access control that is not served. Where one of its regexes cannot be run,
// nobody knows what it would match: what the regexes of the version before matched stays closed, too.
func (b *Builder) stillClosing(in *ingress) *ingress {
	if b.accepted(in) {
		b.rememberRegexes(in)
		return in
	}
	before := b.memory.regexes[identity(in.src)]
	if before == nil {
		return in
	}
	out := *in
	out.patterns = slices.Concat(in.patterns, before.patterns)
	out.hosts = slices.Clone(in.hosts)
	for i := range before.hosts {
		out.addFormer(&before.hosts[i])
	}
	return &out
}

// addFormer adds the regexes that an earlier version had for a host.
func (in *ingress) addFormer(before *hostRules) {
	at, known := slices.BinarySearchFunc(in.hosts, before.name, func(r hostRules, n model.HostName) int { return cmp.Compare(r.name, n) })
	if !known {
		in.hosts = slices.Insert(in.hosts, at, hostRules{name: before.name})
	}
	rules := &in.hosts[at]
	rules.paths = slices.Clone(rules.paths)
	for _, p := range before.paths {
		same := func(other path) bool { return other.value == p.value && other.exact == p.exact }
		if p.regex && !plainPattern(p.value) && !slices.ContainsFunc(rules.paths, same) {
			p.former, p.backend = true, backend{invalid: "an earlier version of the Ingress had the path"}
			rules.paths = append(rules.paths, p)
		}
	}
}

// unknownRegexes lists the patterns of our Ingresses without a verdict, sorted.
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

func (in *ingress) eachPattern(visit func(string)) {
	for _, list := range [][]string{in.patterns, in.lookalikes} {
		for _, pattern := range list {
			visit(pattern)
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
