package rule

import (
	"errors"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
)

// To find the hostnames and paths in a regular expression, this file expands the expression into outlines, one for each alternative.
// An outline keeps the literal text, and replaces everything else with these control characters.
// For example, `^/(api|web)/.*` has the outlines markBegin+"/api/"+markDotStar and markBegin+"/web/"+markDotStar.
const (
	begin    = "\x01" // ^
	end      = "\x02" // $
	anything = "\x03" // .*
	some     = "\x04" // .+
	other    = "\x05" // a large character class, or any other repetition
	anyChar  = "\x06" // an unescaped dot, which is usually meant literally
	folded   = "\x07" // precedes case-insensitive text

	gaps  = anything + some + other
	marks = begin + end + gaps + anyChar + folded
)

var (
	errPattern = errors.New("the regular expression is invalid")
	// templateVariable matches {name} or {name:pattern} in a Traefik 2 rule.
	variable = regexp.MustCompile(`\{[A-Za-z_]\w*(?::((?:[^{}]|\{[^{}]*\})*))?\}`)
	hostName = regexp.MustCompile(`^(\*\.)?[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$`)
	address  = regexp.MustCompile(`^[0-9.]+$|:`)
	// bracketed matches an escape, a character class or an innermost group. A "|" inside them is not a top-level alternation.
	bracketed = regexp.MustCompile(`\\.|\[(\\.|[^\]\\])*\]|\([^()\[\\]*\)`)
)

// templateToRegex converts a Traefik 2 template, such as /users/{id:[0-9]+}. A variable without a pattern gets defaultPattern.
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

// toFullMatch converts a pattern that may match anywhere into one for the whole text. For example, `^/api` becomes `/api.*`.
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

// outlines expands a regular expression into its outlines. It returns nil if there are more than maxAlternatives.
func outlines(re *regexp.Regexp) []string {
	tree, _ := syntax.Parse(re.String(), syntax.Perl) // The expression has already been compiled, so it is valid.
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
	case syntax.OpCharClass: // The parser turns a|b into the class [ab], so expand classes of up to four characters.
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

// combineOutlines returns the outlines of a node with children: their cross product for a concatenation, and otherwise their union.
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

// parseHost converts the argument of a Host matcher.
func namedHost(name string) []Match {
	switch name = strings.TrimSuffix(strings.ToLower(name), "."); {
	case name == "*":
		return []Match{{}}
	// A Gateway API hostname cannot be an IP address or have a port, so match the Host header instead.
	case address.MatchString(name):
		pattern := regexp.QuoteMeta(name) + `(:\d+)?`
		return []Match{{Host: Host{test: regexp.MustCompile("^" + pattern + "$")}, Headers: []Condition{{"Host", pattern, true}}}}
	case strings.HasPrefix(name, "*."):
		return []Match{{Host: Host{name, regexp.MustCompile(`^[^.]+` + regexp.QuoteMeta(name[1:]) + "$")}}}
	}
	return []Match{{Host: Host{Name: name}}}
}

// parseHostRegexp converts a pattern into hostnames and wildcards. If that is impossible, it returns one match marked as complexHost.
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

// parsePathRegexp converts a pattern into up to eight exact paths and prefixes if it can, because Gateway API can rewrite only those.
// Otherwise it returns a single match with the regular expression.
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

// ExtractLiterals returns the literal hosts and paths in the pattern of a rewrite or redirect middleware. For example,
// `^https://old\.example/docs/(.*)` gives "old.example" and "/docs/".
// anyHost is false if the pattern tests only part of the hostname. ok is false if a path is more than a literal with an optional
// wildcard at its end.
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
