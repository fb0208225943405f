package policy_test

import (
	"net/http"
	"testing"

	"headgate/test/kit/httpclient"
)

// A policy's list "except" exempts paths from authentication. The exemption must not apply if a rewrite turns the exempt path into a
// path that is protected on the backend.
func TestARewriteDoesNotWidenAnException(t *testing.T) {
	t.Parallel()
	s := newSiteWithCredentials(t, sharedDaemon.Get(t))
	s.applyPolicy("api",
		requireKeys+", except: [{path: /.well-known/acme-challenge}, {path: /healthz}, {path: /api/healthz}, {path: /public}]")
	const toGraphQL = "{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /graphql}}}"
	const stripPrefix = "{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}"
	s.applyGateway("api")
	s.applyHTTPRoute("all", "", ruleWithFilter("/", toGraphQL), ruleWithFilter("/healthz", toGraphQL),
		ruleWithFilter("/api", stripPrefix), ruleWithFilter("/public", stripPrefix))
	httpRouteURL := "http://" + s.routeHost
	fixedTarget := s.subdomainIngress("fixed", "/", "api", "rewrite-target", "/graphql")
	dropsFirstSegment := s.subdomainIngress("language", "/[^/]+/(.*)", "api", "rewrite-target", "/$1")
	pathInQuery := s.subdomainIngress("query", "/(.*)", "api", "rewrite-target", "/index.php?page=$1")
	addsPrefix := s.subdomainIngress("added", "/(.*)", "api", "rewrite-target", "/app/$1")
	onlyExemptPath := s.subdomainIngress("alone", "/healthz", "api", "rewrite-target", "/status")
	stripsPrefix := s.subdomainIngress("strip", "/api(/|$)(.*)", "api", "rewrite-target", "/$2")
	s.subdomainIngress("strip", "/", "api")
	stripsIntoAdmin := s.subdomainIngress("beside", "/public/(.*)", "api", "rewrite-target", "/$1")
	s.subdomainIngress("beside", "/admin", "api")
	snippet := s.subdomainIngress("snippet", "/", "api", "configuration-snippet", "proxy_pass http://upstream_balancer/admin$is_args$args;")

	// These URLs look exempt, but are rewritten to protected paths, so they need a key.
	for _, url := range []string{
		httpRouteURL + "/.well-known/acme-challenge/x", // to /graphql
		httpRouteURL + "/healthz",                      // to /graphql
		httpRouteURL + "/public/admin",                 // to /admin
		fixedTarget + "/.well-known/acme-challenge/x",  // to /graphql
		dropsFirstSegment + "/healthz/admin",           // to /admin
		pathInQuery + "/healthz?page=admin",            // to /index.php, with the page in the query
		stripsIntoAdmin + "/public/admin",              // to /admin
		stripsIntoAdmin + "/public/ADMIN",              // to /ADMIN, which a backend may treat like /admin
		stripsIntoAdmin + "/public/%61dmin/x",          // to /admin/x, because %61 is "a"
		snippet + "/healthz",                           // to /admin
	} {
		s.awaitResponse(postRequest(url, withAPIKey("bob")), "web")
		s.expectResponse(postRequest(url), "401")
	}
	// These rewrites reach no protected path, so the exemption applies.
	for url, target := range map[string]string{
		httpRouteURL + "/api/healthz":         "/healthz",
		httpRouteURL + "/api/healthz/a%20b?c": "/healthz/a%20b?c",
		stripsPrefix + "/api/healthz":         "/healthz",
		addsPrefix + "/healthz":               "/app/healthz",
		addsPrefix + "/public/a%20b/":         "/app/public/a%20b/",
		onlyExemptPath + "/healthz":           "/status",
		stripsIntoAdmin + "/public/logo.png":  "/logo.png",
	} {
		if got := s.expectResponse(get(url), "web"); got.Echo.URI != target {
			t.Errorf("%s: the backend got %q, want %q", url, got.Echo.URI, target)
		}
	}
	expectOutputContains(t, s.Output("explain", fixedTarget+"/healthz"), "does not apply, because the path is rewritten to /graphql")
	expectOutputContains(t, s.Output("explain", addsPrefix+"/healthz"), "exempts the request", "/app/healthz")
}

// Error pages and mirrors send extra requests. For an unauthenticated client, those must not go to the protected backend "web". The
// backends return 404 for paths that end in /missing.
func TestErrorPagesAndMirrorsDoNotBypassAuthentication(t *testing.T) {
	t.Parallel()
	s := newSiteWithCredentials(t, sharedDaemon.Get(t))
	web := s.startRecordingBackend("web")
	s.startRecordingBackend("side")
	s.applyPolicy("api", requireKeys+", except: [{path: /healthz}]")
	pagesFromWeb := s.subdomainIngress("page", "/", "api", "custom-http-errors", "401,404", "default-backend", "web")
	s.subdomainIngress("page", "/open", "", "custom-http-errors", "401,404", "default-backend", "web")
	pagesFromSide := s.subdomainIngress("harmless", "/", "api", "custom-http-errors", "401,404", "default-backend", "side")
	mirror := s.subdomainIngress("mirror", "/", "api", "mirror-target", s.serviceURL("web")+"/?id=$arg_id")

	// With a key, the error page may come from "web". Without a key, it may come from "side". But if it would have to come from "web", the
	// client must get the bare status instead.
	s.awaitResponse(get(pagesFromWeb+"/missing", withAPIKey("bob")), "web")
	s.awaitResponse(get(pagesFromSide+"/healthz/missing"), "side")
	s.expectResponse(get(pagesFromSide), "side")
	for path, want := range map[string]string{"/": "401", "/healthz/missing": "404", "/open/missing": "404"} {
		s.expectResponse(httpclient.Request{Method: http.MethodDelete, URL: pagesFromWeb + path + "?id=7"}, want)
	}
	// id=7 marks the requests without a key, and id=8 the request with a key. A mirrored request has the URI /?id=<id>, and only the request
	// with a key may be mirrored to "web".
	s.expectResponse(get(mirror+"/healthz?id=7"), "web")
	s.expectResponse(get(mirror+"/a?id=8", withAPIKey("bob")), "web")
	s.awaitRecorded(web, " /?id=8")
	s.expectNotRecorded(web, " /?id=7")
}

// Many frameworks let a header or the query parameter _method override the HTTP method. No spelling of such an override may bypass a
// policy that depends on the method.
func TestMethodOverrideCannotBypassPolicy(t *testing.T) {
	t.Parallel()
	s := newSiteWithCredentials(t, sharedDaemon.Get(t))
	s.applyPolicy("methods", "allow: [{methods: [GET, POST]}]")
	s.applyPolicy("posts", requireKeys+", except: [{methods: [POST]}]")
	s.applyIngress("allow", "/allow", "methods")
	s.applyIngress("except", "/except", "posts", "configuration-snippet", "proxy_set_header X-HTTP-Method-Override $arg_verb;")

	// These parameters only resemble an override, so the request passes.
	s.awaitResponse(postRequest("/allow?payment_method=card&a=_method&b=%5Fmethod"), "web")
	s.expectResponse(postRequest("/except"), "web")
	s.expectResponse(postRequest("/except?verb=DELETE"), "403") // the snippet would turn this parameter into an override header
	for _, name := range []string{"_method", "%5Fmethod", "_%6Dethod", "_METHOD", ".method", "+_method", "_method[]", "a=1;_method"} {
		s.expectResponse(postRequest("/allow?"+name+"=DELETE"), "403")
		s.expectResponse(postRequest("/except?"+name+"=DELETE"), "401")
	}
}
