package model

import (
	"slices"
	"strconv"
	"strings"
)

// PathBeginning matches every path that begins with the text. Only a Match that is Vague has it.
const PathBeginning PathType = "beginning"

// Conditions are what a request must fulfil beside its path. Only routes of a Gateway's listener have them.
type Conditions struct {
	Method string `json:",omitempty"` // "" means any
	// Headers have names in lower case.
	Headers []ValueMatch `json:",omitempty"`
	// Query is compared with the first value of each parameter, decoded.
	Query []ValueMatch `json:",omitempty"`
}

// ValueMatch is a condition on a header or a query parameter, which must be present.
type ValueMatch struct {
	Name  string
	Type  ValueType
	Value string
}

// ValueType says how ValueMatch.Value is compared.
type ValueType string

// The value types. A ValueRegex is run as WholeRegex writes it.
const (
	ValueExact   ValueType = "="
	ValueRegex   ValueType = "~"
	ValuePresent ValueType = ""
)

// WholeRegex is what the proxy runs for a pattern of Gateway API, which is case-sensitive and must match the whole text.
func WholeRegex(pattern string) string {
	if s := shapeOf(pattern); s.plain && !s.alternatives { // without a group around it, LiteralStart finds its beginning
		return inCase + strings.TrimPrefix(pattern, "^") + `\z`
	}
	return inCase + "(?:" + pattern + `)\z`
}

// Equal reports whether both ask for the same. Either may be nil.
func (c *Conditions) Equal(o *Conditions) bool {
	return c == o || c != nil && o != nil && c.Method == o.Method && slices.Equal(c.Headers, o.Headers) && slices.Equal(c.Query, o.Query)
}

// Values lists the conditions on headers and on the query. c may be nil.
func (c *Conditions) Values() []ValueMatch {
	if c == nil {
		return nil
	}
	return slices.Concat(c.Headers, c.Query)
}

// String gives "method GET, header version=2, query page~\d+", or "" for nil.
func (c *Conditions) String() string {
	if c == nil {
		return ""
	}
	var parts []string
	if c.Method != "" {
		parts = append(parts, "method "+c.Method)
	}
	for _, v := range c.Headers {
		parts = append(parts, "header "+v.Name+string(v.Type)+v.Value)
	}
	for _, v := range c.Query {
		parts = append(parts, "query "+v.Name+string(v.Type)+v.Value)
	}
	return strings.Join(parts, ", ")
}

// Equal reports whether both match the same requests in the same way.
func (m Match) Equal(o Match) bool {
	return m.Path == o.Path && m.Vague == o.Vague && m.When.Equal(o.When)
}

// Variant marks one of several routes that share the requests of one match by weight. They follow one another in Host.Routes.
// The zero value is a route that has its match to itself.
type Variant struct {
	Number uint16 // from 1
	Weight uint32 // 0 gets only clients whose session leads to it
}

// Follows reports whether the route shares the match of the one before it.
func (v Variant) Follows() bool { return v.Number > 1 }

// String gives "prefix /shop" or "prefix /shop with method GET".
func (m Match) String() string {
	text := string(m.Path.Type) + " " + m.Path.Value
	if m.When != nil {
		text += " with " + m.When.String()
	}
	return text
}

// Variants returns the first route together with those that follow it.
func Variants(routes []*Route) []*Route {
	n := 1
	for n < len(routes) && routes[n].Variant.Follows() {
		n++
	}
	return routes[:n]
}

// RuleField names the rule as its object does: "spec.rules[0]", or "" if it is not known.
func (r *Route) RuleField() string {
	if r.Rule == 0 {
		return ""
	}
	return "spec.rules[" + strconv.Itoa(int(r.Rule)-1) + "]"
}

// Prefixes is a sorted list of path prefixes. Routes hold it by pointer, because nearly all of them have none.
type Prefixes []string

// Size is an upper bound of the bytes that the list takes as JSON. The list may be nil.
func (p *Prefixes) Size() (size int) {
	if p == nil {
		return 0
	}
	for _, prefix := range *p {
		size += 2*len(prefix) + len(`"",`)
	}
	return size
}
