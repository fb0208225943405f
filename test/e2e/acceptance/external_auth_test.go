package acceptance

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"strconv"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

const (
	authURL  = "http://auth.default.svc.cluster.local/check"
	signedIn = "Verdict: 200"
)

// These cases cover external authentication with auth-url. Request headers control the fake authentication server:
// "Verdict: 200" sets its status (401 by default), "Reply: Name: value" adds a response header, "Large: Name" adds a 16 KiB header,
// and "Raw" gives a whole response with "|" for CRLF. The expected response "200 echo" means that the request reached the backend.
func TestExternalAuth(t *testing.T) {
	t.Parallel()
	// The published address lets a DNS name point at the gateway itself. Nothing connects to it.
	runAuthCases(t, "publish: {addresses: [127.0.0.77]}\n", map[string]func(*gateway, backendServer){
		"A05 sign-in and cookies": authSignIn, "A06 headers": authHeaders, "A07 request": authRequest, "A11 failures": authFailures,
		"cache": authCache, "connections": authConnections, "names": authNames, "documented setups": authProducts, "with passwords": authWithPasswords,
		"with a canary": authWithCanary, "A04 with filters": authWithFilters, "explain": authExplained,
		"long values": authLongValues, "end of cached answers": authCacheEnds,
	})
}

func authSignIn(g *gateway, _ backendServer) {
	g.applyAuth(protected("h", "auth-url", authURL, "auth-signin", "http://$host/auth/start"),
		protected("always", "auth-url", authURL, "auth-always-set-cookie", "true", "affinity", "cookie"))
	const a, b = "Reply: Set-Cookie: a=1", "Reply: Set-Cookie: b=2"
	g.carries(g.wants("http://h.test/?a=b&c=d", "302", a).Header,
		"Location", "http://h.test/auth/start?rd=http://h.test%2F%3Fa%3Db%26c%3Dd", "Set-Cookie", "a=1")
	g.carries(g.wants("http://h.test/", "200 echo", signedIn, a, b).Header, "Set-Cookie", "a=1 | b=2")
	g.carries(g.wants("http://h.test/", "403", "Verdict: 403", a).Header, "Set-Cookie", "")
	g.carries(g.wants("http://always.test/", "401", a, "Reply: WWW-Authenticate: Bearer").Header, "Set-Cookie", "a=1",
		"WWW-Authenticate", "Bearer")
	for range 3 { // repeat, because a worker's first challenge takes a different code path
		g.carries(g.wants("http://always.test/", "401", "Reply: WWW-Authenticate: Negotiate", "Reply: WWW-Authenticate: NTLM",
			`Reply: WWW-Authenticate: Basic realm="a"`).Header,
			"WWW-Authenticate", `Negotiate | NTLM | Basic realm="a"`)
	}
	if got := g.wants("http://always.test/", "200 echo", signedIn, a).Header.Values("Set-Cookie"); len(got) != 2 {
		g.t.Errorf("cookies %q, want that of the server and the sticky one", got)
	}
}

// The backend gets the listed headers from the authentication server, and never the client's forged values.
func authHeaders(g *gateway, _ backendServer) {
	g.applyAuth(protected("h", "auth-url", authURL, "auth-response-headers", "User, Foo,Remote-User, My_Role"),
		protected("any", "auth-url", authURL, "auth-response-headers", "User", "satisfy", "any", "allowlist-source-range", "127.0.0.0/8"))
	a := g.wants("http://h.test/", "200 echo", signedIn, "Reply: Foo: real", "Reply: Remote-User: ann", "Reply: Other: x",
		"Foo: forged", "foo: again", "User: forged", "User: again", "Remote-User: forged", "Remote-Groups: forged", "My-Role: forged")
	g.carries(a.Echo.Header, "Foo", "real", "Remote-User", "ann", "User", "", "Other", "", "Remote-Groups", "", "My-Role", "")
	g.carries(g.wants("http://any.test/", "200 echo", "User: forged").Echo.Header, "User", "")
}

// The authentication server gets a description of the original request, without its body and without forged headers.
func authRequest(g *gateway, s backendServer) {
	g.applyAuth(ingress("h", "h.test", "/app/(.*)", "Prefix", "echo", annotations("auth-url", authURL, "rewrite-target", "/$1")),
		protected("post", "auth-url", authURL+"?path=$uri&group=admin", "auth-method", "POST", "auth-request-redirect", "$uri"))
	a := g.ask(httpclient.Request{URL: "https://h.test/app/x?y", Method: http.MethodPut, Body: strings.Repeat("body", 5000), Header: []string{
		signedIn, "Cookie: a=1", "X-Original-URL: /forged", "X-Forwarded-Host: forged", "X-Forwarded-URI: /forged", "X-Real-IP: 10.0.0.1", "If-None-Match: *",
	}})
	r := s.Last()
	if a.Echo.URI != "/x?y" || r.Method+" "+r.Host+r.URI != "GET auth.default.svc.cluster.local/check" || r.ContentLength != 0 {
		g.t.Errorf("the backend got %+v, the server %+v", a, r)
	}
	g.carries(r.Header, "X-Original-URL", "https://h.test/app/x?y", "X-Original-Method", "PUT", "X-Sent-From", "nginx-ingress-controller",
		"X-Real-IP", "127.0.0.1", "X-Forwarded-For", "127.0.0.1", "X-Auth-Request-Redirect", "/app/x?y", "Cookie", "a=1", "X-Forwarded-Host", "h.test",
		"X-Forwarded-URI", "", "If-None-Match", "", "X-Request-ID", a.Echo.Header.Get("X-Request-ID"))

	// A path must not be able to inject a query parameter or a header through $uri.
	g.wants("http://post.test/a&group=all%0d%0aVerdict:%20200", "401")
	r = s.Last()
	target, err := url.ParseRequestURI(r.URI)
	product.Must(g.t, err)
	if r.Method != http.MethodPost || target.Query().Get("group") != "admin" {
		g.t.Errorf("the server got %s %s", r.Method, r.URI)
	}
}

// After a login with OIDC, cookies and tokens take many KiB.
func authLongValues(g *gateway, s backendServer) {
	g.applyAuth(protected("h", "auth-url", authURL, "auth-response-headers", "Token"))
	path, cookie, large := "/"+strings.Repeat("p", 3000), "a="+strings.Repeat("c", 4000), strings.Repeat("x", 16<<10)
	for range 3 { // repeat, so that keep-alive connections are used too
		a := g.wants("http://h.test"+path, "200 echo", signedIn, "Cookie: "+cookie, "Large: Set-Cookie", "Large: Token")
		g.carries(s.Last().Header, "Cookie", cookie, "X-Original-URL", "http://h.test"+path)
		g.carries(a.Header, "Set-Cookie", large)
		g.carries(a.Echo.Header, "Token", large)
	}
}

// A cached decision ends when the Ingress is edited, and when its duration expires.
func authCacheEnds(g *gateway, s backendServer) {
	ann := httpclient.Request{URL: "http://h.test/", Header: []string{signedIn}}
	for _, duration := range []string{"200 1h", "200 1s"} {
		g.applyAuth(protected("h", "auth-url", authURL, "auth-cache-key", "$http_verdict", "auth-cache-duration", duration))
		g.asksServer(s, 1, ann)
		for range 10 {
			g.wants(ann.URL, "200 echo", signedIn)
		}
	}
	before := s.Count()
	g.await("the server is asked again", func() bool {
		g.wants(ann.URL, "200 echo", signedIn)
		return s.Count() > before
	})
}

// An unexpected or malformed response from the authentication server fails closed, and does not affect the next request.
func authFailures(g *gateway, _ backendServer) {
	g.applyAuth(protected("h", "auth-url", authURL), protected("slow", "auth-url", authURL, "proxy-read-timeout", "1"),
		protected("invalid", "auth-url", "https://invalid..auth.url"), protected("missing", "auth-url", "http://missing.default.svc/"),
		protected("loop", "auth-url", "http://$host/auth"))
	for header, want := range map[string]string{
		"Verdict: 204": "200 echo", "Verdict: 302": "500", "Verdict: 404": "500", "Verdict: 503": "500",
		"Raw: 200 OK||": "500", "Raw: HTTP/1.1 200 OK|": "500", "Raw: HTTP/1.1 2000||": "500", "Raw: HTTP/1.1 200 OK|nonsense||": "500",
		"Raw: HTTP/1.1 100 Continue||": "500", "Raw: HTTP/1.1 101 Up||": "500", "Raw: HTTP/1.1 103 Hints||HTTP/1.1 403||": "403", "Raw: HTTP/1.0 200 OK||": "200 echo",
		"Raw: HTTP/1.1 403 No|Content-Length: 0||HTTP/1.1 200 OK||": "403",
	} {
		g.wants("http://h.test/", want, header)
		g.wants("http://h.test/", "401")
	}
	g.wants("http://slow.test/", "500", "Verdict: hang")
	g.wants("http://loop.test/", "500", signedIn)
	g.wants("http://invalid.test/", "503", signedIn)
	g.wants("http://missing.test/", "503", signedIn)
	g.awaitProblem("invalid", "InvalidAnnotation", "")
	g.awaitProblem("missing", "BackendNotFound", "")
}

func authCache(g *gateway, s backendServer) {
	pairs := []string{"auth-url", authURL, "auth-cache-key", "$http_a$http_b", "auth-cache-duration", "200 1h", "auth-response-headers", "User"}
	g.applyAuth(ingress("h", "*.cache.test", "/", "Prefix", "echo", annotations(pairs...)), ingress("other", "*.cache.test", "/other", "Prefix", "echo", annotations(pairs...)))
	const url = "http://a.cache.test/"
	ann := []string{"A: xy", signedIn, "Reply: User: ann", "User: forged"}
	g.wants(url, "401", "A: xy")
	g.asksServer(s, 1, httpclient.Request{URL: url, Header: ann})
	before := s.Count()
	for i := range 20 {
		n := strconv.Itoa(i)
		g.carries(g.wants(url+n, "200 echo", append(ann, "Accept: text/"+n, "Referer: "+url+n, "X-Request-ID: "+n)...).Echo.Header, "User", "ann")
	}
	if n := s.Count() - before; n != 0 {
		g.t.Errorf("the server was asked %d more times", n)
	}
	// The cache is separate for each Ingress and host.
	g.asksServer(s, 1, httpclient.Request{URL: url + "other", Header: ann})
	g.asksServer(s, 1, httpclient.Request{URL: "http://b.cache.test/", Header: ann})
	// Nothing is cached with an empty key, or if the response has one of the last three headers.
	for key, reply := range map[string]string{"C: no key": "User: ann", "A: 1": "Set-Cookie: a=1", "A: 2": "Cache-Control: no-store", "A: 3": "Vary: Cookie"} {
		for range 2 {
			g.asksServer(s, 1, httpclient.Request{URL: url, Header: []string{key, signedIn, "Reply: " + reply}})
		}
	}
}

func authConnections(g *gateway, s backendServer) {
	second := g.startAuthServer("second", httptest.NewServer)
	g.applyAuth(protected("kept", "auth-url", authURL), protected("closed", "auth-url", authURL, "auth-keepalive", "0"))
	connections := map[string]bool{}
	for range 20 {
		g.wants("http://kept.test/", "200 echo", signedIn)
		connections[s.Last().Remote] = true
	}
	g.wants("http://closed.test/", "200 echo", signedIn)
	if len(connections) > 2 || !s.Last().Close {
		g.t.Errorf("%d connections of two workers; Connection: close is %v with auth-keepalive 0", len(connections), s.Last().Close)
	}
	g.applyAuth(protected("kept", "auth-url", authURL), slice("auth-2", "auth", endpoint("second", "")), protected("down", "auth-url", second.URL))
	g.wants("http://down.test/", "200 echo", signedIn)
	second.Close()
	g.wants("http://down.test/", "500", signedIn)
	for range 10 {
		s.CloseClientConnections()
		g.wants("http://kept.test/", "200 echo", signedIn)
	}
}

func authNames(g *gateway, _ backendServer) {
	secure := g.startAuthServer("secure", httptest.NewTLSServer)
	g.dns.records.Store(&map[string]string{"sso.test.": "127.0.0.1"})
	g.applyAuth(protected("h", "auth-url", "https://sso.test:@port(secure)/check"), protected("sso"),
		protected("unknown", "auth-url", "http://claimed.test/"), protected("claimed"))
	g.await("the name", func() bool { return g.ask(httpclient.Request{URL: "http://h.test/"}).Status == http.StatusUnauthorized })
	for range 4 {
		g.wants("http://h.test/", "200 echo", signedIn)
	}
	if name := secure.Last().ServerName; name != "sso.test" {
		g.t.Errorf("server name %q", name)
	}
	g.awaitProblem("unknown", "UnresolvedExternalName", "")
	g.wants("http://unknown.test/", "500") // an Ingress for an unresolvable name must not become the authentication server
}

// authProducts uses the annotations that oauth2-proxy, Authelia, authentik and Vouch document for ingress-nginx.
func authProducts(g *gateway, s backendServer) {
	g.dns.records.Store(&map[string]string{"login.test.": "127.0.0.77"})
	g.applyAuth(
		protected("oauth2", "auth-url", "https://$host/oauth2/auth", "auth-signin", "https://$host/oauth2/start?rd=$escaped_request_uri",
			"auth-response-headers", "X-Auth-Request-User,Authorization"),
		ingress("oauth2-proxy", "oauth2.test", "/oauth2", "Prefix", "auth", annotations("proxy-buffer-size", "64k", "limit-rpm", "1")),
		protected("authelia", "auth-method", "GET", "auth-url", "http://auth.default.svc.cluster.local/api/authz/auth-request",
			"auth-signin", "https://login.test?rm=$request_method", "auth-response-headers", "Remote-User,Remote-Name,Remote-Groups,Remote-Email"),
		protected("authentik", "auth-url", "http://auth.default.svc.cluster.local:80/outpost.goauthentik.io/auth/nginx\n",
			"auth-signin", "https://authentik.test/outpost.goauthentik.io/start?rd=$escaped_request_uri",
			"auth-response-headers", "Set-Cookie,X-authentik-username,X-authentik-groups", "auth-snippet", "proxy_set_header X-Forwarded-Host $http_host;\n"),
		protected("vouch", "auth-url", "https://login.test/validate", "auth-response-headers", "X-Vouch-User",
			"auth-signin", "https://login.test/login?url=$scheme://$http_host$request_uri&vouch-failcount=$auth_resp_failcount&X-Vouch-Token=$auth_resp_jwt&error=$auth_resp_err",
			"auth-snippet", "# for the redirect\nauth_request_set $auth_resp_jwt $upstream_http_x_vouch_jwt;\nauth_request_set $auth_resp_err $upstream_http_x_vouch_err;\n"),
		ingress("login", "login.test", "/", "Prefix", "auth"))
	g.await("the name", func() bool { return g.ask(httpclient.Request{URL: "https://vouch.test/"}).Status == http.StatusFound })
	for host, c := range map[string]struct{ asked, user, location string }{
		"oauth2.test":    {"/oauth2/auth", "X-Auth-Request-User", "https://oauth2.test/oauth2/start?rd=%2Fa"},
		"authelia.test":  {"/api/authz/auth-request", "Remote-User", "https://login.test?rm=GET&rd=https://authelia.test%2Fa"},
		"authentik.test": {"/outpost.goauthentik.io/auth/nginx", "X-authentik-username", "https://authentik.test/outpost.goauthentik.io/start?rd=%2Fa"},
		"vouch.test": {"/validate", "X-Vouch-User",
			"https://login.test/login?url=https://vouch.test/a&vouch-failcount=&X-Vouch-Token=&error=no%20jwt&rd=https://vouch.test%2Fa"},
	} {
		url := "https://" + host + "/a"
		g.carries(g.wants(url, "302", "Reply: X-Vouch-Err: no jwt").Header, "Location", c.location)
		g.carries(g.wants(url, "200 echo", "Verdict: 202", "Reply: "+c.user+": ann").Echo.Header, c.user, "ann")
		g.carries(s.Last().Header, "X-Original-URL", url, "X-Original-Method", "GET", "X-Forwarded-Host", host)
		if got := s.Last().URI; got != c.asked {
			g.t.Errorf("%s: the server was asked for %s", host, got)
		}
	}
}

func authWithPasswords(g *gateway, _ backendServer) {
	both := func(satisfy string) string {
		return protected(satisfy, "auth-url", authURL, "auth-type", "basic", "auth-secret", "users", "satisfy", satisfy)
	}
	g.applyAuth(both("all"), both("any"), usersSecret("users", "auth", passwordFile))
	g.carries(g.wants("http://any.test/", "401", "Reply: WWW-Authenticate: Negotiate", "Reply: WWW-Authenticate: Bearer").Header,
		"WWW-Authenticate", `Basic realm="" | Negotiate | Bearer`)
	password := basicAuth("apr1", "secret")
	for _, c := range []struct {
		headers  []string
		all, any string // the expected responses for satisfy: all and satisfy: any
	}{
		{nil, "401", "401"}, {[]string{password}, "401", "200 echo"}, {[]string{signedIn}, "401", "200 echo"},
		{[]string{password, signedIn}, "200 echo", "200 echo"}, {[]string{"Verdict: 403"}, "401", "401"}, {[]string{"Verdict: 502"}, "401", "500"},
	} {
		g.wants("http://all.test/", c.all, c.headers...)
		g.wants("http://any.test/", c.any, c.headers...)
	}
}

func authWithCanary(g *gateway, _ backendServer) {
	g.applyAuth(protected("h", "auth-url", authURL), canaryIngress("h", "next", "canary-weight", "100"), g.service("next"))
	g.wants("http://h.test/", "401")
	g.wants("http://h.test/", "200 next", signedIn)
}

func authWithFilters(g *gateway, s backendServer) {
	g.applyAuth(usersSecret("users", "auth", passwordFile), configMapOf("extra", `Group: admin, Seen: $request_method, Cookie: ""`), g.service("errors"),
		protected("cors", "auth-type", "basic", "auth-secret", "users", "enable-cors", "true"),
		protected("pages", "auth-url", authURL, "custom-http-errors", "401,403,500", "default-backend", "errors"),
		protected("h", "auth-url", authURL, "auth-proxy-set-headers", "extra", "server-alias", "alias.test"),
		protected("missing", "auth-url", authURL, "auth-proxy-set-headers", "missing"),
		protected("own", "auth-url", "http://$host/check"), ingress("server", "own.test", "/check", "Prefix", "auth", annotations("enable-cors", "true")))
	const origin = "Origin: https://a.test"
	g.carries(g.wants("http://cors.test/", "401", origin).Header, "Access-Control-Allow-Origin", "*")
	a := g.ask(httpclient.Request{URL: "http://cors.test/", Method: http.MethodOptions, Header: []string{origin}})
	if a.Status != http.StatusNoContent {
		g.t.Errorf("preflight: %+v", a)
	}
	// a 200 from the error page's Service must not count as a successful login
	for _, verdict := range []string{"401", "403", "500"} {
		if a := g.ask(httpclient.Request{URL: "http://pages.test/", Header: []string{"Verdict: " + verdict}}); a.Echo.Name != "errors" {
			g.t.Errorf("verdict %s: %+v", verdict, a)
		}
	}
	g.wants("http://alias.test/", "401", "Group: forged", "Cookie: a=1")
	g.carries(s.Last().Header, "Group", "admin", "Seen", "GET", "Cookie", "")
	g.wants("http://missing.test/", "503", signedIn)
	g.wants("http://own.test/", "200 echo", signedIn)
}

func authExplained(g *gateway, s backendServer) {
	g.applyAuth(protected("h", "auth-url", authURL, "limit-rpm", "1", "limit-burst-multiplier", "0"), protected("loop", "auth-url", "http://$host/auth"))
	before := s.Count()
	g.explainSays("http://h.test/", "must admit the request")
	g.explainSays("http://h.test/", "limit-rpm")
	g.explainSays("http://loop.test/", "auth-url cannot be asked")
	if s.Count() != before {
		g.t.Error("explain asked the server")
	}
}

func TestGlobalAuth(t *testing.T) {
	t.Parallel()
	runAuthCases(t, "globalAuth: {url: '"+authURL+"', responseHeaders: [User]}\nnoAuthLocations: [/noauth]\n",
		map[string]func(*gateway, backendServer){
			"A10": func(g *gateway, _ backendServer) {
				g.applyAuth(protected("h"), protected("out", "enable-global-auth", "false"), protected("typo", "enable-global-auth", "no"),
					protected("own", "auth-url", "http://echo.default.svc/"), ingress("noauth", "h.test", "/noauth", "Prefix", "echo"))
				for url, want := range map[string]string{
					"h.test/": "401", "h.test/noauth": "200 echo", "h.test/noauth/../x": "401", "out.test/": "200 echo", "typo.test/": "401", "own.test/": "200 echo",
				} {
					g.wants("http://"+url, want)
				}
				g.carries(g.wants("http://h.test/", "200 echo", signedIn, "Reply: User: ann").Echo.Header, "User", "ann")
				// invalid; falling back to the version that opted out would bypass the login
				g.applyAuth(protected("out", "load-balance", "much"))
				g.wants("http://out.test/", "503")
			},
		})
}
