package framework

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/lazyregexp"
	"headgate/migrate/report"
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
			if len(rule.StringPrefix) <= 1 || !strings.HasSuffix(rule.StringPrefix, "/") {
				continue
			}
			switch n := c.neighborsOfFolder(r, rule); {
			case n.hasExactBarePath && !n.hasRival:
				folders = append(folders, ruleOfRoute{r, rule})
			case n.isBarePathStricter && !n.isTaken:
				c.Verdicts[r.Source].AddFindings(report.Finding{Level: report.Different, Message: fmt.Sprintf(
					"requests for %s can get 400, because %s is protected or blocked; add an Exact rule for %[1]s, "+
						"and repeat there the conditions and policies of the other rules that match it", rule.barePath()+"/", rule.barePath())})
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

// These constructs of PCRE are unknown to Go.
var (
	regexComment    = lazyregexp.New(`\(\?#[^)]*\)`)
	regexLookaround = lazyregexp.New(`\(\?<?[=!]`)
)

// regexMayMatch errs towards true. A lookaround becomes an optional group, which matches wherever it does.
func regexMayMatch(pattern, path string) bool {
	matches, err := matchWholePath(regexLookaround.ReplaceAllString(pattern, "(?:|"), path)
	return matches || err != nil
}

// regexSurelyMatches errs towards false, because a pattern with a lookaround does not compile.
func regexSurelyMatches(pattern, path string) bool {
	matches, err := matchWholePath(pattern, path)
	return matches && err == nil
}

func matchWholePath(pattern, path string) (bool, error) {
	return regexp.MatchString("^(?:"+regexComment.ReplaceAllString(pattern, "")+")$", path)
}

// folderNeighbors describes the other rules around the folder /a/.
type folderNeighbors struct {
	hasExactBarePath   bool // a rule names /a exactly, or has a regex that matches /a but not /a/
	isBarePathStricter bool // such a rule refuses requests that the folder's rule admits
	// hasRival means that another rule matches /a/. An exact path outranks all other matches, so it would take that rule's requests. Rules
	// with the same string prefix lose none, because each of them gets the exact path.
	hasRival bool
	isTaken  bool // a rival gets all requests for /a/, and either names it exactly or protects it
}

func (c *Conversion) neighborsOfFolder(r *Route, rule *Rule) (n folderNeighbors) {
	bare := rule.barePath()
	c.eachCompetingMatch(r, func(otherRoute *Route, other *Rule, m gatewayv1.HTTPRouteMatch) {
		kind, path := PathOf(m)
		namesOnlyBarePath := kind == gatewayv1.PathMatchRegularExpression && regexMayMatch(path, bare) && !regexMayMatch(path, bare+"/")
		switch {
		case kind == gatewayv1.PathMatchExact && path == bare, namesOnlyBarePath:
			n.hasExactBarePath = true
			n.isBarePathStricter = n.isBarePathStricter || refusesMore(otherRoute.policiesOf(other), r.policiesOf(rule)) ||
				otherRoute.ruleRestrictsAccess(other) && !r.ruleRestrictsAccess(rule)
		case kind == gatewayv1.PathMatchExact && path == bare+"/":
			n.hasRival, n.isTaken = true, n.isTaken || !hasConditions(m)
		case kind == gatewayv1.PathMatchRegularExpression && regexMayMatch(path, bare+"/"):
			n.hasRival = true
			n.isTaken = n.isTaken || !hasConditions(m) && otherRoute.ruleRestrictsAccess(other) && regexSurelyMatches(path, bare+"/")
		case kind == gatewayv1.PathMatchPathPrefix && strings.TrimSuffix(path, "/") == bare && other.StringPrefix != rule.StringPrefix:
			n.hasRival = true
		}
	})
	return n
}

// refusesMore reports whether policies has a check or a fixed refusal that others lacks.
func refusesMore(policies, others []*Policy) bool {
	return slices.ContainsFunc(policies, func(p *Policy) bool {
		response, _ := p.Spec["respond"].(Map)
		isRefusal := slices.Contains([]any{401, 403, 404}, response["status"])
		return (isRefusal || p.RestrictsAccess()) && !slices.Contains(others, p)
	})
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
