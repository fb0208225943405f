package policy_test

import (
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
)

// A client's forged X-User header must not reach any backend, even through the nginx variable $http_x_user in a snippet or annotation.
// A snippet may deny a request because of the forged value, but not admit it.
//
// In this file, each Ingress is given as its subdomain, path, policies and annotation pairs. An expected result is a status or a
// backend: "web" is the main backend, and "side" receives authentication calls, mirrored requests and requests for error pages.
func TestVariablesNeverHoldAForgedIdentity(t *testing.T) {
	t.Parallel()
	s := newGuardedSite(t, shared)
	web := s.recordingBackend("web")
	side := s.recordingBackend("side")
	s.backend("auth", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-User", "carol")
		if r.Header.Get("X-Token") != "good" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	s.policy("api", requireKeys+", forward: {X-User: sub}, except: [{path: /open}]")
	typed := s.subdomainIngress("typed", "/", "api", "headgate.io/request-headers", "Remote-User: $http_x_user")
	snippet := s.subdomainIngress("snippet", "/", "api", "auth-url", s.serviceURL("side")+"/?u=$http_x_user", "configuration-snippet", `
		set $early $http_x_user; proxy_set_header X-Early $early; proxy_set_header X-User $http_x_user;
		more_set_input_headers "X-Input: $http_x_user"; rewrite ^/q /q?u=$http_x_user break;`)
	ban := s.subdomainIngress("ban", "/", "api", "configuration-snippet", `if ($http_x_user = forged) { return 403; }`)
	gate := s.subdomainIngress("gate", "/", "api", "configuration-snippet", `if ($http_x_user != forged) { return 403; }`)
	server := s.subdomainIngress("server", "/", "", "auth-url", s.serviceURL("auth"), "auth-response-headers", "X-User, X-Token",
		"custom-http-errors", "401,404", "default-backend", "side",
		"configuration-snippet", "set $early $http_x_user; proxy_set_header X-Early $early;")
	both := s.subdomainIngress("both", "/", "api", "auth-url", s.serviceURL("side"), "auth-response-headers", "X-User")

	forged := []string{withAPIKey("bob"), "X-User: forged"}
	s.backendGot(s.await(get(typed, forged...), "web"), "Remote-User", "bob", "X-User", "bob")
	s.backendGot(s.expect(get(typed+"/open", forged...), "web"), "Remote-User", "", "X-User", "")
	s.backendGot(s.await(get(snippet+"/q", forged...), "web"), "X-User", "bob")
	s.backendGot(s.expect(get(both, forged...), "web"), "X-User", "bob")
	s.expect(get(ban, withAPIKey("bob")), "web")
	s.expect(get(ban, forged...), "403")
	s.expect(get(gate, forged...), "403")
	s.await(get(server, "X-User: forged"), "side")
	s.backendGot(s.expect(get(server, "X-User: forged", "X-Token: good"), "web"), "X-User", "carol", "X-Token", "")
	s.neverRecorded(web, "forged")
	s.neverRecorded(side, "forged")
}

// A route that uses another namespace's policy must not be able to capture that policy's API keys or passwords, whether through an
// authentication call, a mirror, an error page or a snippet.
func TestARouteCannotCollectCredentials(t *testing.T) {
	t.Parallel()
	owner := newGuardedSite(t, shared)
	owner.policy("api", "shareWith: ['test-*'], except: [{path: /open}], "+
		"authenticate: [{apiKey: {secret: keys}}, {apiKey: {secret: keys, from: Authorization}}, {basic: {secret: staff}}]")
	policy := owner.namespace + "/api"
	s := newSite(t)
	web := s.recordingBackend("web")
	side := s.recordingBackend("side")
	s.policy("spy", `authenticate: [{external: {url: "`+s.serviceURL("side")+`/external"}}]`)
	url := s.subdomainIngress("all", "/", "spy, "+policy,
		"auth-url", s.serviceURL("side")+"/auth", "auth-response-headers", "X-Api-Key",
		"mirror-target", s.serviceURL("side")+"/mirror$request_uri", "custom-http-errors", "401,404", "default-backend", "side",
		"configuration-snippet", `proxy_set_header X-Copy "$http_x_api_key $http_authorization"; if ($arg_early) { return 404; }`)
	ban := s.subdomainIngress("ban", "/", policy, "configuration-snippet", `if ($http_x_api_key ~ bob) { return 410; }`)
	// This snippet tries to leak the first letter of the key through a rewrite.
	probe := s.subdomainIngress("probe", "/", policy, "configuration-snippet", `if ($http_x_api_key ~ ^t) { rewrite ^ /t break; }`)

	for i, header := range []string{withAPIKey("bob"), "Authorization: Bearer " + apiKeyOf("bob"), basicHeader("ann")} {
		s.await(get(url+"/missing", header), "side")
		s.expect(get(url+"/?early=1", header), "side")
		s.expect(get(url+"/open", header), "web")
		s.expect(get(fmt.Sprint(url, "/", i), header), "web")
		s.awaitRecorded(side, fmt.Sprint("/mirror/", i))
	}
	s.neverRecorded(web, apiKeyOf("bob"), "Basic")
	s.neverRecorded(side, apiKeyOf("bob"), "Basic")
	s.expect(get(ban, withAPIKey("bob")), "410")
	s.expect(get(probe, withAPIKey("bob")), "403")

	// An Authorization header that is not one of the policy's credentials is passed on to the backend.
	for _, header := range []string{"Authorization: Bearer of-the-backend", basicHeader("stranger")} {
		got := s.expect(get(url, withAPIKey("bob"), header), "web")
		s.backendGot(got, "Authorization", strings.TrimPrefix(header, "Authorization: "))
	}
}

// Although credentials are hidden from the backend, every access check must still see them, even if several checks read the same header.
func TestEveryCheckGetsItsCredential(t *testing.T) {
	t.Parallel()
	s := newGuardedSite(t, shared)
	auth := s.recordingBackend("auth")
	s.policy("keys", requireKeys)
	s.policy("same-keys", requireKeys)
	s.policy("staff", "authenticate: [{basic: {secret: staff}}], except: [{path: /open}]")
	s.policy("server", `authenticate: [{external: {url: "`+s.serviceURL("auth")+`"}}]`)
	s.gateway("server, keys")
	s.route("all", "same-keys, staff", rule("/"))
	twice := s.subdomainIngress("twice", "/", "staff", "auth-type", "basic", "auth-secret", "staff")
	moved := s.subdomainIngress("moved", "/new", "keys")
	s.subdomainIngress("moved", "/old", "keys", "configuration-snippet", "rewrite ^ /new last;")
	query := s.subdomainIngress("query", "/", "keys", "configuration-snippet", `more_set_input_headers "X-Api-Key: $arg_key";`)
	named := s.subdomainIngress("named", "/", "staff", "configuration-snippet", "proxy_set_header X-Name $remote_user;")

	got := s.await(get("http://"+s.routeHost, withAPIKey("bob"), basicHeader("ann")), "web")
	s.backendGot(got, "X-Api-Key", "", "Authorization", "")
	s.awaitRecorded(auth, "Basic") // a route's policy must not hide the password from the Gateway's authentication server
	s.backendGot(s.await(get(twice, basicHeader("ann")), "web"), "Authorization", "")
	s.backendGot(s.expect(get(moved+"/old", withAPIKey("bob")), "web"), "X-Api-Key", "")
	s.expect(get(moved+"/old"), "401")
	s.backendGot(s.expect(get(query+"/?key="+apiKeyOf("bob")), "web"), "X-Api-Key", "")
	s.backendGot(s.expect(get(named, basicHeader("ann")), "web"), "X-Name", "ann")
	got = s.expect(get(named+"/open", basicHeader("ann")), "web")
	s.backendGot(got, "Authorization", strings.TrimPrefix(basicHeader("ann"), "Authorization: "))
}

// The session cookie of an OIDC login must not reach the backends of another namespace on the same host. The gateway removes the
// cookie by its name, so the test needs no identity provider.
func TestALoginCookieReachesNoOtherNamespace(t *testing.T) {
	t.Parallel()
	owner := newSite(t)
	owner.secret("sso", "clientID", "edge", "clientSecret", strings.Repeat("0123456789abcdef", 2))
	owner.policy("login", `shareWith: ['test-*'], except: [{path: /team}],
 authenticate: [{oidc: {issuer: "`+owner.serviceURL("web")+`", secret: sso}}]`)
	owner.ingress("site", "/", "login")
	login := owner.namespace + "/login"

	team := newSite(t)
	unrelated := team.subdomainIngress("unrelated", "/", "")
	team.host = owner.host
	web := team.recordingBackend("web")
	side := team.recordingBackend("side")
	const copyCookie = "proxy_set_header X-Copy $http_cookie;"
	team.ingress("plain", "/plain", "")
	team.ingress("filtered", "/filtered", "", "configuration-snippet", copyCookie, "auth-url", team.serviceURL("side"))
	team.ingress("exempt", "/team/exempt", login, "configuration-snippet", copyCookie, "auth-url", team.serviceURL("side"))
	team.ingress("page", "/team/page", login, "configuration-snippet", "return 404;",
		"custom-http-errors", "401,404", "default-backend", "side")

	// On a Gateway, a route for an exact hostname shares its requests, and thus its cookies, with a wildcard route.
	_, port, _ := net.SplitHostPort(owner.HTTP)
	owner.apply("gateway", `{kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: headgate, listeners: [
 {name: http, protocol: HTTP, port: `+port+`, hostname: "*.gw.$HOST", allowedRoutes: {namespaces: {from: All}}}]}}
---
{kind: HTTPRoute, metadata: {name: wide}, spec: {parentRefs: [{name: edge}], rules: [`+rule("/", "login")+`]}}`)
	team.apply("route", `{kind: HTTPRoute, metadata: {name: narrow}, spec: {parentRefs: [{name: edge, namespace: `+owner.namespace+`}],
 hostnames: [a.gw.$HOST], rules: [`+rule("/plain")+`]}}`)

	cookies := []string{"Cookie: a=1; headgate-session-abc=sealed", "Cookie: __Host-headgate-session-abc=sealed; b=2"}
	for _, url := range []string{"/plain", "/filtered", "/team/exempt", "http://a.gw." + owner.host + "/plain"} {
		team.backendGot(team.await(get(url, cookies...), "web"), "Cookie", "a=1; b=2")
		team.backendGot(team.expect(get(url, "Cookie: headgate-session-abc=sealed"), "web"), "Cookie", "")
	}
	team.backendGot(team.expect(get("https://"+owner.host+"/plain", cookies...), "web"), "Cookie", "a=1; b=2")
	long := "a=" + strings.Repeat("1", 300) // long header values take a separate code path in the proxy
	for _, url := range []string{"/plain", "/team/exempt"} {
		team.backendGot(team.expect(get(url, "Cookie: headgate-session-abc=sealed; "+long), "web"), "Cookie", long)
	}
	team.await(get("/team/page", cookies...), "side")

	// The cookie is still removed while the policy is missing, because browsers keep sending it.
	owner.remove("policy-login")
	team.expect(get("/"), "503")
	team.expect(get("/plain", cookies...), "web")
	team.neverRecorded(web, "sealed")
	team.neverRecorded(side, "sealed")

	// On a host without a login, the cookie is kept, because it may belong to a second gateway behind this one.
	team.backendGot(team.expect(get(unrelated, "Cookie: headgate-session-abc=1"), "web"), "Cookie", "headgate-session-abc=1")
}
