package policy_test

import (
	"net/http"
	"testing"

	"headgate/test/kit/httpclient"
)

// A policy's list "except" exempts paths from authentication. The exemption must not apply if a rewrite turns the exempt path into a
// path that is protected on the backend.
//
// In this file, each Ingress is given as its subdomain or name, path, policies and annotation pairs. An expected result is a status,
// or the name of the backend that responded.
func TestARewriteDoesNotWidenAnException(t *testing.T) {
	t.Parallel()
	s := newGuardedSite(t, shared)
	s.policy("api", requireKeys+", except: [{path: /.well-known/acme-challenge}, {path: /healthz}, {path: /api/healthz}, {path: /public}]")
	const toGraphQL = "{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /graphql}}}"
	const stripPrefix = "{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}"
	s.gateway("api")
	s.route("all", "", ruleWithFilter("/", toGraphQL), ruleWithFilter("/healthz", toGraphQL),
		ruleWithFilter("/api", stripPrefix), ruleWithFilter("/public", stripPrefix))
	routes := "http://" + s.routeHost
	fixed := s.subdomainIngress("fixed", "/", "api", "rewrite-target", "/graphql")
	language := s.subdomainIngress("language", "/[^/]+/(.*)", "api", "rewrite-target", "/$1")
	query := s.subdomainIngress("query", "/(.*)", "api", "rewrite-target", "/index.php?page=$1")
	added := s.subdomainIngress("added", "/(.*)", "api", "rewrite-target", "/app/$1")
	alone := s.subdomainIngress("alone", "/healthz", "api", "rewrite-target", "/status")
	strip := s.subdomainIngress("strip", "/api(/|$)(.*)", "api", "rewrite-target", "/$2")
	s.subdomainIngress("strip", "/", "api")
	beside := s.subdomainIngress("beside", "/public/(.*)", "api", "rewrite-target", "/$1")
	s.subdomainIngress("beside", "/admin", "api")
	snippet := s.subdomainIngress("snippet", "/", "api", "configuration-snippet", "proxy_pass http://upstream_balancer/admin$is_args$args;")

	// These URLs look exempt, but are rewritten to protected paths, so they need a key.
	for _, url := range []string{
		routes + "/.well-known/acme-challenge/x", routes + "/healthz", routes + "/public/admin",
		fixed + "/.well-known/acme-challenge/x", language + "/healthz/admin", query + "/healthz?page=admin",
		beside + "/public/admin", beside + "/public/ADMIN", beside + "/public/%61dmin/x", snippet + "/healthz",
	} {
		s.await(posting(url, withAPIKey("bob")), "web")
		s.expect(posting(url), "401")
	}
	// These rewrites reach no protected path, so the exemption applies.
	for url, target := range map[string]string{
		routes + "/api/healthz": "/healthz", routes + "/api/healthz/a%20b?c": "/healthz/a%20b?c", strip + "/api/healthz": "/healthz",
		added + "/healthz": "/app/healthz", added + "/public/a%20b/": "/app/public/a%20b/", alone + "/healthz": "/status",
		beside + "/public/logo.png": "/logo.png",
	} {
		if got := s.expect(get(url), "web"); got.Echo.URI != target {
			t.Errorf("%s: the backend got %q, want %q", url, got.Echo.URI, target)
		}
	}
	printed(t, s.Output("explain", fixed+"/healthz"), "does not apply, because the path is rewritten to /graphql")
	printed(t, s.Output("explain", added+"/healthz"), "lifts its checks", "/app/healthz")
}

// Error pages and mirrors send extra requests. For an unauthenticated client, those must not go to the protected backend "web". The
// backends return 404 for paths that end in /missing.
func TestAnExemptRequestReachesNoCheckedPathSideways(t *testing.T) {
	t.Parallel()
	s := newGuardedSite(t, shared)
	web := s.recordingBackend("web")
	s.recordingBackend("side")
	s.policy("api", requireKeys+", except: [{path: /healthz}]")
	page := s.subdomainIngress("page", "/", "api", "custom-http-errors", "401,404", "default-backend", "web")
	s.subdomainIngress("page", "/open", "", "custom-http-errors", "401,404", "default-backend", "web")
	harmless := s.subdomainIngress("harmless", "/", "api", "custom-http-errors", "401,404", "default-backend", "side")
	mirror := s.subdomainIngress("mirror", "/", "api", "mirror-target", s.serviceURL("web")+"/?id=$arg_id")

	s.await(get(page+"/missing", withAPIKey("bob")), "web")
	s.await(get(harmless+"/healthz/missing"), "side")
	s.expect(get(harmless), "side")
	for path, want := range map[string]string{"/": "401", "/healthz/missing": "404", "/open/missing": "404"} {
		s.expect(httpclient.Request{Method: http.MethodDelete, URL: page + path + "?id=7"}, want)
	}
	s.expect(get(mirror+"/healthz?id=7"), "web")
	s.expect(get(mirror+"/a?id=8", withAPIKey("bob")), "web")
	s.awaitRecorded(web, " /?id=8")
	s.neverRecorded(web, " /?id=7")
}

// Many frameworks let a header or the query parameter _method override the HTTP method. No spelling of such an override may bypass a
// policy that depends on the method.
func TestNoSpellingOverridesACheckedMethod(t *testing.T) {
	t.Parallel()
	s := newGuardedSite(t, shared)
	s.policy("methods", "allow: [{methods: [GET, POST]}]")
	s.policy("posts", requireKeys+", except: [{methods: [POST]}]")
	s.ingress("allow", "/allow", "methods")
	s.ingress("except", "/except", "posts", "configuration-snippet", "proxy_set_header X-HTTP-Method-Override $arg_verb;")

	s.await(posting("/allow?payment_method=card&a=_method&b=%5Fmethod"), "web")
	s.expect(posting("/except"), "web")
	s.expect(posting("/except?verb=DELETE"), "403")
	for _, name := range []string{"_method", "%5Fmethod", "_%6Dethod", "_METHOD", ".method", "+_method", "_method[]", "a=1;_method"} {
		s.expect(posting("/allow?"+name+"=DELETE"), "403")
		s.expect(posting("/except?"+name+"=DELETE"), "401")
	}
}
