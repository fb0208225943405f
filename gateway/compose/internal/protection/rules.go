package protection

import (
	"math"
	"strings"

	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/model"
)

// Rule is a route prepared for comparison with other routes. It holds the facts about the route's paths that are known without running
// a regex.
type Rule struct {
	*model.Route
	Place int // the position among the routes of its host
	// match is the normalized match. A Gateway API regex is converted to the form that Ingress regexes have.
	match model.Match
	// literalPrefix is the text that all matching paths start with, in lower case. For a Prefix match, it has no trailing slash.
	text string
	// literal is set if the path is plain text, so that literalPrefix and the type of match describe it completely.
	literal bool
}

// RulesOf prepares the routes of a host for comparison.
func RulesOf(host model.HostKey, routes []*model.Route) []Rule {
	rules := make([]Rule, 0, len(routes))
	for i, r := range routes {
		one := Rule{Route: r, Place: i, match: r.Match, text: model.Lower(r.Match.Path.Value), literal: true}
		one.match.Vague = false
		one.match.Path.Under = ""
		switch path := &one.match.Path; path.Type {
		case model.PathPrefix:
			one.text = strings.TrimRight(one.text, "/")
		case model.PathRegex:
			if host.Listener != "" {
				path.Value = model.WholeRegex(path.Value)
			}
			var length int
			one.text, length = model.LiteralStart(path.Value)
			one.literal = length == len(path.Value) && !strings.HasPrefix(path.Value, urlmatch.MatchCase)
		case model.PathExact, model.PathBeginning:
		}
		rules = append(rules, one)
	}
	return rules
}

func (r *Rule) is(t model.PathType) bool { return r.match.Path.Type == t }

// overlaps reports whether a request may match both rules.
func (r *Rule) overlaps(o *Rule) bool {
	if len(r.text) > len(o.text) {
		r, o = o, r
	}
	rest, begins := strings.CutPrefix(o.text, r.text)
	switch {
	case !begins || rest == "":
		return begins
	case r.is(model.PathPrefix):
		return rest[0] == '/'
	}
	return !r.is(model.PathExact)
}

// covers reports whether r certainly matches every request that o matches.
func (r *Rule) covers(o *Rule) bool {
	mine := r.match.Path
	other := o.match.Path
	switch {
	case r.match.When != nil && !r.match.When.Equal(o.match.When):
		return false
	case mine == other, r.literal && r.text == "", r.literal && r.is(model.PathRegex) && r.text == "/":
		return true
	case r.is(model.PathRegex):
		return r.literal && strings.HasPrefix(o.text, r.text)
	case r.is(model.PathPrefix) && (o.is(model.PathPrefix) || o.is(model.PathExact)):
		return strings.HasPrefix(other.Value+"/", strings.TrimRight(mine.Value, "/")+"/")
	}
	return false
}

// narrowerThan reports whether r is more specific than the protected rule, so that it would win even if both were served.
func (r *Rule) narrowerThan(protected *Rule) bool {
	depth := func(of *Rule) int {
		if of.is(model.PathExact) {
			return math.MaxInt
		}
		return len(strings.TrimRight(of.text, "/"))
	}
	if protected.is(model.PathRegex) && !protected.literal && r.match.Path != protected.match.Path {
		return r.is(model.PathExact) || strings.HasPrefix(r.text, urlmatch.ACMEChallenges)
	}
	return depth(r) > depth(protected)
}
