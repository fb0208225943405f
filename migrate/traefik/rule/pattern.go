package rule

import (
	"errors"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
)

// An outline is one alternative of a regular expression: its literal text, with these marks for all else.
const (
	begin    = "\x01"
	end      = "\x02"
	anything = "\x03" // .*
	some     = "\x04" // .+
	other    = "\x05" // a class of characters, or a repetition
	anyChar  = "\x06" // a dot, which mostly stands for itself
	folded   = "\x07" // the case of what follows does not matter

	gaps  = anything + some + other
	marks = begin + end + gaps + anyChar + folded
)

var (
	errPattern = errors.New("the regular expression is invalid")
	// variable is {name} or {name:pattern} of Traefik 2.
	variable = regexp.MustCompile(`\{[A-Za-z_]\w*(?::((?:[^{}]|\{[^{}]*\})*))?\}`)
	hostName = regexp.MustCompile(`^(\*\.)?[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$`)
	address  = regexp.MustCompile(`^[0-9.]+$|:`)
	// bracketed is what hides a bar from the top level of a pattern.
	bracketed = regexp.MustCompile(`\\.|\[(\\.|[^\]\\])*\]|\([^()\[\\]*\)`)
)

func fromTemplate(text, unnamed string) (pattern string) {
	for {
		at := variable.FindStringSubmatchIndex(text)
		if at == nil {
			return pattern + regexp.QuoteMeta(text)
		}
		inner := unnamed
		if at[2] >= 0 {
			inner = text[at[2]:at[3]]
		}
		pattern, text = pattern+regexp.QuoteMeta(text[:at[0]])+"(?:"+inner+")", text[at[1]:]
	}
}

// whole turns a pattern that is searched for into one that must match the whole text.
func whole(pattern string) string {
	top := pattern
	for bracketed.MatchString(top) {
		top = bracketed.ReplaceAllString(top, "x")
	}
	if strings.Contains(top, "|") {
		return ".*(?:" + pattern + ").*"
	}
	pattern, anchored := strings.CutPrefix(pattern, "^")
	if !anchored && !strings.HasPrefix(pattern, ".*") {
		pattern = ".*" + pattern
	}
	if strings.HasSuffix(top, "$") {
		return strings.TrimSuffix(pattern, "$")
	}
	if strings.HasSuffix(top, ".*") {
		return pattern
	}
	return pattern + ".*"
}

// outlines returns nil if there are too many.
func outlines(re *regexp.Regexp) []string {
	tree, _ := syntax.Parse(re.String(), syntax.Perl) // it has been compiled
	return outline(tree)
}

func outline(re *syntax.Regexp) (all []string) {
	switch re.Op {
	case syntax.OpEmptyMatch:
		return []string{""}
	case syntax.OpBeginText:
		return []string{begin}
	case syntax.OpEndText:
		return []string{end}
	case syntax.OpAnyChar, syntax.OpAnyCharNotNL:
		return []string{anyChar}
	case syntax.OpLiteral:
		if re.Flags&syntax.FoldCase != 0 {
			return []string{folded + strings.ToLower(string(re.Rune))}
		}
		return []string{string(re.Rune)}
	case syntax.OpCharClass: // the parser also writes a|b so
		for span := range slices.Chunk(re.Rune, 2) {
			for r := span[0]; r <= span[1]; r++ {
				if all = append(all, string(r)); len(all) > 4 {
					return []string{other}
				}
			}
		}
		return all
	case syntax.OpStar, syntax.OpPlus:
		if op := re.Sub[0].Op; op == syntax.OpAnyChar || op == syntax.OpAnyCharNotNL {
			return []string{map[syntax.Op]string{syntax.OpStar: anything, syntax.OpPlus: some}[re.Op]}
		}
	case syntax.OpCapture, syntax.OpAlternate, syntax.OpQuest, syntax.OpConcat:
		return combine(re)
	default:
	}
	return []string{other}
}

func combine(re *syntax.Regexp) (all []string) {
	if re.Op == syntax.OpQuest || re.Op == syntax.OpConcat {
		all = []string{""}
	}
	for _, sub := range re.Sub {
		parts := outline(sub)
		if re.Op == syntax.OpConcat {
			heads := all
			all = nil
			for _, head := range heads {
				for _, part := range parts {
					all = append(all, head+part)
				}
			}
		} else {
			all = append(all, parts...)
		}
		if parts == nil || len(all) > maxAlternatives {
			return nil
		}
	}
	return all
}

func namedHost(name string) []Match {
	switch name = strings.TrimSuffix(strings.ToLower(name), "."); {
	case name == "*":
		return []Match{{}}
	case address.MatchString(name): // no host name of Gateway API
		pattern := regexp.QuoteMeta(name) + `(:\d+)?`
		return []Match{{Host: Host{test: regexp.MustCompile("^" + pattern + "$")}, Headers: []Condition{{"Host", pattern, true}}}}
	case strings.HasPrefix(name, "*."):
		return []Match{{Host: Host{name, regexp.MustCompile(`^[^.]+` + regexp.QuoteMeta(name[1:]) + "$")}}}
	}
	return []Match{{Host: Host{Name: name}}}
}

// hostsOf finds the names and wildcards that a pattern is written for.
func hostsOf(pattern string) (all []Match, _ error) {
	re, err := regexp.Compile(pattern)
	if err != nil {
		return nil, errPattern
	}
	var names []string
	for _, text := range outlines(re) {
		text, anchored := strings.CutPrefix(strings.NewReplacer(anyChar, ".", folded, "", end, "").Replace(strings.ToLower(text)), begin)
		switch rest := strings.TrimLeft(text, gaps); {
		case rest == "":
			names = append(names, "")
		case rest[0] == '.':
			names = append(names, "*"+rest)
		case anchored && rest == text:
			names = append(names, rest)
		default:
			names = append(names, rest, "*."+rest)
		}
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if name != "" && !hostName.MatchString(name) {
			all = nil
			break
		}
		all = append(all, Match{Host: Host{name, re}})
	}
	if all == nil {
		return []Match{{Host: Host{test: re}, vagueHost: true}}, nil
	}
	return all, nil
}

// pathsOf prefers a few paths and prefixes to the pattern, because only those can be rewritten.
func pathsOf(pattern string) (all []Match, _ error) {
	re, err := regexp.Compile(pattern)
	if err != nil {
		return nil, errPattern
	}
	texts := outlines(re)
	lead := ""
	for i, text := range texts {
		text, anchored := strings.CutPrefix(text, begin)
		literal := text[:strings.IndexAny(text+end, marks)]
		rest := text[len(literal):]
		if !anchored {
			literal = ""
		}
		if i == 0 {
			lead = literal
		}
		for !strings.HasPrefix(literal, lead) {
			lead = lead[:len(lead)-1]
		}
		switch {
		case literal == "" && strings.Trim(text, anything+end) == "" && strings.Contains(text, anything):
			all = append(all, Match{})
		case !strings.HasPrefix(literal, "/"):
		case rest == end:
			all = append(all, Match{Path: NewPath(Exact, literal)})
		case strings.TrimSuffix(rest, end) == anything || rest == "":
			all = append(all, Match{Path: NewPath(Start, literal)})
		}
	}
	if len(all) == len(texts) && len(all) > 0 && len(all) <= 8 {
		return all, nil
	}
	return []Match{{Path: Path{in: []atom{{Pattern, whole(pattern), lead, re}}}}}, nil
}

// Landmarks returns the literal hosts and paths in the pattern of a middleware. Only at these does its effect change. It reports
// false if more than that decides about a path. anyHost is false if the effect also depends on a part of the host's name.
func Landmarks(re *regexp.Regexp) (hosts, paths []string, anyHost, ok bool) {
	texts := outlines(re)
	anyHost = true
	for _, text := range texts {
		text = strings.NewReplacer(begin, "", end, "", anyChar, ".").Replace(text)
		if _, rest, isURL := strings.Cut(text, "://"); isURL {
			text = rest
		}
		at := strings.IndexByte(text+"/", '/')
		host := strings.TrimRight(text[:at], gaps)
		path := strings.TrimRight(text[at:], anything+some)
		if name, _, _ := strings.Cut(host, ":"); hostName.MatchString(name) && (host == text[:at] || strings.Contains(name, ".")) {
			hosts = append(hosts, name)
		} else if host != "" {
			anyHost = false
		}
		if strings.ContainsAny(path, marks+"?") {
			return nil, nil, false, false
		}
		paths = append(paths, path)
	}
	return hosts, paths, anyHost, texts != nil
}
