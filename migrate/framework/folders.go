package framework

import (
	"regexp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/lazyregexp"
)

// nameFoldersExactly adds the exact path /a/ to each rule for the string prefix /a/, if the host has a rule for exactly /a. Should that
// rule be protected, the proxy takes /a/ for an attempt to bypass it, unless a rule names /a/ exactly.
func (c *Conversion) nameFoldersExactly() {
	type ruleOfRoute struct {
		route *Route
		rule  *Rule
	}
	// Decide first, so that an added path does not count as a competitor.
	var folders []ruleOfRoute
	for _, r := range c.routes {
		for _, rule := range r.Rules {
			if len(rule.StringPrefix) > 1 && strings.HasSuffix(rule.StringPrefix, "/") && c.needsExactFolder(r, rule) {
				folders = append(folders, ruleOfRoute{r, rule})
			}
		}
	}
	for _, f := range folders {
		exact := f.rule.forExactFolder()
		if f.rule.replacesPrefix() { // Gateway API allows such a rule only one match.
			f.route.Rules = append(f.route.Rules, exact)
		} else {
			f.rule.Matches = slices.Concat(f.rule.Matches, exact.Matches)
		}
	}
}

func (r *Rule) barePath() string {
	_, path := PathOf(r.Matches[0])
	return strings.TrimSuffix(path, "/")
}

// regexComment matches a comment of PCRE, which Go cannot parse.
var regexComment = lazyregexp.New(`\(\?#[^)]*\)`)

// An exact path outranks all other matches, so it must not be added where it would take requests from another rule. Rules with the same
// string prefix lose none, because each of them gets the exact path.
func (c *Conversion) needsExactFolder(r *Route, rule *Rule) bool {
	bare := rule.barePath()
	hasExactBarePath, hasRival := false, false
	c.eachCompetingMatch(r, func(_ *Route, other *Rule, m gatewayv1.HTTPRouteMatch) {
		switch kind, path := PathOf(m); kind {
		case gatewayv1.PathMatchExact:
			hasExactBarePath = hasExactBarePath || path == bare
			hasRival = hasRival || path == bare+"/"
		case gatewayv1.PathMatchRegularExpression:
			matches, err := regexp.MatchString("^(?:"+regexComment.ReplaceAllString(path, "")+")$", bare+"/")
			hasRival = hasRival || matches || err != nil
		case gatewayv1.PathMatchPathPrefix:
			hasRival = hasRival || strings.TrimSuffix(path, "/") == bare && other.StringPrefix != rule.StringPrefix
		}
	})
	return hasExactBarePath && !hasRival
}

func (r *Rule) forExactFolder() *Rule {
	exact := *r
	exact.HTTPRouteRule = *r.DeepCopy()
	exact.Name, exact.StringPrefix = nil, ""
	for i := range exact.Matches {
		exact.Matches[i].Path = Exact(r.barePath() + "/").Path
	}
	for _, f := range exact.allFilters() {
		if replacesPrefix(f) {
			path := pathModifierOf(f)
			*path = *ReplacePath(strings.TrimSuffix(*path.ReplacePrefixMatch, "/") + "/")
		}
	}
	return &exact
}

func (r *Rule) allFilters() []gatewayv1.HTTPRouteFilter {
	filters := slices.Clone(r.Filters)
	for _, b := range r.BackendRefs {
		filters = append(filters, b.Filters...)
	}
	return filters
}

func (r *Rule) replacesPrefix() bool { return slices.ContainsFunc(r.allFilters(), replacesPrefix) }
