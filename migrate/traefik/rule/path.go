package rule

import (
	"regexp"
	"slices"
	"strings"
)

// Kind says how a path matcher compares its text with a request path.
type Kind int

// The examples show which paths match the text /a.
const (
	Start   Kind = iota // /a, /a/b and /ab, like Traefik's PathPrefix
	Element             // /a and /a/b, like Gateway API's PathPrefix
	Tail                // /ab: the paths of StringPrefix that SegmentPrefix lacks
	Exact               // only /a
	Pattern             // The text is a regular expression.
)

// plainPath matches the paths that Gateway API accepts in an exact or prefix match, except for percent-encoded paths.
var plainPath = regexp.MustCompile(`^(/[-\w~!$&'()*+,;=:@.]*[-\w~!$&'()*+,;=:@])*/?$`)

// pathMatcher is a single condition on the path. Apart from patterns, the path sets of two matchers are either nested or disjoint.
type atom struct {
	kind Kind
	text string
	// literalPrefix is a prefix that all matching paths share.
	lead string
	re   *regexp.Regexp
}

func (a atom) has(path string) bool {
	rest, begins := strings.CutPrefix(path, a.text)
	switch a.kind {
	case Start:
		return begins
	case Element:
		return begins && (rest == "" || rest[0] == '/')
	case Tail:
		return begins && rest != "" && rest[0] != '/'
	case Exact:
		return path == a.text
	default:
		return a.re.MatchString(path)
	}
}

// contains reports whether a matches every path that b matches. In doubt it returns false.
func (a atom) contains(b atom) bool {
	switch {
	case b.kind == Exact:
		return a.has(b.text)
	case a.kind == b.kind && a.text == b.text:
		return true
	case a.kind == Exact || a.kind == Pattern:
		return false
	}
	return a.has(b.lead) && (a.kind == Start || len(b.lead) > len(a.text))
}

// isDisjoint reports whether no path matches both a and b. In doubt it returns false.
func (a atom) apart(b atom) bool {
	if a.contains(b) || b.contains(a) {
		return false
	}
	if a.kind == Exact || b.kind == Exact || a.kind != Pattern && b.kind != Pattern {
		return true
	}
	return !strings.HasPrefix(a.lead, b.lead) && !strings.HasPrefix(b.lead, a.lead)
}

// pattern returns the matcher as a regular expression that is applied to the whole path.
func (a atom) pattern() string {
	if a.kind == Pattern {
		return a.text
	}
	return regexp.QuoteMeta(a.text) + [...]string{Start: ".*", Element: "(/.*)?", Tail: "[^/].*", Exact: ""}[a.kind]
}

// lookahead returns the matcher as a regular expression for use inside (?=...) or (?!...).
func (a atom) ahead() string {
	if a.kind == Pattern {
		return "(?:" + a.text + ")$"
	}
	return regexp.QuoteMeta(a.text) + [...]string{Start: "", Element: "(/|$)", Tail: "[^/]", Exact: "$"}[a.kind]
}

// Path is a set of request paths. A path is in the set if it satisfies all required matchers and no excluded matcher. The zero value
// contains all paths.
type Path struct{ in, not []atom }

// NewPath returns the set of paths for a single matcher. kind must not be Pattern.
func NewPath(kind Kind, text string) Path {
	if kind == Element {
		text = strings.TrimRight(text, "/")
	}
	if kind == Start && text == "/" || text == "" {
		return Path{}
	}
	return Path{in: []atom{{kind: kind, text: text, lead: text}}}
}

// ContainingLater returns the set of paths that contain text somewhere after their start, such as /v1/api for "/api".
func Deeper(text string) Path {
	pattern := "/.*" + regexp.QuoteMeta(text) + ".*"
	return Path{in: []atom{{Pattern, pattern, "/", regexp.MustCompile("^" + pattern)}}}
}

// Has reports whether a path is in the set.
func (p Path) Has(path string) bool { return p.covers(NewPath(Exact, path)) }

// IsPartialSegment reports whether the set consists of a single PartialSegment matcher.
func (p Path) IsTail() bool { return len(p.in) == 1 && p.in[0].kind == Tail }

// ToGatewayAPI returns the set as a Gateway API path match, whose kind is Exact, SegmentPrefix or Pattern. The string prefix /a/
// becomes the segment prefix /a, which additionally matches the path /a.
func (p Path) Written() (Kind, string) {
	if len(p.in)+len(p.not) == 0 {
		return Element, "/"
	}
	if len(p.in) == 1 && len(p.not) == 0 && plainPath.MatchString(p.in[0].text) {
		switch a := p.in[0]; {
		case a.kind == Exact || a.kind == Element:
			return a.kind, a.text
		case a.kind == Start && strings.HasSuffix(a.text, "/"):
			return Element, strings.TrimSuffix(a.text, "/")
		}
	}
	var text strings.Builder
	for _, a := range p.not {
		text.WriteString("(?!" + a.ahead() + ")")
	}
	if len(p.in) == 0 {
		return Pattern, text.String() + "/.*"
	}
	for _, a := range p.in[1:] {
		text.WriteString("(?=" + a.ahead() + ")")
	}
	return Pattern, text.String() + p.in[0].pattern()
}

// intersect returns the paths that are in both sets, dropping redundant matchers. found is false if there are certainly none.
func (p Path) meet(q Path) (both Path, found bool) {
	for _, a := range slices.Concat(p.in, q.in) {
		if slices.ContainsFunc(both.in, a.apart) {
			return both, false
		}
		if !slices.ContainsFunc(both.in, a.contains) {
			both.in = append(slices.DeleteFunc(both.in, func(b atom) bool { return b.contains(a) }), a)
		}
	}
	for _, a := range slices.Concat(p.not, q.not) {
		if slices.ContainsFunc(both.in, a.contains) {
			return both, false
		}
		if !both.avoids(a) {
			both.not = append(both.not, a)
		}
	}
	return both, true
}

// excludes reports whether it is certain that no path in the set matches a.
func (p Path) avoids(a atom) bool {
	return slices.ContainsFunc(p.in, a.apart) || slices.ContainsFunc(p.not, func(b atom) bool { return b.contains(a) })
}

// covers reports whether every path of q is also in p. In doubt it returns false.
func (p Path) covers(q Path) bool {
	return !slices.ContainsFunc(p.in, func(a atom) bool { return !slices.ContainsFunc(q.in, a.contains) }) &&
		!slices.ContainsFunc(p.not, func(a atom) bool { return !q.avoids(a) })
}

// subtract removes the paths of q from p. It supports two cases: a regular expression gets a negative lookahead, and the prefix /a
// minus /a/ leaves the exact path /a. Otherwise ok is false.
func (p Path) without(q Path) (_ Path, done bool) {
	if len(q.in) != 1 || len(q.not) > 0 {
		return p, false
	}
	switch kind, text := p.Written(); {
	case kind == Pattern:
		return p.meet(Path{not: q.in})
	case kind == Element && q.in[0].kind == Start && q.in[0].text == text+"/":
		return NewPath(Exact, text), true
	}
	return p, false
}
