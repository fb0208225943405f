package gateway_test

// This file tests behaviour that users know from other Gateway API implementations and rely on.

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/testcert"
)

// supportsEarlyHints reports whether nginx is version 1.29 or newer. Older versions treat 103 Early Hints as the final response.
func (s *site) supportsEarlyHints() bool {
	return regexp.MustCompile(`nginx 1\.(29|[3-9]\d)\.`).MatchString(s.Output("status", "--verbose"))
}

func TestLargeResponseHeadersAndEarlyHints(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.applyTLSSecret("cert", testcert.Issue(nil, "edge", "a.test"))
	s.applyGateway("{name: http, port: 80, protocol: HTTP}",
		"{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: cert}]}}")
	s.startBackend("web", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/hints" {
			w.WriteHeader(http.StatusEarlyHints)
			return
		}
		for i := range 30 { // 30 KB of cookies, as an OIDC login may set
			w.Header().Add("Set-Cookie", fmt.Sprintf("c%d=%s", i, strings.Repeat("x", 1000)))
		}
	}))
	s.apply("routes", routeManifest("HTTPRoute", "main", "", `-> web`))
	for _, url := range []string{"http://a.test/", "https://a.test/"} {
		if got := s.awaitResponse(httpclient.Request{URL: url}, "200"); len(got.Header["Set-Cookie"]) != 30 {
			t.Errorf("%s: %d cookies", url, len(got.Header["Set-Cookie"]))
		}
	}
	// With an older nginx, this request fails. That limitation is documented in docs/reference/limits.md.
	got := s.send(httpclient.Request{URL: "https://a.test/hints"})
	if succeeded := got.String() == "200"; succeeded != s.supportsEarlyHints() {
		t.Errorf("over HTTP/2, the response after early hints is %s", got)
	}
}

// An older HTTPRoute and a newer GRPCRoute have the same hostname, and both must be served. The GRPCRoute gets the requests that have a
// gRPC content type, or that call the service shop.Cart.
func TestGRPCAndHTTPShareAHostName(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.applyTLSSecret("cert", testcert.Issue(nil, "edge", "a.test"))
	s.applyGateway("{name: https, port: 443, protocol: HTTPS, hostname: a.test, tls: {certificateRefs: [{name: cert}]}}")
	for _, name := range []string{"page", "grpc"} {
		s.startBackend(name, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { w.Header().Set("Backend", name+" "+r.Proto) }))
	}
	s.apply("routes", routeManifest("HTTPRoute", "page, creationTimestamp: 2026-01-01T00:00:00Z", "a.test", `-> page`)+
		routeManifest("GRPCRoute", "cli, creationTimestamp: 2026-02-01T00:00:00Z", "a.test",
			`{headers: [{name: Content-Type, type: RegularExpression, value: "application/grpc.*"}]}, {method: {service: shop.Cart}} -> grpc`))
	// wantBackend is the name of the backend, and the protocol over which it is reached.
	for _, c := range []struct{ path, contentType, wantBackend string }{
		{"/", "text/plain", "page HTTP/1.1"},
		{"/blog.Post/Get", "application/grpc+proto", "grpc HTTP/2.0"},
		{"/shop.Cart/Add", "text/plain", "grpc HTTP/2.0"},
	} {
		s.eventually(func() error {
			got := s.send(httpclient.Request{
				Method: http.MethodPost, URL: "https://a.test" + c.path, Header: []string{"Content-Type: " + c.contentType}, Body: "x",
			})
			if backend := got.Header.Get("Backend"); backend != c.wantBackend {
				return fmt.Errorf("%q: got %s from %q", c, got, backend)
			}
			return nil
		})
	}
}

// A redirect's replacement path may include a query or a fragment. Its query replaces the query of the request.
func TestARedirectToAPathWithAQuery(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.applyGateway()
	replaceFullPath := func(prefix, to string) string {
		return ruleWithFilters(prefix,
			fmt.Sprintf("{type: RequestRedirect, requestRedirect: {path: {type: ReplaceFullPath, replaceFullPath: %q}}}", to))
	}
	replacePrefix := func(prefix, to string) string {
		return ruleWithFilters(prefix,
			fmt.Sprintf("{type: RequestRedirect, requestRedirect: {path: {type: ReplacePrefixMatch, replacePrefixMatch: %q}}}", to))
	}
	s.serveRules(
		replaceFullPath("/login", "/authorize?provider=sso"),
		replaceFullPath("/bare", "/home?"),
		replaceFullPath("/app", "/#/start?a=b"),
		replaceFullPath("/odd", "/a b?c=d e\r\nX: y#f#g"),
		replacePrefix("/old", "/new?moved=1"),
	)
	for target, want := range map[string]string{
		"/login":                "/authorize?provider=sso",
		"/login?provider=other": "/authorize?provider=sso",
		"/bare?a=b":             "/home",                            // An empty query removes the request's query.
		"/app?q=1":              "/?q=1#/start?a=b",                 // A "?" within the fragment starts no query, so the request's query stays.
		"/odd":                  "/a%20b?c=d%20e%0D%0AX:%20y#f%23g", // Spaces, line breaks and a second "#" are escaped.
		"/old/page?a":           "/new/page?moved=1",
	} {
		got := s.expectResponse(httpclient.Request{URL: "http://shop.test" + target}, "302").Header.Get("Location")
		if got != "http://shop.test"+want {
			t.Errorf("%s leads to %s, want %s", target, got, want)
		}
	}
}

// By default, the gateway drops headers with an underscore in their name, so such a match never applies and `status` warns about it. With
// headers.underscores, the match works.
func TestAMatchOnAHeaderWithAnUnderscore(t *testing.T) {
	t.Parallel()
	withDefaults, withUnderscores := newSite(t), newSite(t)
	withUnderscores.startOwnDaemon("listeners: {http: [\"0.0.0.0:8392\"], https: []}\nheaders: {underscores: true}")
	for _, s := range []*site{withDefaults, withUnderscores} {
		s.applyGateway("{name: http, port: 8393, protocol: HTTP}")
		s.startEchoBackends("a", "b")
		s.apply("routes", routeManifest("HTTPRoute", "tenant", "", `{headers: [{name: tenant_id, value: blue}]} -> b`, `-> a`))
	}
	withDefaults.awaitResults("a.test:8393/ | tenant_id: blue -> a")
	withDefaults.awaitOutput("status", "spec.rules[0].matches[0].headers", `drops the header "tenant_id"`, "headers.underscores: true")
	withUnderscores.awaitResults("a.test:8393/ | tenant_id: blue -> b", "a.test:8393/ -> a")
	if out := withUnderscores.Output("status"); strings.Contains(out, "tenant_id") {
		t.Error(out)
	}
}

// A TCPRoute can attach to a listener that terminates TLS, but not to a passthrough listener. If a TLSRoute matches the exact SNI name,
// that route wins over the TCPRoute.
func TestATCPRouteBehindTLS(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.startGreeter("mqtt", nil)
	s.startGreeter("db", nil)
	s.applyTLSSecret("edge", testcert.Issue(nil, "edge", "*.sni.test"))
	const terminate = "protocol: TLS, tls: {mode: Terminate, certificateRefs: [{name: edge}]}"
	s.applyGateway("{name: any, port: 8883, "+terminate+"}", "{name: named, port: 8884, hostname: mqtt.sni.test, "+terminate+"}",
		"{name: through, port: 8885, protocol: TLS, tls: {mode: Passthrough}}")
	s.apply("route",
		`{kind: TCPRoute, metadata: {name: mqtt}, spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: mqtt, port: 80}]}]}}`)
	s.applyTLSRoute("db", "any", "db.sni.test", "{name: db, port: 80}")
	s.awaitGreetings(map[string]string{
		"a.sni.test:8883": "mqtt as edge", "db.sni.test:8883": "db as edge", "mqtt.sni.test:8884": "mqtt as edge",
		"192.0.2.1:8883": "mqtt as edge", // for an IP address, the client sends no SNI
	})
	// The listener on port 8884 has another hostname, and the one on port 8885 is for passthrough.
	for _, to := range []string{"a.sni.test:8884", "a.sni.test:8885"} {
		if got := s.readGreeting(to); strings.HasPrefix(got, "mqtt") {
			t.Errorf("%s leads to %s", to, got)
		}
	}
	s.awaitOutput("explain tcp://a.sni.test:8883", s.namespace+"/mqtt")
}
