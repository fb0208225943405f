package compose_test

import (
	"slices"
	"testing"

	"headgate/gateway/compose/composetest"
	"headgate/gateway/model"
	ingresssource "headgate/gateway/translate/ingress"
)

// These tests check that an invalid object cannot cause a protected request to reach an unprotected route of another object. They run on a
// fake cluster in which a Gateway shares the ports 80 and 443 with Ingresses, so an HTTPRoute and an Ingress can compete for a hostname. An
// object that a test creates earlier is older, and wins the conflict.

const (
	invalidAnnotation = "nginx.ingress.kubernetes.io/load-balance: fastest"
	withRegexes       = "nginx.ingress.kubernetes.io/use-regex: 'true'"
	withLogin         = "nginx.ingress.kubernetes.io/auth-url: 'http://web.a.svc/'"
	challengesPath    = "/.well-known/acme-challenge"
)

// worldWithACMEExemption returns a test cluster in which the path of ACME challenges needs no login.
func worldWithACMEExemption() *composetest.World {
	w := worldWithSharedPorts()
	source := w.Options.Sources[0].(ingresssource.Source)
	source.NoAuthLocations = []string{challengesPath}
	w.Options.Sources[0] = source
	return w
}

// builtRoutes runs a build, and returns the routes of the named object on all hosts.
func builtRoutes(w *composetest.World, name string) (routes []*model.Route) {
	for _, host := range w.Build().Model.Hosts {
		routes = append(routes, host.Routes...)
	}
	return slices.DeleteFunc(routes, func(r *model.Route) bool { return r.Source.Name != name })
}

// The protected regex does not compile, so headgate only knows that it starts with /admin/. The path /admin/.* in the same namespace
// would get its requests, and must fail closed. The path reopens when the IP allow-list is removed.
func TestInvalidProtectedRegexClosesOverlappingPathsInItsNamespace(t *testing.T) {
	w := worldWithSharedPorts()
	// putIngress takes the name, the annotations, the hostname and the paths. officeAllowList is an annotation that protects the paths.
	putIngress(w, "a/admin", withRegexes+", "+officeAllowList, "a.test", "/admin/(broken")
	putIngress(w, "a/site", withRegexes, "a.test", "/admin/.*", "/admin/a-longer-path", "/shop", "/")
	putIngress(w, "b/neighbour", withRegexes, "a.test", "/admin/b")
	// wantClosed runs a build, and expects exactly these paths to fail closed. Each is written as "<Ingress> <path>".
	wantClosed(t, w, "site /admin/.*", "admin /admin/")

	putIngress(w, "a/admin", withRegexes, "a.test", "/admin/(broken")
	wantClosed(t, w, "admin /admin/")
}

// The literal prefix of the invalid regex is "/", so the unprotected path "/" must fail closed.
func TestInvalidProtectedRegexClosesItsLiteralPrefix(t *testing.T) {
	w := worldWithSharedPorts()
	putIngress(w, "a/site", "", "a.test", "/")
	putIngress(w, "a/admin", withRegexes+", "+officeAllowList, "a.test", "/(admin|broken")
	wantClosed(t, w, "site /")
}

// An invalid edit tries to move the oldest Ingress to another hostname. A valid move would give a.test to the protected HTTPRoute. But the
// last good version stays on a.test, so Ingresses keep that hostname. The Ingress "site" must not serve /admin in the route's place.
func TestALastGoodIngressDoesNotKeepAHostOpenForOthers(t *testing.T) {
	w := worldWithSharedPorts()
	putIngress(w, "a/moved", "", "a.test", "/old")
	putRoute(w, "a/admin", externalAuthFilter, "a.test", "/admin") // an HTTPRoute that requires authentication
	putIngress(w, "b/site", "", "a.test", "/")
	wantClosed(t, w)
	putIngress(w, "a/moved", invalidAnnotation, "b.test", "/old")
	// "site" stays open, except that it rejects the requests for /admin.
	wantClosed(t, w, "site prefix /admin on port 80", "site prefix /admin on port 443")
}

// Here "site" is older than the protected HTTPRoute. It would keep a.test even if the edit were valid, so nothing fails closed.
func TestInvalidMoveDoesNotCloseTheNextOwnerOfTheHost(t *testing.T) {
	w := worldWithSharedPorts()
	putIngress(w, "a/moved", "", "a.test", "/old")
	putIngress(w, "b/site", "", "a.test", "/")
	putRoute(w, "a/admin", externalAuthFilter, "a.test", "/admin")
	wantClosed(t, w)
	putIngress(w, "a/moved", invalidAnnotation, "b.test", "/old")
	wantClosed(t, w)
}

// An invalid edit tries to move the oldest HTTPRoute to b.test. A valid move would give a.test to the protected Ingress. But the last good
// version stays on a.test, so the Gateway keeps that hostname. The HTTPRoute "site" must then reject /admin.
func TestALastGoodRouteDoesNotKeepAHostOpenForOthers(t *testing.T) {
	w := worldWithSharedPorts()
	// Create the edited version first. Then attach it to the last good version as its Draft, which is where an invalid edit is kept.
	putRoute(w, "a/moved", "", "b.test", "/old")
	draft := w.Snapshot.HTTPRoutes[0]
	putRoute(w, "a/moved", "", "a.test", "/old")
	w.Snapshot.HTTPRoutes[0].Draft = draft
	putIngress(w, "a/admin", officeAllowList, "a.test", "/admin")
	putRoute(w, "b/site", "", "a.test", "/")
	// Closings lists the requests that a route must reject, because another rule protects them.
	if routes := builtRoutes(w, "site"); len(routes) != 1 || len(routes[0].Closings) != 1 {
		t.Errorf("the route site must refuse /admin:\n%s", composetest.Dump(w.Build()))
	}
}

// An invalid edit removes the path that needs no login. The last good version must not keep serving that path without a login.
func TestAWithdrawnPathLosesItsExemptionFromTheLogin(t *testing.T) {
	const checks = withLogin + ", " + officeAllowList
	w := worldWithACMEExemption()
	putIngress(w, "a/site", checks, "a.test", challengesPath, "/")
	wantClosed(t, w)
	putIngress(w, "a/site", checks+", "+invalidAnnotation, "a.test", "/")
	wantClosed(t, w, "site "+challengesPath)
}

// use-regex normally turns all paths of a host into regexes, which match more requests. Another namespace must not be able to widen a
// path that needs no login in this way.
func TestTheRegexOfAnotherNamespaceDoesNotWidenAnExemptPath(t *testing.T) {
	w := worldWithACMEExemption()
	putIngress(w, "a/site", withLogin, "a.test", challengesPath)
	putIngress(w, "b/api", withRegexes, "a.test", "/api/.*")
	if routes := builtRoutes(w, "site"); len(routes) != 1 || routes[0].Match.Path.Type != model.PathPrefix {
		t.Errorf("the exempt path must stay a prefix:\n%s", composetest.Dump(w.Build()))
	}
}

// An invalid edit removes use-regex, but the last good version keeps the host in regex mode. The public path /admin/pub must then
// match only whole segments, as it would after a valid edit.
func TestAWithdrawnRegexDoesNotWidenOtherPaths(t *testing.T) {
	w := worldWithSharedPorts()
	putIngress(w, "a/api", withRegexes, "a.test", "/api/.*")
	putIngress(w, "a/admin", officeAllowList, "a.test", "/admin")
	putIngress(w, "a/public", "", "a.test", "/admin/pub")
	w.Build() // records the last good versions
	putIngress(w, "a/api", invalidAnnotation, "a.test", "/api")
	// The expected regex is case-sensitive, and ends at a slash or at the end of the path.
	if got, want := builtRoutes(w, "public")[0].Match.Path.Value, `(?-i)/admin/pub(?:/|\z)`; got != want {
		t.Errorf("the open path matches %q, want %q, which leaves /admin/publish to the protected path", got, want)
	}
}
