package gateway_test

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"headgate/test/kit/backend"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

func mirrorTo(name string, fields ...string) string {
	return fmt.Sprintf(`{type: RequestMirror, requestMirror: {backendRef: {name: %s, port: 80}, %s}}`, name, strings.Join(fields, ", "))
}

// startTLSBackend starts an HTTPS backend with a certificate for certHost, and applies its Service and a BackendTLSPolicy. The policy
// expects <name>.test, so any other certHost fails verification.
func (s *site) startTLSBackend(name, certHost string, handler http.Handler) {
	s.t.Helper()
	ca := testcert.Issue(nil, "authority")
	server := httptest.NewUnstartedServer(handler)
	server.TLS = &tls.Config{Certificates: []tls.Certificate{*testcert.Issue(ca, certHost, certHost)}}
	server.EnableHTTP2 = true
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	server.StartTLS()
	s.t.Cleanup(server.Close)
	s.applyCABundle(name, ca)
	s.apply("policy-"+name, fmt.Sprintf(`{kind: BackendTLSPolicy, metadata: {name: %[1]s},
	    spec: {targetRefs: [{group: "", kind: Service, name: %[1]s}],
		validation: {hostname: %[1]s.test, caCertificateRefs: [{group: "", kind: ConfigMap, name: %[1]s}]}}}`, name))
	s.applyService(name, server.Listener.Addr())
}

type mirrorBackends map[string]*backend.Backend

func (b mirrorBackends) add(name string) *backend.Backend {
	b[name] = &backend.Backend{Name: name}
	return b[name]
}

// awaitMirroredRequest returns the copy of a request that the named mirror has received. It recognizes the copy by its body. It repeats the
// request until a copy arrives, because mirroring is best effort.
func (s *site) awaitMirroredRequest(mirrors mirrorBackends, name string, r httpclient.Request) (mirrored backend.Request) {
	s.t.Helper()
	s.eventually(func() error {
		if last := mirrors[name].Last(); last != nil && string(last.Body) == r.Body {
			mirrored = *last
			return nil
		}
		if got := s.send(r); string(got.Echo.Body) != r.Body {
			s.t.Fatalf("the main backend did not receive the body: %s", got)
		}
		return fmt.Errorf("mirror %s has no copy of %d bytes", name, len(r.Body))
	})
	return mirrored
}

func TestMirrorFilters(t *testing.T) {
	s, mirrors := newSite(t), mirrorBackends{}
	var halfCount, noneCount atomic.Int32
	s.applyGateway()
	s.startBackend("plain", mirrors.add("plain"))
	s.startBackend("h2c", mirrors.add("h2c"), "appProtocol: kubernetes.io/h2c")
	s.startTLSBackend("secured", "secured.test", mirrors.add("secured"))
	s.startTLSBackend("impostor", "other.test", mirrors.add("impostor")) // has the wrong certificate, so it must get no request
	s.startBackend("half", http.HandlerFunc(func(http.ResponseWriter, *http.Request) { halfCount.Add(1) }))
	s.startBackend("none", http.HandlerFunc(func(http.ResponseWriter, *http.Request) { noneCount.Add(1) }))
	s.startBackend("silent", http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-t.Context().Done() }))
	s.serveRules(ruleWithFilters("/share", mirrorTo("half", "fraction: {numerator: 1, denominator: 2}"), mirrorTo("none", "percent: 0")),
		ruleWithFilters("/silent", mirrorTo("silent"), mirrorTo("missing")),
		ruleWithFilters("/old", mirrorTo("impostor"), mirrorTo("plain"),
			`{type: URLRewrite, urlRewrite: {hostname: inner.test, path: {type: ReplacePrefixMatch, replacePrefixMatch: /new}}}`, mirrorTo("h2c"),
			mirrorTo("secured")))

	// Filters run in order: "plain" comes before the rewrite and gets the original URL, while the later mirrors get the rewritten URL.
	for _, body := range []string{"small", strings.Repeat("large", 40_000)} {
		for name, want := range map[string]string{
			"plain":   "PUT shop.test/old/a%2Fb?q HTTP/1.1",
			"h2c":     "PUT inner.test/new/a%2Fb?q HTTP/2.0",
			"secured": "PUT inner.test/new/a%2Fb?q HTTP/1.1",
		} {
			mirrored := s.awaitMirroredRequest(mirrors, name, httpclient.Request{
				Method: "PUT", URL: "http://shop.test/old/a%2Fb?q", Body: body, Header: []string{"A: b", "X-Headgate-Call: a"},
			})
			if got := mirrored.Method + " " + mirrored.Host + mirrored.URI + " " + mirrored.Proto; got != want {
				t.Errorf("mirror %s got %s, want %s", name, got, want)
			}
			// X-Headgate-Call is an internal header, which the gateway must remove.
			expectHeaders(t, mirrored.Header, "A: b", "X-Forwarded-Proto: http", "X-Headgate-Call:")
		}
	}
	// A mirror that hangs or does not exist must not block the request, or later requests on the same connection.
	keepAlive := s.transport(nil)
	defer keepAlive.CloseIdleConnections()
	s.expectResponse(httpclient.Request{URL: "http://shop.test/silent", Via: keepAlive}, "web")
	// Send requests until the mirror "half" has 100 copies. It should get 50% of the requests, but the choice is random, so the test tolerates
	// up to 80%.
	var sent int32
	s.eventually(func() error {
		for range 20 {
			s.expectResponse(httpclient.Request{URL: "http://shop.test/share", Via: keepAlive}, "web")
		}
		sent += 20
		if halfCount.Load() < 100 {
			return errors.New("too few copies")
		}
		return nil
	})
	impostorReached := mirrors["impostor"].Count() > 0
	maxCopies := sent * 4 / 5
	if impostorReached || noneCount.Load() > 0 || halfCount.Load() > maxCopies {
		t.Errorf("of %d requests, %d went to half and %d to none; the impostor got one: %t",
			sent, halfCount.Load(), noneCount.Load(), impostorReached)
	}
}

func TestMirrorOfGRPC(t *testing.T) {
	s, mirrors := newSite(t), mirrorBackends{}
	s.applyTLSSecret("tls", testcert.Issue(nil, "shop", "shop.test"))
	s.applyGateway("{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: tls}]}}")
	s.startBackend("copy", mirrors.add("copy"))
	s.startBackend("web", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/shop.Cart/Stream" { // Begin the response before reading the request's body.
			_, _ = w.Write([]byte(" "))
			_ = http.NewResponseController(w).Flush()
		}
		echoHandler("web")(w, r)
	}))
	s.apply("route",
		`{kind: GRPCRoute, metadata: {name: a}, spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}], filters: [`+
			mirrorTo("copy")+`]}]}}`)
	call := httpclient.Request{Method: "POST", URL: "https://shop.test/shop.Cart/Add", Header: []string{"Content-Type: application/grpc"}}
	s.awaitResponse(call, "web")
	transport := s.transport(nil)
	defer transport.CloseIdleConnections()
	call.Via = httpclient.WithoutLength(transport) // Like a real gRPC client, send no Content-Length.
	for _, size := range []int{1, 12_000} {
		call.Body = string(grpcFrame(make([]byte, size)))
		expectHeaders(t, s.awaitMirroredRequest(mirrors, "copy", call).Header, "Content-Type: application/grpc", "Te: trailers")
	}

	// A streaming client ends its body only after the response has begun, so mirroring must not wait for the whole body.
	body, bodyWriter := io.Pipe()
	res := s.httpClient().Open(t, httpclient.Request{
		Method: "POST", URL: "https://shop.test/shop.Cart/Stream", Header: call.Header, BodyReader: body, Via: transport,
	})
	product.Must(t, errors.Join(bodyWriter.Close(), res.Body.Close()))
	if res.StatusCode != http.StatusOK {
		t.Errorf("the stream got %d", res.StatusCode)
	}
}
