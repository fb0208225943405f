package protection

import (
	"slices"
	"testing"

	"headgate/gateway/model"
)

// findGapsBeyondLimit compares a public route /admin with a protected rule /admin of another namespace. So many unrelated rules come
// first that FindGaps reaches maxComparisons before it gets to the protected rule.
func findGapsBeyondLimit(hidden Hidden) (public *model.Route, findings Findings) {
	newRoute := func(namespace, path, checks string) *model.Route {
		route := &model.Route{Source: model.Source{Namespace: namespace}, Backends: []model.Backend{{}}}
		route.Match.Path = model.PathMatch{Type: model.PathPrefix, Value: path}
		route.Checks = checks
		return route
	}
	const servedCount = 2048
	public = newRoute("blog", "/admin", "")
	served := append(slices.Repeat([]*model.Route{newRoute("blog", "/posts", "")}, servedCount-1), public)
	unrelated := slices.Repeat([]*model.Route{newRoute("shop", "/cart", "shop/login;")}, maxComparisons/servedCount)
	hidden.Rules = RulesOf(model.HostKey{}, append(unrelated, newRoute("shop", "/admin", "shop/login;")))
	return public, FindGaps(RulesOf(model.HostKey{}, served), []Hidden{hidden}, Baseline{}, nil)
}

func TestWithdrawnHostFailsClosedBeyondTheComparisonLimit(t *testing.T) {
	public, findings := findGapsBeyondLimit(Hidden{Why: ByWithdrawnHost})
	if _, closed := findings.FullyClosed[public]; !closed {
		t.Error("the public route still gets the requests of the protected rule")
	}
}

// A wildcard host must keep serving the hostnames and ports that are not in conflict.
func TestComparisonLimitClosesOnlyTheHostnameAndPortInConflict(t *testing.T) {
	public, findings := findGapsBeyondLimit(Hidden{Why: ByWithdrawnHost, Name: "shop.example.com", Port: 443})
	if _, closed := findings.FullyClosed[public]; closed {
		t.Error("the route is closed for all hostnames")
	}
	closings := findings.Closings[public]
	if len(closings) != 1 || closings[0].Host != "shop.example.com" || closings[0].Port != 443 || closings[0].Match.Path.Value != "/" {
		t.Errorf("got the closings %v, want one for all paths of shop.example.com:443", closings)
	}
}

func TestComparisonLimitDoesNotLetAnOrdinaryConflictCloseAnotherNamespace(t *testing.T) {
	_, findings := findGapsBeyondLimit(Hidden{Why: ByConflict})
	if len(findings.FullyClosed) > 0 || len(findings.Closings) > 0 {
		t.Error("a rule has closed a valid route of another namespace")
	}
}
