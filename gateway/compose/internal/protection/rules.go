package protection

import (
	"math"
	"slices"
	"strings"

	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/model"
)

// Rule is a route prepared for comparison with other routes. It holds the facts about the route's paths that are known without running a
// regex.
type Rule struct {
	*model.Route
	Index int // the position among the routes of its host
	// match is a copy of the route's Match, normalized so that two matches of the same requests are equal. For example, a Gateway API regex is
	// converted to the form that Ingress regexes have.
	match model.Match
	// literalPrefix is the text that all matching paths start with, in lower case. For a Prefix match, it has no trailing slash.
	literalPrefix string
	// isPlainText is set if the path is plain text, such as /api, so that literalPrefix and the type of match describe it completely. It is
	// false for a regex such as /api/v\d+.
	isPlainText bool
}

// RulesOf prepares the routes of a host for comparison.
func RulesOf(host model.HostKey, routes []*model.Route) []Rule {
	rules := make([]Rule, 0, len(routes))
	for i, r := range routes {
		rule := Rule{Route: r, Index: i, match: r.Match, literalPrefix: model.Lower(r.Match.Path.Value), isPlainText: true}
		// These fields only decide which of several matching rules wins.
		rule.match.Vague = false
		rule.match.Tier = 0
		rule.match.Path.Under = ""
		switch path := &rule.match.Path; path.Type {
		case model.PathPrefix:
			rule.literalPrefix = strings.TrimRight(rule.literalPrefix, "/")
		case model.PathRegex:
			if host.Listener != "" { // The host belongs to a Gateway listener. A Gateway API regex must match the whole path.
				path.Value = model.WholeRegex(path.Value)
			}
			var literalBytes int
			rule.literalPrefix, literalBytes = model.LiteralStart(path.Value) // `/API/v\d+` gives "/api/v", which takes 6 bytes of the pattern
			hasNoOperators := literalBytes == len(path.Value)
			// literalPrefix is in lower case, so it cannot describe a case-sensitive regex completely.
			isCaseSensitive := strings.HasPrefix(path.Value, urlmatch.MatchCase)
			rule.isPlainText = hasNoOperators && !isCaseSensitive
		case model.PathExact, model.PathBeginning: // Their value already is the literal prefix.
		}
		rules = append(rules, rule)
	}
	return rules
}

func (r *Rule) hasType(t model.PathType) bool { return r.match.Path.Type == t }

func (r *Rule) overlaps(other *Rule) bool {
	if len(r.literalPrefix) > len(other.literalPrefix) {
		r, other = other, r
	}
	rest, begins := strings.CutPrefix(other.literalPrefix, r.literalPrefix)
	switch {
	case !begins:
		return false
	case rest == "":
		return true
	case r.hasType(model.PathPrefix):
		return rest[0] == '/' // /a overlaps /a/b, but not /ab.
	}
	return !r.hasType(model.PathExact) // An exact path matches nothing longer, but a regex or a plain string prefix may.
}

// excludes reports whether two rules with overlapping paths certainly match no request in common, because they differ in letter case, in
// the method, or in the value of a header or query parameter.
func (r *Rule) excludes(other *Rule) bool {
	if !r.hasType(model.PathRegex) && !other.hasType(model.PathRegex) {
		own, theirs := r.match.Path.Value, other.match.Path.Value
		if common := min(len(own), len(theirs)); own[:common] != theirs[:common] {
			return true
		}
	}
	own, theirs := r.match.When, other.match.When
	if own == nil || theirs == nil {
		return false
	}
	methodsDiffer := own.Method != "" && theirs.Method != "" && own.Method != theirs.Method
	return methodsDiffer || contradict(own.Headers, theirs.Headers) || contradict(own.Query, theirs.Query)
}

func contradict(own, theirs []model.ValueMatch) bool {
	return slices.ContainsFunc(own, func(a model.ValueMatch) bool {
		return slices.ContainsFunc(theirs, func(b model.ValueMatch) bool {
			return a.Name == b.Name && a.Type == model.ValueExact && b.Type == model.ValueExact && a.Value != b.Value
		})
	})
}

// covers reports whether r certainly matches every request that other matches.
func (r *Rule) covers(other *Rule) bool {
	ownPath := r.match.Path
	otherPath := other.match.Path
	otherIsPlainPath := other.hasType(model.PathPrefix) || other.hasType(model.PathExact)
	switch {
	case r.match.When != nil && !r.match.When.Equal(other.match.When):
		return false
	case ownPath == otherPath:
		return true
	case r.isPlainText && r.literalPrefix == "": // r matches every path, as the Prefix "/" does.
		return true
	case r.isPlainText && r.hasType(model.PathRegex) && r.literalPrefix == "/": // The regex "/" also matches every path.
		return true
	case r.hasType(model.PathRegex): // A regex is anchored only at the start, so the literal regex /a covers /a/b and /ab.
		return r.isPlainText && strings.HasPrefix(other.literalPrefix, r.literalPrefix)
	case r.hasType(model.PathPrefix) && otherIsPlainPath: // The added slashes make /a cover /a and /a/b, but not /ab.
		return strings.HasPrefix(otherPath.Value+"/", strings.TrimRight(ownPath.Value, "/")+"/")
	}
	return false
}

// narrowerThan reports whether r has a more specific path than the protected rule, as /admin/help is more specific than /admin. r then gets
// its requests whether or not the protected rule is served.
func (r *Rule) narrowerThan(protected *Rule) bool {
	specificity := func(rule *Rule) int {
		if rule.hasType(model.PathExact) {
			return math.MaxInt
		}
		return len(strings.TrimRight(rule.literalPrefix, "/"))
	}
	// The specificity of a real regex, such as /api/v\d+, is unknown. Against such a protected rule, r counts as narrower only if it is an
	// Exact path or the path of an ACME challenge.
	protectedIsRealRegex := protected.hasType(model.PathRegex) && !protected.isPlainText
	if protectedIsRealRegex && r.match.Path != protected.match.Path {
		return r.hasType(model.PathExact) || strings.HasPrefix(r.literalPrefix, urlmatch.ACMEChallenges)
	}
	return specificity(r) > specificity(protected)
}
