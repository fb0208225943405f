package compose_test

import (
	"slices"
	"testing"

	"headgate/gateway/compose/composetest"
	"headgate/gateway/model"
	ingresssource "headgate/gateway/source/ingress"
)

// These tests cover invalid objects that change which requests the valid objects beside them get.

const (
	withMistake    = "nginx.ingress.kubernetes.io/load-balance: fastest"
	withRegexes    = "nginx.ingress.kubernetes.io/use-regex: 'true'"
	withLogin      = "nginx.ingress.kubernetes.io/auth-url: 'http://web.a.svc/'"
	challengesPath = "/.well-known/acme-challenge"
)

func exemptingChallenges() *composetest.World {
	w := sharedPorts()
	source := w.Options.Sources[0].(ingresssource.Source)
	source.NoAuthLocations = []string{challengesPath}
	w.Options.Sources[0] = source
	return w
}

// builtRoutes returns the routes of the object with a name, on all hosts.
func builtRoutes(w *composetest.World, name string) (routes []*model.Route) {
	for _, host := range w.Build().Model.Hosts {
		routes = append(routes, host.Routes...)
	}
	return slices.DeleteFunc(routes, func(r *model.Route) bool { return r.Source.Name != name })
}

func TestAnInvalidProtectedRegexClosesWhatItMayMeanInItsNamespace(t *testing.T) {
	w := sharedPorts()
	putIngress(w, "a/admin", withRegexes+", "+forOffice, "a.test", "/admin/(broken")
	putIngress(w, "a/site", withRegexes, "a.test", "/admin/.*", "/admin/a-longer-path", "/shop", "/")
	putIngress(w, "b/neighbour", withRegexes, "a.test", "/admin/b")
	wantClosed(t, w, "site /admin/.*", "admin /admin/")

	putIngress(w, "a/admin", withRegexes, "a.test", "/admin/(broken")
	wantClosed(t, w, "admin /admin/")
}

func TestAnInvalidProtectedRegexDoesNotFallThroughToItsBeginning(t *testing.T) {
	w := sharedPorts()
	putIngress(w, "a/site", "", "a.test", "/")
	putIngress(w, "a/admin", withRegexes+", "+forOffice, "a.test", "/(admin|broken")
	wantClosed(t, w, "site /")
}

func TestALastGoodIngressDoesNotKeepAHostOpenForOthers(t *testing.T) {
	w := sharedPorts()
	putIngress(w, "a/moved", "", "a.test", "/old")
	putRoute(w, "a/admin", askingAuth, "a.test", "/admin")
	putIngress(w, "b/site", "", "a.test", "/")
	wantClosed(t, w)
	putIngress(w, "a/moved", withMistake, "b.test", "/old")
	wantClosed(t, w, "site prefix /admin on port 80", "site prefix /admin on port 443")
}

func TestABrokenMoveClosesNothingOfAnObjectThatWouldKeepTheHost(t *testing.T) {
	w := sharedPorts()
	putIngress(w, "a/moved", "", "a.test", "/old")
	putIngress(w, "b/site", "", "a.test", "/")
	putRoute(w, "a/admin", askingAuth, "a.test", "/admin")
	wantClosed(t, w)
	putIngress(w, "a/moved", withMistake, "b.test", "/old")
	wantClosed(t, w)
}

func TestALastGoodRouteDoesNotKeepAHostOpenForOthers(t *testing.T) {
	w := sharedPorts()
	putRoute(w, "a/moved", "", "b.test", "/old")
	draft := w.Snapshot.HTTPRoutes[0]
	putRoute(w, "a/moved", "", "a.test", "/old")
	w.Snapshot.HTTPRoutes[0].Draft = draft
	putIngress(w, "a/admin", forOffice, "a.test", "/admin")
	putRoute(w, "b/site", "", "a.test", "/")
	if routes := builtRoutes(w, "site"); len(routes) != 1 || len(routes[0].Closings) != 1 {
		t.Errorf("the route site must refuse /admin:\n%s", composetest.Dump(w.Build()))
	}
}

func TestAWithdrawnPathLosesItsExemptionFromTheLogin(t *testing.T) {
	const checks = withLogin + ", " + forOffice
	w := exemptingChallenges()
	putIngress(w, "a/site", checks, "a.test", challengesPath, "/")
	wantClosed(t, w)
	putIngress(w, "a/site", checks+", "+withMistake, "a.test", "/")
	wantClosed(t, w, "site "+challengesPath)
}

func TestTheRegexOfAnotherNamespaceDoesNotWidenAnExemptPath(t *testing.T) {
	w := exemptingChallenges()
	putIngress(w, "a/site", withLogin, "a.test", challengesPath)
	putIngress(w, "b/api", withRegexes, "a.test", "/api/.*")
	if routes := builtRoutes(w, "site"); len(routes) != 1 || routes[0].Match.Path.Type != model.PathPrefix {
		t.Errorf("the exempt path must stay a prefix:\n%s", composetest.Dump(w.Build()))
	}
}

func TestAWithdrawnRegexDoesNotWidenOtherPaths(t *testing.T) {
	w := sharedPorts()
	putIngress(w, "a/api", withRegexes, "a.test", "/api/.*")
	putIngress(w, "a/admin", forOffice, "a.test", "/admin")
	putIngress(w, "a/public", "", "a.test", "/admin/pub")
	w.Build()
	putIngress(w, "a/api", withMistake, "a.test", "/api")
	if got, want := builtRoutes(w, "public")[0].Match.Path.Value, `(?-i)/admin/pub(?:/|\z)`; got != want {
		t.Errorf("the open path matches %q, want %q, which leaves /admin/publish to the protected path", got, want)
	}
}
