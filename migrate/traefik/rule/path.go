package rule

import (
	"regexp"
	"slices"
	"strings"
)

// Kind says which paths a text stands for.
type Kind int

// The kinds, with what they hold for the text /a.
const (
	Start   Kind = iota // all that begin so: Traefik's PathPrefix
	Element             // /a and /a/b: Gateway API's PathPrefix
	Tail                // /ab: the rest of Start
	Exact
	Pattern
)

// plainPath is what the CRD accepts in a match that is no regular expression, without escapes.
var plainPath = regexp.MustCompile(`^(/[-\w~!$&'()*+,;=:@.]*[-\w~!$&'()*+,;=:@])*/?$`)

// atom is a set of paths. Two that are no patterns are either nested or disjoint.
type atom struct {
	kind Kind
	text string
	// lead is how all its paths begin.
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

// contains errs on the side of false.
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

// apart errs on the side of false.
func (a atom) apart(b atom) bool {
	if a.contains(b) || b.contains(a) {
		return false
	}
	if a.kind == Exact || b.kind == Exact || a.kind != Pattern && b.kind != Pattern {
		return true
	}
	return !strings.HasPrefix(a.lead, b.lead) && !strings.HasPrefix(b.lead, a.lead)
}

// pattern must match the whole path.
func (a atom) pattern() string {
	if a.kind == Pattern {
		return a.text
	}
	return regexp.QuoteMeta(a.text) + [...]string{Start: ".*", Element: "(/.*)?", Tail: "[^/].*", Exact: ""}[a.kind]
}

// ahead is the pattern for a lookahead.
func (a atom) ahead() string {
	if a.kind == Pattern {
		return "(?:" + a.text + ")$"
	}
	return regexp.QuoteMeta(a.text) + [...]string{Start: "", Element: "(/|$)", Tail: "[^/]", Exact: "$"}[a.kind]
}

// Path is the set of paths that are in all of some atoms and in none of others. The zero value holds all paths.
type Path struct{ in, not []atom }

// NewPath makes a set of any kind but Pattern.
func NewPath(kind Kind, text string) Path {
	if kind == Element {
		text = strings.TrimRight(text, "/")
	}
	if kind == Start && text == "/" || text == "" {
		return Path{}
	}
	return Path{in: []atom{{kind: kind, text: text, lead: text}}}
}

// Deeper holds the paths in which a text stands behind their beginning.
func Deeper(text string) Path {
	pattern := "/.*" + regexp.QuoteMeta(text) + ".*"
	return Path{in: []atom{{Pattern, pattern, "/", regexp.MustCompile("^" + pattern)}}}
}

// Has reports whether a path is in the set.
func (p Path) Has(path string) bool { return p.covers(NewPath(Exact, path)) }

// IsTail reports whether the set is only there because Traefik's prefixes end within a segment.
func (p Path) IsTail() bool { return len(p.in) == 1 && p.in[0].kind == Tail }

// Written gives the match of Gateway API: Exact, Element or Pattern. The Element for a prefix that ends in a slash holds one path more.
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

// meet reports false if it knows that no path is in both sets.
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

func (p Path) avoids(a atom) bool {
	return slices.ContainsFunc(p.in, a.apart) || slices.ContainsFunc(p.not, func(b atom) bool { return b.contains(a) })
}

// covers errs on the side of false.
func (p Path) covers(q Path) bool {
	return !slices.ContainsFunc(p.in, func(a atom) bool { return !slices.ContainsFunc(q.in, a.contains) }) &&
		!slices.ContainsFunc(p.not, func(a atom) bool { return !q.avoids(a) })
}

// without takes q out of p, if that leaves a match of the same type, or a single path.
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
