package acceptance

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"headgate/test/kit/backend"
	"headgate/test/kit/httpclient"
)

// expectAuthCalls sends a request, and checks that it succeeds after exactly wantCalls calls to the authentication server. Zero calls
// mean that the gateway used a cached decision.
func (g *gateway) asksServer(s backendServer, times int64, r httpclient.Request) {
	g.t.Helper()
	before := s.Count()
	if a := g.ask(r); a.Status != http.StatusOK || s.Count()-before != times {
		g.t.Errorf("%+v: status %d after %d calls to the authentication server, want 200 after %d", r, a.Status, s.Count()-before, times)
	}
}

// Access control must evaluate the host and path by which the request is routed, even if forwarding headers name a different host or
// path. Here the test client counts as a trusted proxy, so the gateway would normally believe such headers.
//
// In all cases, echoIngress(name, annotation, value, ...) routes <name>.test to a backend that echoes the request, and the header
// signedIn makes the authentication server allow the request.
func TestChecksBehindProxies(t *testing.T) {
	t.Parallel()
	runAuthCases(t, trusting+"globalAuth: {url: '"+authURL+"'}\n", map[string]func(*gateway, backendServer){
		"the server": serverGetsRoutedHost, "the backend": backendGetsCheckedHost, "conditions and redirects": rulesGetRoutedHost,
		"ExternalAuth": routeAuthGetsRoutedHost, "cache": verdictsStayWithCredentials,
	})
}

// withForgedHeaders appends forged values for the headers from which a server might read the original host, path or method.
func misleading(more ...string) []string {
	for _, name := range []string{
		"X-Original-Host", "X-Original-Forwarded-Host", "X-Host", "X-Forwarded-Server", "Forwarded", "X-Forwarded-URI", "X-Forwarded-Prefix",
		"X-Original-URL", "X-Rewrite-URL", "X-Envoy-Original-Path", "X-Forwarded-Method", "X-Original-Method",
	} {
		more = append(more, name+": forged")
	}
	return append(more, "X-Forwarded-Host: forged.test:4711")
}

func (g *gateway) notMisled(r *backend.Request) {
	g.t.Helper()
	if got := fmt.Sprint(r.Host, r.URI, r.Header); strings.Contains(got, "forged") || r.Header.Get("X-Forwarded-Port") == "4711" {
		g.t.Errorf("the server got %s", got)
	}
}

func serverGetsRoutedHost(g *gateway, s backendServer) {
	g.applyAuth(protected("global"), protected("h", "auth-url", authURL+"?host=$http_host", "auth-signin", "https://$http_host/start",
		"auth-snippet", "proxy_set_header X-Host $best_http_host;"))
	for _, host := range []string{"global.test", "h.test"} {
		g.wants("http://"+host+"/a", "200 echo", misleading(signedIn)...)
		g.notMisled(s.Last())
		g.carries(s.Last().Header, "X-Original-URL", "http://"+host+"/a", "X-Forwarded-Host", host)
	}
	// The gateway also normalizes the host: "H.test." becomes "h.test".
	g.carries(g.wants("http://H.test./a", "302", misleading()...).Header, "Location", "https://h.test/start?rd=http://h.test%2Fa")
	g.carries(s.Last().Header, "X-Original-URL", "http://h.test/a", "X-Host", "h.test")
}

// X-Forwarded-Host normally replaces the Host that the backend receives. It must not do so if it names a protected host (admin.test),
// because the request has not passed that host's access control. An unprotected or unknown host (www.test, cdn.test) is passed on.
func backendGetsCheckedHost(g *gateway, _ backendServer) {
	g.applyAuth(protected("h"), protected("admin"), protected("copied", inLocation, "proxy_set_header X-Real-IP 192.0.2.1;"),
		protected("ban", "enable-global-auth", "false", inLocation, "if ($http_host = admin.test) { return 403; }"),
		protected("open", "enable-global-auth", "false"), protected("tuned", "enable-global-auth", "false", "proxy-buffering", "on"),
		protected("www", "enable-global-auth", "false"))
	if a := g.wants("http://open.test/", "200 echo", "X-Forwarded-Host: www.test"); a.Echo.Host != "www.test" {
		g.t.Errorf("between open hosts, the backend got %s", a.Echo.Host)
	}
	for _, host := range []string{"h.test", "copied.test", "ban.test", "open.test", "tuned.test"} {
		for claimed, want := range map[string]string{"admin.test": host, "ADMIN.test.:80": host, "cdn.test": "cdn.test"} {
			a := g.wants("http://"+host+"/", "200 echo", signedIn, "X-Forwarded-Host: "+claimed)
			if got := a.Echo.Header.Get("X-Forwarded-Host"); a.Echo.Host != want || got != want {
				g.t.Errorf("%s as %s: the backend got %s and %s, want %s", host, claimed, a.Echo.Host, got, want)
			}
		}
	}
}

// Conditions in nginx snippets and the targets of redirects must ignore X-Forwarded-Host too.
func rulesGetRoutedHost(g *gateway, _ backendServer) {
	g.applyAuth(protected("ban", inLocation, "if ($http_host = ban.test) { return 403; }"), protected("root", "app-root", "/app"),
		protected("moved", inLocation, "return 302 /app;"), protected("tls", "force-ssl-redirect", "true"))
	g.wants("http://ban.test/", "403", misleading(signedIn)...)
	g.wants("http://BAN.test./", "403", signedIn)
	for host, want := range map[string]string{"root.test": "http://root.test/app", "moved.test": "http://moved.test/app", "tls.test": "https://tls.test"} {
		got := g.ask(httpclient.Request{URL: "http://" + host + "/", Header: misleading()}).Header.Get("Location")
		if !strings.HasPrefix(got, want) {
			g.t.Errorf("redirect to %q, want %s", got, want)
		}
	}
}

// edgeGateway returns the manifests of the Gateway "edge" and its class. The Gateway shares its HTTP port with the Ingresses.
func (g *gateway) edgeGateway() string {
	_, port, _ := strings.Cut(g.HTTP, ":")
	return `{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: headgate},
	    spec: {controllerName: headgate.io/ingress}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
    spec: {gatewayClassName: headgate, listeners: [{name: http, port: ` + port + `, protocol: HTTP}]}}
`
}

// The ExternalAuth filter of an HTTPRoute must not pass on forged values, even for headers that allowedHeaders lists.
func routeAuthGetsRoutedHost(g *gateway, s backendServer) {
	g.applyAuth(protected("admin"), g.edgeGateway(), `apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: route}
spec:
  parentRefs: [{name: edge}]
  hostnames: [route.test]
  rules:
    - backendRefs: [{name: echo, port: 80}]
      filters:
        - {type: RequestHeaderModifier, requestHeaderModifier: {add: [{name: X-Forwarded-Prefix, value: /own}]}}
        - type: ExternalAuth
          externalAuth:
            protocol: HTTP
            backendRef: {name: auth, port: 80}
            http: {allowedHeaders: [Verdict, Forwarded, X-Forwarded-Host, X-Forwarded-Port, X-Forwarded-Prefix,
                X-Original-Forwarded-Host, X-Original-URL]}
`)
	g.wants("http://route.test/a", "200 echo", misleading(signedIn)...)
	g.notMisled(s.Last())
	g.carries(s.Last().Header, "X-Forwarded-Host", "route.test", "X-Forwarded-Prefix", "/own")
	if a := g.wants("http://route.test/a", "200 echo", signedIn, "X-Forwarded-Host: admin.test"); a.Echo.Host != "route.test" {
		g.t.Errorf("the backend got the host %s", a.Echo.Host)
	}
}

// A cached authentication decision must not be reused for other credentials, even if auth-cache-key does not include them.
func verdictsStayWithCredentials(g *gateway, s backendServer) {
	cached := func(name, key string) string { return protected(name, "auth-url", authURL, "auth-cache-key", key) }
	g.applyAuth(cached("path", "$cookie_sess$request_uri"), cached("cookie", "$cookie_sess"), cached("constant", "$host"))

	// A large session is split into the cookies sess_0, sess_1 and so on. $cookie_sess is then empty, as it is for an anonymous client,
	// but the two clients must not share a cache entry.
	g.wants("http://path.test/report", "401")
	g.wants("http://path.test/report", "200 echo", signedIn, "Cookie: sess_0=good")
	g.wants("http://path.test/report", "401")

	// A decision also covers other paths only if the key names a credential and omits $request_uri, as on cookie.test.
	for host, otherPath := range map[string]int64{"path.test": 1, "cookie.test": 0, "constant.test": 1} {
		url := "http://" + host + "/a"
		with := func(more ...string) []string { return append(more, signedIn, "Cookie: sess=1") }
		g.asksServer(s, 1, httpclient.Request{URL: url, Header: with()})
		g.asksServer(s, 0, httpclient.Request{URL: url, Header: with("Accept: text/css")})
		g.asksServer(s, otherPath, httpclient.Request{URL: url + "b", Header: with()})
		// Each of these requests differs in a way that could change the decision, so each gets its own cache entry.
		for _, other := range []httpclient.Request{
			{URL: url, Header: []string{signedIn, "Cookie: sess=1; sess_0=good"}},
			{URL: url, Header: with("Authorization: Bearer good")}, {URL: url, Header: with("X-Any-Key: good")},
			{URL: url, Header: with("X-Forwarded-For: 192.0.2.1")}, {URL: url, Header: with("SSL-Client-Subject-DN: CN=ann")},
			{URL: url + "?token=good", Header: with()}, {URL: url, Method: http.MethodDelete, Header: with()},
		} {
			g.asksServer(s, 1, other)
			g.asksServer(s, 0, other)
		}
	}
}

// The gateway removes headers such as CF-Connecting-IP and X-Forwarded-User unless a trusted proxy sent them. An nginx snippet that
// denies or limits requests by such a header must still work, but no snippet may copy the value to the backend.
func TestBansOnRemovedHeaders(t *testing.T) {
	t.Parallel()
	// The client is not a trusted proxy in either configuration. Its X-Forwarded-User satisfies an allow rule only in the first
	// configuration, which has no trusted proxies at all.
	for config, admitted := range map[string]string{"": "200 echo", "useForwardedHeaders: true\ntrustedProxies: [192.0.2.0/24]\n": "403"} {
		g := start(t, config)
		const address, user, ban = "CF-Connecting-IP: 203.0.113.5", "X-Forwarded-User: ann", `if ($http_cf_connecting_ip != "") { return 403; }`
		// Both maps hold snippets by the name of their Ingress.
		bans := map[string]string{
			"tunnel": ban,
			"set":    `set $a ""; if ($http_cf_connecting_ip ~ "^(203)") { set $a $1; } if ($a = 203) { return 403; }`,
			"map":    `map $http_cf_connecting_ip $a { default 0; 203.0.113.5 1; } if ($a) { return 403; }`,
			"deny":   `if ($http_cf_connecting_ip) { deny all; }`,
			"break":  `if ($http_cf_connecting_ip = "") { break; } return 403;`,
		}
		admissions := map[string]string{
			"only":      `if ($http_x_forwarded_user = "") { return 403; }`,
			"only-set":  `set $a 1; if ($http_x_forwarded_user != ann) { set $a 0; } if ($a = 0) { return 403; }`,
			"only-deny": `if ($http_x_forwarded_user != ann) { deny all; }`,
		}
		all := []string{
			g.service("echo"), protected("moved", inLocation, "rewrite ^/to(/.*) $1 last;"),
			ingress("behind", "moved.test", "/behind", "Prefix", "echo", annotations(inLocation, ban)),
			protected("limit", inLocation, "limit_req_zone $http_cf_connecting_ip zone=a:1m rate=1r/m; limit_req zone=a; limit_req_status 429;"),
			protected("copies", inLocation, `set $a $http_x_forwarded_user; proxy_set_header A $a; proxy_set_header B $http_x_forwarded_user;
				if ($http_x_forwarded_user ~ "(ann)") { set $c $1; more_set_input_headers "D: admin"; } proxy_set_header C $c;`),
		}
		for _, snippets := range []map[string]string{bans, admissions} {
			for name, text := range snippets {
				all = append(all, protected(name, inLocation, text))
			}
		}
		g.apply(join(all...))
		for name := range bans {
			g.wants("http://"+name+".test/", "200 echo")
			g.wants("http://"+name+".test/", "403", address)
		}
		for name := range admissions {
			g.wants("http://"+name+".test/", "403")
			g.wants("http://"+name+".test/", admitted, user)
		}
		g.wants("http://moved.test/to/behind", "200 echo")
		g.wants("http://moved.test/to/behind", "403", address)
		g.wants("http://limit.test/", "200 echo", address)
		g.wants("http://limit.test/", "429", address)
		g.carries(g.wants("http://copies.test/", "200 echo", user).Echo.Header, "X-Forwarded-User", "", "A", "", "B", "", "C", "", "D", "")
		g.awaitProblem("tunnel", "DoubtfulInput", "clients can forge")
	}
}
