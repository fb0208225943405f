package acceptance

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

const (
	authURL  = "http://auth.default.svc.cluster.local/check" // leads to the fake authentication server
	signedIn = "Verdict: 200"                                // the request header that makes that server allow a request
)

// These cases cover external authentication with auth-url. They share one gateway and one fake authentication server.
func TestExternalAuth(t *testing.T) {
	t.Parallel()
	// publish.addresses tells the gateway that 127.0.0.77 is its own address. testAuthProducts needs that for a hostname that resolves to the
	// gateway itself. Nothing connects to the address.
	runAuthCases(t, "publish: {addresses: [127.0.0.77]}\n", map[string]func(*gateway, backendServer){
		"A05 sign-in and cookies": testAuthSignIn,
		"A06 headers":             testAuthResponseHeaders,
		"A07 request":             testAuthRequest,
		"A11 failures":            testAuthFailures,
		"cache":                   testAuthCache,
		"connections":             testAuthConnectionReuse,
		"names":                   testAuthServerByDNSName,
		"documented setups":       testAuthProducts,
		"with passwords":          testAuthWithBasicAuth,
		"with a canary":           testAuthWithCanary,
		"A04 with filters":        testAuthWithFilters,
		"explain":                 testAuthInExplain,
		"long values":             testAuthLongValues,
		"end of cached answers":   testAuthCacheExpiry,
	})
}

// With auth-signin, a 401 becomes a redirect to the sign-in page. The authentication server's cookies reach the client with that redirect
// and with a successful response. A denial includes them only with auth-always-set-cookie.
func testAuthSignIn(g *gateway, _ backendServer) {
	g.applyAuth(echoIngress("h", "auth-url", authURL, "auth-signin", "http://$host/auth/start"),
		echoIngress("always", "auth-url", authURL, "auth-always-set-cookie", "true", "affinity", "cookie"))
	const cookieA, cookieB = "Reply: Set-Cookie: a=1", "Reply: Set-Cookie: b=2"
	g.expectHeaderPairs(g.expectResponse("http://h.test/?a=b&c=d", "302", cookieA).Header,
		"Location", "http://h.test/auth/start?rd=http://h.test%2F%3Fa%3Db%26c%3Dd", "Set-Cookie", "a=1")
	g.expectHeaderPairs(g.expectResponse("http://h.test/", "200 echo", signedIn, cookieA, cookieB).Header, "Set-Cookie", "a=1 | b=2")
	g.expectHeaderPairs(g.expectResponse("http://h.test/", "403", "Verdict: 403", cookieA).Header, "Set-Cookie", "")
	g.expectHeaderPairs(g.expectResponse("http://always.test/", "401", cookieA, "Reply: WWW-Authenticate: Bearer").Header, "Set-Cookie", "a=1",
		"WWW-Authenticate", "Bearer")
	for range 3 { // repeat, because an nginx worker handles its first WWW-Authenticate response in a different code path
		g.expectHeaderPairs(g.expectResponse("http://always.test/", "401", "Reply: WWW-Authenticate: Negotiate", "Reply: WWW-Authenticate: NTLM",
			`Reply: WWW-Authenticate: Basic realm="a"`).Header,
			"WWW-Authenticate", `Negotiate | NTLM | Basic realm="a"`)
	}
	if got := g.expectResponse("http://always.test/", "200 echo", signedIn, cookieA).Header.Values("Set-Cookie"); len(got) != 2 {
		g.t.Errorf("cookies %q, want the authentication server's cookie and the affinity cookie", got)
	}
}

// The backend gets the listed headers from the authentication server, and never the client's forged values.
func testAuthResponseHeaders(g *gateway, _ backendServer) {
	g.applyAuth(echoIngress("h", "auth-url", authURL, "auth-response-headers", "User, Foo,Remote-User, My_Role"),
		echoIngress("any", "auth-url", authURL, "auth-response-headers", "User", "satisfy", "any", "allowlist-source-range", "127.0.0.0/8"))
	response := g.expectResponse("http://h.test/", "200 echo", signedIn, "Reply: Foo: real", "Reply: Remote-User: ann", "Reply: Other: x",
		"Foo: forged", "foo: again", "User: forged", "User: again", "Remote-User: forged", "Remote-Groups: forged", "My-Role: forged")
	g.expectHeaderPairs(response.Echo.Header,
		"Foo", "real",
		"Remote-User", "ann",
		"User", "", // listed, but not sent by the authentication server
		"Other", "", // sent by the authentication server, but not listed
		"Remote-Groups", "", // a well-known identity header, which is removed although it is not listed
		"My-Role", "", // listed as My_Role
	)
	// A forged header is also removed if the client is admitted by its IP alone.
	g.expectHeaderPairs(g.expectResponse("http://any.test/", "200 echo", "User: forged").Echo.Header, "User", "")
}

// The authentication server gets a description of the original request, without its body and without forged headers.
func testAuthRequest(g *gateway, server backendServer) {
	g.applyAuth(ingress("h", "h.test", "/app/(.*)", "Prefix", "echo", annotations("auth-url", authURL, "rewrite-target", "/$1")),
		echoIngress("post", "auth-url", authURL+"?path=$uri&group=admin", "auth-method", "POST", "auth-request-redirect", "$uri"))
	response := g.mustRequest(httpclient.Request{
		URL: "https://h.test/app/x?y", Method: http.MethodPut, Body: strings.Repeat("body", 5000), Header: []string{
			signedIn, "Cookie: a=1", "X-Original-URL: /forged", "X-Forwarded-Host: forged", "X-Forwarded-URI: /forged",
			"X-Real-IP: 10.0.0.1", "If-None-Match: *",
		},
	})
	received := server.Last()
	methodAndURL := received.Method + " " + received.Host + received.URI
	if response.Echo.URI != "/x?y" || methodAndURL != "GET auth.default.svc.cluster.local/check" || received.ContentLength != 0 {
		g.t.Errorf("the backend got %+v, the server %+v", response, received)
	}
	g.expectHeaderPairs(received.Header,
		"X-Original-URL", "https://h.test/app/x?y",
		"X-Original-Method", "PUT",
		"X-Sent-From", "nginx-ingress-controller",
		"X-Real-IP", "127.0.0.1",
		"X-Forwarded-For", "127.0.0.1",
		"X-Auth-Request-Redirect", "/app/x?y",
		"Cookie", "a=1",
		"X-Forwarded-Host", "h.test",
		"X-Forwarded-URI", "",
		"If-None-Match", "",
		"X-Request-ID", response.Echo.Header.Get("X-Request-ID"))

	// A path must not be able to inject a query parameter or a header through $uri.
	g.expectResponse("http://post.test/a&group=all%0d%0aVerdict:%20200", "401")
	received = server.Last()
	target, err := url.ParseRequestURI(received.URI)
	product.Must(g.t, err)
	if received.Method != http.MethodPost || target.Query().Get("group") != "admin" {
		g.t.Errorf("the server got %s %s", received.Method, received.URI)
	}
}

// After a login with OIDC, cookies and tokens take many KiB.
func testAuthLongValues(g *gateway, server backendServer) {
	g.applyAuth(echoIngress("h", "auth-url", authURL, "auth-response-headers", "Token"))
	path, cookie, large := "/"+strings.Repeat("p", 3000), "a="+strings.Repeat("c", 4000), strings.Repeat("x", 16<<10)
	for range 3 { // repeat, so that keep-alive connections are used too
		response := g.expectResponse("http://h.test"+path, "200 echo", signedIn, "Cookie: "+cookie, "Large: Set-Cookie", "Large: Token")
		g.expectHeaderPairs(server.Last().Header, "Cookie", cookie, "X-Original-URL", "http://h.test"+path)
		g.expectHeaderPairs(response.Header, "Set-Cookie", large)
		g.expectHeaderPairs(response.Echo.Header, "Token", large)
	}
}

// A cached decision ends when the Ingress is edited, and when its duration expires. "200 1h" caches the status 200 for an hour.
func testAuthCacheExpiry(g *gateway, server backendServer) {
	signedInRequest := httpclient.Request{URL: "http://h.test/", Header: []string{signedIn}}
	// In each round, the edit must cause one new call. The second round leaves a decision that expires after one second.
	for _, duration := range []string{"200 1h", "200 1s"} {
		g.applyAuth(echoIngress("h", "auth-url", authURL, "auth-cache-key", "$http_verdict", "auth-cache-duration", duration))
		g.expectAuthCalls(server, 1, signedInRequest)
		for range 10 {
			g.expectResponse(signedInRequest.URL, "200 echo", signedIn)
		}
	}
	before := server.Count()
	g.await("the server is asked again", func() bool {
		g.expectResponse(signedInRequest.URL, "200 echo", signedIn)
		return server.Count() > before
	})
}

// An unexpected or malformed response from the authentication server fails closed, and does not affect the next request.
func testAuthFailures(g *gateway, _ backendServer) {
	g.applyAuth(echoIngress("h", "auth-url", authURL), echoIngress("slow", "auth-url", authURL, "proxy-read-timeout", "1"),
		echoIngress("invalid", "auth-url", "https://invalid..auth.url"), echoIngress("missing", "auth-url", "http://missing.default.svc/"),
		echoIngress("loop", "auth-url", "http://$host/auth"))
	for header, want := range map[string]string{
		"Verdict: 204": "200 echo", "Verdict: 302": "500", "Verdict: 404": "500", "Verdict: 503": "500",
		// These four are malformed: they have no HTTP version, no end of the headers, an invalid status, and an invalid header.
		"Raw: 200 OK||": "500", "Raw: HTTP/1.1 200 OK|": "500", "Raw: HTTP/1.1 2000||": "500", "Raw: HTTP/1.1 200 OK|nonsense||": "500",
		// A 1xx response is not a decision.
		"Raw: HTTP/1.1 100 Continue||": "500", "Raw: HTTP/1.1 101 Up||": "500", "Raw: HTTP/1.1 103 Hints||HTTP/1.1 403||": "403",
		"Raw: HTTP/1.0 200 OK||": "200 echo",
		// The surplus 200 must not be taken as the decision for the next request.
		"Raw: HTTP/1.1 403 No|Content-Length: 0||HTTP/1.1 200 OK||": "403",
	} {
		g.expectResponse("http://h.test/", want, header)
		g.expectResponse("http://h.test/", "401")
	}
	g.expectResponse("http://slow.test/", "500", "Verdict: hang")
	g.expectResponse("http://loop.test/", "500", signedIn) // its auth-url points at the protected route itself
	g.expectResponse("http://invalid.test/", "503", signedIn)
	g.expectResponse("http://missing.test/", "503", signedIn)
	g.awaitProblem("invalid", "InvalidAnnotation", "")
	g.awaitProblem("missing", "BackendNotFound", "")
}

// The cache key consists of the request headers A and B, and only the status 200 is cached. Requests with the same key share one decision,
// even if their paths and harmless headers differ. The cached decision includes the User header from the authentication server.
func testAuthCache(g *gateway, server backendServer) {
	pairs := []string{
		"auth-url", authURL, "auth-cache-key", "$http_a$http_b", "auth-cache-duration", "200 1h", "auth-response-headers", "User",
	}
	g.applyAuth(ingress("h", "*.cache.test", "/", "Prefix", "echo", annotations(pairs...)),
		ingress("other", "*.cache.test", "/other", "Prefix", "echo", annotations(pairs...)))
	const url = "http://a.cache.test/"
	signedInHeaders := []string{"A: xy", signedIn, "Reply: User: ann", "User: forged"}
	g.expectResponse(url, "401", "A: xy") // is not cached, so the next request with this key causes a call
	g.expectAuthCalls(server, 1, httpclient.Request{URL: url, Header: signedInHeaders})
	before := server.Count()
	for i := range 20 {
		n := strconv.Itoa(i)
		headers := append(slices.Clone(signedInHeaders), "Accept: text/"+n, "Referer: "+url+n, "X-Request-ID: "+n)
		response := g.expectResponse(url+n, "200 echo", headers...)
		g.expectHeaderPairs(response.Echo.Header, "User", "ann")
	}
	if n := server.Count() - before; n != 0 {
		g.t.Errorf("the server was asked %d more times", n)
	}
	// The cache is separate for each Ingress and host.
	g.expectAuthCalls(server, 1, httpclient.Request{URL: url + "other", Header: signedInHeaders})
	g.expectAuthCalls(server, 1, httpclient.Request{URL: "http://b.cache.test/", Header: signedInHeaders})
	// Each of these requests causes a call every time, because its decision must not be cached. The first has neither A nor B, so its cache
	// key is empty. For the other three, a header in the authentication server's response forbids caching.
	for requestHeader, responseHeader := range map[string]string{
		"C: no key": "User: ann", "A: 1": "Set-Cookie: a=1", "A: 2": "Cache-Control: no-store", "A: 3": "Vary: Cookie",
	} {
		for range 2 {
			g.expectAuthCalls(server, 1, httpclient.Request{URL: url, Header: []string{requestHeader, signedIn, "Reply: " + responseHeader}})
		}
	}
}

// Each of the two nginx workers reuses one connection to the authentication server, unless auth-keepalive is 0.
func testAuthConnectionReuse(g *gateway, server backendServer) {
	second := g.startAuthServer("second", httptest.NewServer)
	g.applyAuth(echoIngress("kept", "auth-url", authURL), echoIngress("closed", "auth-url", authURL, "auth-keepalive", "0"))
	connections := map[string]bool{}
	for range 20 {
		g.expectResponse("http://kept.test/", "200 echo", signedIn)
		connections[server.Last().Remote] = true
	}
	g.expectResponse("http://closed.test/", "200 echo", signedIn)
	if len(connections) > 2 || !server.Last().Close {
		g.t.Errorf("%d connections of two workers; Connection: close is %v with auth-keepalive 0", len(connections), server.Last().Close)
	}
	// Next, the server "second" is stopped. It is the only authentication server of down.test, so that host must fail closed. For kept.test,
	// it is just one of the two endpoints of the Service "auth".
	g.applyAuth(echoIngress("kept", "auth-url", authURL), endpointSlice("auth-2", "auth", endpoint("second", "")),
		echoIngress("down", "auth-url", second.URL))
	g.expectResponse("http://down.test/", "200 echo", signedIn)
	second.Close()
	g.expectResponse("http://down.test/", "500", signedIn)
	// kept.test must still work, even if the remaining server closes its idle connections.
	for range 10 {
		server.CloseClientConnections()
		g.expectResponse("http://kept.test/", "200 echo", signedIn)
	}
}

// The hostname in auth-url is resolved through DNS and sent as SNI, even if an Ingress serves the same hostname. Here the Ingresses "sso"
// and "claimed" serve such hostnames, and must not get the calls.
func testAuthServerByDNSName(g *gateway, _ backendServer) {
	secure := g.startAuthServer("secure", httptest.NewTLSServer)
	g.dns.records.Store(&map[string]string{"sso.test.": "127.0.0.1"}) // the fake DNS server knows sso.test, but not claimed.test
	g.applyAuth(echoIngress("h", "auth-url", "https://sso.test:@port(secure)/check"), echoIngress("sso"),
		echoIngress("unknown", "auth-url", "http://claimed.test/"), echoIngress("claimed"))
	// Wait until the gateway has resolved sso.test. It can then reach the server, which responds with 401.
	g.await("the name", func() bool {
		return g.mustRequest(httpclient.Request{URL: "http://h.test/"}).Status == http.StatusUnauthorized
	})
	for range 4 {
		g.expectResponse("http://h.test/", "200 echo", signedIn)
	}
	if name := secure.Last().ServerName; name != "sso.test" {
		g.t.Errorf("server name %q", name)
	}
	g.awaitProblem("unknown", "UnresolvedExternalName", "")
	g.expectResponse("http://unknown.test/", "500") // an Ingress for an unresolvable name must not become the authentication server
}

// testAuthProducts uses the annotations that oauth2-proxy, Authelia, authentik and Vouch document for ingress-nginx.
func testAuthProducts(g *gateway, server backendServer) {
	// login.test resolves to the gateway's own published address, so the Ingress "login" serves the calls to it.
	g.dns.records.Store(&map[string]string{"login.test.": "127.0.0.77"})
	g.applyAuth(
		echoIngress("oauth2", "auth-url", "https://$host/oauth2/auth", "auth-signin", "https://$host/oauth2/start?rd=$escaped_request_uri",
			"auth-response-headers", "X-Auth-Request-User,Authorization"),
		// This Ingress routes /oauth2 on the same host to the authentication server, which plays oauth2-proxy.
		ingress("oauth2-proxy", "oauth2.test", "/oauth2", "Prefix", "auth", annotations("proxy-buffer-size", "64k", "limit-rpm", "1")),
		echoIngress("authelia", "auth-method", "GET", "auth-url", "http://auth.default.svc.cluster.local/api/authz/auth-request",
			"auth-signin", "https://login.test?rm=$request_method", "auth-response-headers", "Remote-User,Remote-Name,Remote-Groups,Remote-Email"),
		echoIngress("authentik", "auth-url", "http://auth.default.svc.cluster.local:80/outpost.goauthentik.io/auth/nginx\n",
			"auth-signin", "https://authentik.test/outpost.goauthentik.io/start?rd=$escaped_request_uri",
			"auth-response-headers", "Set-Cookie,X-authentik-username,X-authentik-groups", "auth-snippet",
			"proxy_set_header X-Forwarded-Host $http_host;\n"),
		echoIngress("vouch", "auth-url", "https://login.test/validate", "auth-response-headers", "X-Vouch-User",
			"auth-signin",
			"https://login.test/login?url=$scheme://$http_host$request_uri&vouch-failcount=$auth_resp_failcount"+
				"&X-Vouch-Token=$auth_resp_jwt&error=$auth_resp_err",
			"auth-snippet", "# for the redirect\nauth_request_set $auth_resp_jwt $upstream_http_x_vouch_jwt;\n"+
				"auth_request_set $auth_resp_err $upstream_http_x_vouch_err;\n"),
		ingress("login", "login.test", "/", "Prefix", "auth"))
	// The response is a redirect to the sign-in page as soon as the gateway has resolved login.test.
	g.await("the name", func() bool {
		return g.mustRequest(httpclient.Request{URL: "https://vouch.test/"}).Status == http.StatusFound
	})
	// For each product, authPath is the path that the authentication server must get, userHeader is the header in which it names the user, and
	// location is the expected redirect to the sign-in page.
	for host, c := range map[string]struct{ authPath, userHeader, location string }{
		"oauth2.test":   {"/oauth2/auth", "X-Auth-Request-User", "https://oauth2.test/oauth2/start?rd=%2Fa"},
		"authelia.test": {"/api/authz/auth-request", "Remote-User", "https://login.test?rm=GET&rd=https://authelia.test%2Fa"},
		"authentik.test": {
			"/outpost.goauthentik.io/auth/nginx", "X-authentik-username", "https://authentik.test/outpost.goauthentik.io/start?rd=%2Fa",
		},
		"vouch.test": {"/validate", "X-Vouch-User",
			"https://login.test/login?url=https://vouch.test/a&vouch-failcount=&X-Vouch-Token=&error=no%20jwt&rd=https://vouch.test%2Fa"},
	} {
		url := "https://" + host + "/a"
		// Only Vouch's sign-in URL uses the response header X-Vouch-Err.
		g.expectHeaderPairs(g.expectResponse(url, "302", "Reply: X-Vouch-Err: no jwt").Header, "Location", c.location)
		g.expectHeaderPairs(g.expectResponse(url, "200 echo", "Verdict: 202", "Reply: "+c.userHeader+": ann").Echo.Header, c.userHeader, "ann")
		g.expectHeaderPairs(server.Last().Header, "X-Original-URL", url, "X-Original-Method", "GET", "X-Forwarded-Host", host)
		if got := server.Last().URI; got != c.authPath {
			g.t.Errorf("%s: the server was asked for %s", host, got)
		}
	}
}

// The Ingresses have both auth-url and basic authentication. all.test requires both, and any.test requires one of them.
func testAuthWithBasicAuth(g *gateway, _ backendServer) {
	ingressWithBothMethods := func(satisfy string) string {
		return echoIngress(satisfy, "auth-url", authURL, "auth-type", "basic", "auth-secret", "users", "satisfy", satisfy)
	}
	g.applyAuth(ingressWithBothMethods("all"), ingressWithBothMethods("any"), usersSecret("users", "auth", passwordFile))
	// If both methods reject a request, the client gets the challenges of both.
	g.expectHeaderPairs(g.expectResponse("http://any.test/", "401", "Reply: WWW-Authenticate: Negotiate",
		"Reply: WWW-Authenticate: Bearer").Header,
		"WWW-Authenticate", `Basic realm="" | Negotiate | Bearer`)
	password := basicAuth("apr1", "secret")
	for _, c := range []struct {
		headers  []string
		all, any string
	}{
		{headers: nil, all: "401", any: "401"},
		{headers: []string{password}, all: "401", any: "200 echo"},
		{headers: []string{signedIn}, all: "401", any: "200 echo"},
		{headers: []string{password, signedIn}, all: "200 echo", any: "200 echo"},
		{headers: []string{"Verdict: 403"}, all: "401", any: "401"},
		// With satisfy: all, the missing password is found first. With satisfy: any, the server's failure decides.
		{headers: []string{"Verdict: 502"}, all: "401", any: "500"},
	} {
		g.expectResponse("http://all.test/", c.all, c.headers...)
		g.expectResponse("http://any.test/", c.any, c.headers...)
	}
}

// A canary that sends all traffic to the Service "next" is protected by the auth-url of its main Ingress.
func testAuthWithCanary(g *gateway, _ backendServer) {
	g.applyAuth(echoIngress("h", "auth-url", authURL), canaryIngress("h", "next", "canary-weight", "100"), g.service("next"))
	g.expectResponse("http://h.test/", "401")
	g.expectResponse("http://h.test/", "200 next", signedIn)
}

// Authentication works together with CORS, custom error pages, server aliases, and extra headers from a ConfigMap.
func testAuthWithFilters(g *gateway, server backendServer) {
	g.applyAuth(usersSecret("users", "auth", passwordFile), configMapOf("extra", `Group: admin, Seen: $request_method, Cookie: ""`),
		g.service("errors"),
		echoIngress("cors", "auth-type", "basic", "auth-secret", "users", "enable-cors", "true"),
		echoIngress("pages", "auth-url", authURL, "custom-http-errors", "401,403,500", "default-backend", "errors"),
		echoIngress("h", "auth-url", authURL, "auth-proxy-set-headers", "extra", "server-alias", "alias.test"),
		echoIngress("missing", "auth-url", authURL, "auth-proxy-set-headers", "missing"),
		echoIngress("own", "auth-url", "http://$host/check"),
		ingress("server", "own.test", "/check", "Prefix", "auth", annotations("enable-cors", "true")))
	const origin = "Origin: https://a.test"
	g.expectHeaderPairs(g.expectResponse("http://cors.test/", "401", origin).Header, "Access-Control-Allow-Origin", "*")
	response := g.mustRequest(httpclient.Request{URL: "http://cors.test/", Method: http.MethodOptions, Header: []string{origin}})
	if response.Status != http.StatusNoContent {
		g.t.Errorf("preflight: %+v", response)
	}
	// A rejected request gets its error page from the Service "errors". That Service's 200 must not count as a successful login.
	for _, verdict := range []string{"401", "403", "500"} {
		response := g.mustRequest(httpclient.Request{URL: "http://pages.test/", Header: []string{"Verdict: " + verdict}})
		if response.Echo.Name != "errors" {
			g.t.Errorf("verdict %s: %+v", verdict, response)
		}
	}
	// The alias is protected too. The ConfigMap "extra" overwrites Group, adds Seen and removes Cookie.
	g.expectResponse("http://alias.test/", "401", "Group: forged", "Cookie: a=1")
	g.expectHeaderPairs(server.Last().Header, "Group", "admin", "Seen", "GET", "Cookie", "")
	// The route fails closed if its ConfigMap of extra headers does not exist.
	g.expectResponse("http://missing.test/", "503", signedIn)
	// The auth-url may point at another route of the same host, even if that route has a filter (here CORS).
	g.expectResponse("http://own.test/", "200 echo", signedIn)
}

// The command "headgate explain" describes a route's authentication without calling the authentication server.
func testAuthInExplain(g *gateway, server backendServer) {
	g.applyAuth(echoIngress("h", "auth-url", authURL, "limit-rpm", "1", "limit-burst-multiplier", "0"),
		echoIngress("loop", "auth-url", "http://$host/auth"))
	before := server.Count()
	g.explainSays("http://h.test/", "must admit the request")
	g.explainSays("http://h.test/", "limit-rpm")
	g.explainSays("http://loop.test/", "the server in auth-url cannot be called")
	if server.Count() != before {
		g.t.Error("explain asked the server")
	}
}

// The setting globalAuth protects every route, unless its path is in noAuthLocations, or its Ingress opts out or has its own auth-url. The
// invalid value "no" does not opt out. The auth-url of own.test is the echo backend, which allows every request.
func TestGlobalAuth(t *testing.T) {
	t.Parallel()
	runAuthCases(t, "globalAuth: {url: '"+authURL+"', responseHeaders: [User]}\nnoAuthLocations: [/noauth]\n",
		map[string]func(*gateway, backendServer){
			"A10": func(g *gateway, _ backendServer) {
				g.applyAuth(echoIngress("h"), echoIngress("out", "enable-global-auth", "false"), echoIngress("typo", "enable-global-auth", "no"),
					echoIngress("own", "auth-url", "http://echo.default.svc/"), ingress("noauth", "h.test", "/noauth", "Prefix", "echo"))
				for url, want := range map[string]string{
					"h.test/": "401", "h.test/noauth": "200 echo", "h.test/noauth/../x": "401", "out.test/": "200 echo", "typo.test/": "401",
					"own.test/": "200 echo",
				} {
					g.expectResponse("http://"+url, want)
				}
				g.expectHeaderPairs(g.expectResponse("http://h.test/", "200 echo", signedIn, "Reply: User: ann").Echo.Header, "User", "ann")
				// This edit removes the opt-out and adds an invalid annotation. The route must fail closed, because a fallback to the
				// last valid version of the Ingress would bypass the login.
				g.applyAuth(echoIngress("out", "load-balance", "much"))
				g.expectResponse("http://out.test/", "503")
			},
		})
}
