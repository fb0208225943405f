package protection

import (
	"fmt"
	"testing"

	"headgate/gateway/model"
)

func tieredRoute(tier model.Tier, path, header, checks string) *model.Route {
	route := &model.Route{
		Match:  model.Match{Path: model.PathMatch{Type: model.PathPrefix, Value: path}, Tier: tier},
		Source: model.Source{Namespace: "shop", Service: "web"}, Backends: []model.Backend{{}},
		Rule: 1, Specificity: uint32(len(path)), Checks: checks,
	}
	if header != "" {
		route.Match.When = &model.Conditions{Headers: []model.ValueMatch{{Name: header}}}
	}
	return route
}

func findGapsBetweenTiers(routes []*model.Route) Findings {
	rules := RulesOf(model.HostKey{Listener: "shop/edge/http"}, routes)
	findings := FindGaps(rules, nil, Baseline{}, nil)
	findings.AddGapsBetweenTiers(rules, Baseline{})
	return findings
}

// One public rule exceeds the size of its closings, and many exceed the number of comparisons.
func TestTiersCloseEachProtectedRuleAndNothingElseBeyondTheLimits(t *testing.T) {
	const protectedCount = 2200
	for _, publicCount := range []int{1, 2200} {
		var routes []*model.Route
		for i := range publicCount {
			routes = append(routes, tieredRoute(0, "/", fmt.Sprint("x-", i), ""))
		}
		for i := range protectedCount {
			routes = append(routes, tieredRoute(1, fmt.Sprint("/admin", i), "", "shop/login;"))
		}
		findings := findGapsBetweenTiers(routes)
		closedPaths := map[string]bool{}
		for _, closing := range findings.Closings[routes[publicCount-1]] {
			closedPaths[closing.Match.Path.Value] = true
		}
		for _, block := range findings.Blocks {
			closedPaths[block.Protected.Match.Path.Value] = true
		}
		if len(closedPaths) != protectedCount || closedPaths["/"] || len(findings.FullyClosed) > 0 || len(findings.Blocks) == 0 {
			t.Errorf("%d public rules: %d of %d protected paths are closed, with %d blocks and %d fully closed routes",
				publicCount, len(closedPaths), protectedCount, len(findings.Blocks), len(findings.FullyClosed))
		}
	}
}

func TestManyRulesWithDifferentPathsReachNoLimit(t *testing.T) {
	var public, protected []*model.Route
	for i := range 5000 {
		public = append(public, tieredRoute(0, fmt.Sprint("/p", i), "", ""))
		protected = append(protected, tieredRoute(1, fmt.Sprint("/admin", i), "", "shop/login;"))
	}
	if findings := findGapsBetweenTiers(append(public, protected...)); len(findings.Gaps) > 0 {
		t.Errorf("found %d gaps between rules that share no request", len(findings.Gaps))
	}
}
