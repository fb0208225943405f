package failures

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"headgate/gateway/failure"
	"headgate/test/kit/backend"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// failureCase describes one way to make a request fail, and the reason and HTTP status that the gateway must record for it. Each case gets
// its own Ingress, Service and hostname.
type failureCase struct {
	reason failure.Reason // empty for a request that must count as a success
	status int
	// name defaults to the reason. Set it if several cases have the same reason.
	name string

	annotations []string // "key=value" annotations of the Ingress; a key without a slash gets the ingress-nginx prefix
	service     product.Service
	handler     http.HandlerFunc // the backend's handler; nil echoes the request
	ignoresBody bool             // the handler runs before the backend has read the request's body
	endpoints   []string         // if not nil, the Service gets these addresses and no backend starts
	policy      string
	plugin      string
	edit        [2]string // {old, new} text to replace in the Ingress manifest
	send        sender    // a function that sends the case's requests; nil sends one GET for /app
	// unrouted is true if the request fails before the gateway has chosen a route. The reports then name no Ingress.
	unrouted bool
}

func (c failureCase) id() string   { return cmp.Or(c.name, string(c.reason)) }
func (c failureCase) host() string { return c.id() + ".test" }

func annotate(annotations ...string) []string { return annotations }

const (
	truncatedResponse        = "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhello"
	truncatedChunkedResponse = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n"
	completeChunkedResponse  = truncatedChunkedResponse + "0\r\n\r\n"
	closeDelimitedResponse   = "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nhello"
	buffered                 = "proxy-buffering=on"
	unbuffered               = "proxy-buffering=off"
	shortReadTimeout         = "proxy-read-timeout=2"
)

// Nothing listens on these addresses in the test's network namespace.
var refusingEndpoints = []string{"127.0.0.1:81", "127.0.0.2:81", "127.0.0.3:81"}

// gatewayCases lists requests that the gateway itself rejects.
func gatewayCases() []failureCase {
	withTLS := func(name string) [2]string {
		return [2]string{"  rules:", "  tls: [{hosts: [" + name + ".test], secretName: tls}]\n  rules:"}
	}
	// overTLS returns a sender that uses HTTPS, with the given server name (SNI) and without a client certificate.
	overTLS := func(serverName string) sender {
		return func(t *testing.T, g *testGateway, host string) {
			settings := &tls.Config{ServerName: serverName, InsecureSkipVerify: true}
			g.HTTPClient().Do(t.Context(), httpclient.Request{URL: "https://" + host + "/app", TLS: settings})
		}
	}
	return []failureCase{
		// Without its class, the Ingress is not served.
		{reason: "unknown-host", status: 404, edit: [2]string{"  ingressClassName: edge\n", ""}, unrouted: true},
		{reason: "no-route", status: 404, send: sendGETs("/other", 1), unrouted: true},
		// The Service has no port 99, so the route fails closed.
		{reason: "route-closed", status: 503, edit: [2]string{"number: 80", "number: 99"}},
		{
			reason: "regex-failed", status: 503, annotations: annotate("use-regex=true"), unrouted: true,
			edit: [2]string{"/app, pathType: Prefix", `"/(a|aa)+$", pathType: ImplementationSpecific`},
			send: sendGETs("/"+strings.Repeat("a", 60)+"b", 1), // makes the regular expression backtrack excessively
		},
		// The snippet also rewrites the rewritten path, without end.
		{reason: "loop-detected", status: 500, annotations: annotate("configuration-snippet=rewrite ^ /app/again last;")},
		{reason: "fixed-response", status: 410, policy: "respond: {status: 410, body: gone}"},
		{reason: "maintenance", status: 503, policy: "maintenance: {}"},
		{reason: "bad-request", status: 400, send: sendRaw("POST", "Content-Length: many\r\n\r\n"), unrouted: true},
		// A backend could read this path as /app/admin, which installSharedObjects protects with an IP allow-list.
		{reason: "ambiguous-url", status: 400, send: sendGETs("/app/admin;x", 1)},
		{reason: "request-header-too-large", status: 400, send: sendGETs("/app", 1, "Cookie: "+strings.Repeat("a", 70_000)), unrouted: true},
		{reason: "body-too-large", status: 413, send: sendRaw("POST", "Content-Length: 99000000\r\nConnection: close\r\n\r\n")},
		{
			name: "large-chunk", reason: "body-too-large", status: 413, annotations: annotate("proxy-body-size=1k"),
			send: sendRaw("POST", "Transfer-Encoding: chunked\r\nConnection: close\r\n\r\n800\r\n"+strings.Repeat("a", 0x800)+"\r\n0\r\n\r\n"),
		},
		// The client announces 10 bytes, but sends only four.
		{reason: "client-timeout", status: 408, send: sendRaw("POST", "Content-Length: 10\r\n\r\nhalf")},
		// runFailureCases configures the gateway to block this user agent.
		{reason: "blocked", status: 403, send: sendGETs("/app", 1, "User-Agent: unwanted"), unrouted: true},
		{reason: "ip-denied", status: 403, annotations: annotate("whitelist-source-range=192.0.2.0/24")},
		// The Services auth-401 and auth-403 always respond with that status, and auth-dead refuses connections.
		{reason: "unauthenticated", status: 401, annotations: annotate("auth-url=http://auth-401.default.svc.cluster.local/")},
		{reason: "forbidden", status: 403, annotations: annotate("auth-url=http://auth-403.default.svc.cluster.local/")},
		{reason: "auth-unavailable", status: 500, annotations: annotate("auth-url=http://auth-dead.default.svc.cluster.local/")},
		{
			reason: "client-certificate", status: 400, annotations: annotate("auth-tls-secret=default/ca"),
			edit: withTLS("client-certificate"), send: overTLS("client-certificate.test"),
		},
		{
			// The TLS handshake is for another host, which asks for no client certificate.
			reason: "misdirected", status: 421, annotations: annotate("auth-tls-secret=default/ca"),
			edit: withTLS("misdirected"), send: overTLS("no-route.test"), unrouted: true,
		},
		{
			reason: "firewall-denied", status: 403, send: sendGETs("/app/.git/config", 1),
			annotations: annotate("enable-modsecurity=true", "enable-owasp-core-rules=true", "modsecurity-snippet=SecRuleEngine On"),
		},
		{name: "firewall-json", reason: "firewall-denied", status: 400, annotations: blockingFirewall(), send: sendJSON(140 << 10)},
		// nginx refuses these bodies before ModSecurity has seen them.
		{
			name: "firewall-chunk", reason: "bad-request", status: 400, annotations: blockingFirewall(),
			send: sendRaw("POST", "Transfer-Encoding: chunked\r\n\r\nnonsense\r\n"),
		},
		{
			name: "firewall-limit", reason: "body-too-large", status: 413, annotations: blockingFirewall(),
			send: sendRaw("POST", "Content-Length: 99000000\r\nConnection: close\r\n\r\n"),
		},
		{reason: "plugin-denied", status: 402, plugin: "return { access = function(r) r:respond(402) end }"},
		{reason: "plugin-failed", status: 500, plugin: `return { access = function() error("broken") end }`},
		// The plugin fails in the response body, after the status 200 has been sent.
		{name: "plugin-cuts", reason: "plugin-failed", status: 200, plugin: `return { body = function() error("broken") end }`},
		{reason: "rate-limited", status: 503, annotations: annotate("limit-rpm=1"), send: sendGETs("/app", 15)},
		{
			reason: "connection-limited", status: 503, annotations: annotate("limit-connections=1", unbuffered), handler: stallInBody,
			send: sendTwoConcurrently,
		},
		{
			reason: "no-body-space", status: 507, annotations: annotate("proxy-body-size=100m", "proxy-request-buffering=on"),
			send: func(t *testing.T, g *testGateway, host string) {
				for range 3 { // together, the announced bodies exceed the gateway's bodySpace of 16 MiB
					sendRaw("POST", "Content-Length: 9000000\r\nConnection: close\r\n\r\n")(t, g, host)
				}
			},
		},
	}
}

// backendCases lists failures during the exchange with a backend, followed by similar requests that must count as successes.
func backendCases() []failureCase {
	return []failureCase{
		{
			reason: "backend-busy", status: 503, service: product.Service{Annotations: `headgate.io/max-requests: "1"`},
			annotations: annotate(unbuffered), handler: stallInBody, send: sendTwoConcurrently,
		},
		{
			reason: "breaker-open", status: 503, policy: "breaker: {minRequests: 1, pause: 1h}", handler: respondWith(500),
			send: sendGETs("/app", 3),
		},
		{
			// The default backend accepts the WebSocket upgrade. Then neither side sends anything, until the read timeout ends the connection.
			reason: "tunnel-idle", status: 101, annotations: annotate(shortReadTimeout),
			send: sendRaw("GET", "Upgrade: websocket\r\nConnection: Upgrade\r\n\r\n"),
		},
		{reason: "no-endpoints", status: 503, endpoints: []string{}},
		{reason: "connection-refused", status: 502, endpoints: refusingEndpoints},
		{
			name: "refused-tls", reason: "connection-refused", status: 502, endpoints: refusingEndpoints,
			annotations: annotate("backend-protocol=HTTPS"),
		},
		{
			// The client gets the status of the Service that serves the error page, but the original reason must be recorded.
			name: "error-page", reason: "connection-refused", status: 403, endpoints: refusingEndpoints,
			annotations: annotate("custom-http-errors=502", "default-backend=auth-403"),
		},
		{reason: "endpoint-unreachable", status: 502, endpoints: []string{"192.0.2.1:80"}}, // the test's namespace has no route there
		// The gateway speaks TLS to a backend that expects plain HTTP.
		{reason: "endpoint-tls-failed", status: 502, annotations: annotate("backend-protocol=HTTPS")},
		{reason: "endpoint-closed", status: 502, handler: writeAndClose("")},
		{
			reason: "upload-refused", status: 502, annotations: annotate("proxy-request-buffering=off"), handler: writeAndClose(""),
			ignoresBody: true, send: sendRaw("POST", "Content-Length: 100000\r\nConnection: close\r\n\r\nthe beginning"),
		},
		{reason: "endpoint-timeout", status: 504, annotations: annotate(shortReadTimeout), handler: hang},
		{reason: "client-gave-up", status: 499, handler: hang, send: sendWithClientTimeout},
		{reason: "client-closed", status: 200, annotations: annotate(unbuffered), handler: stallInBody, send: disconnectDuringBody},
		{reason: "invalid-response", status: 502, handler: writeAndClose("HTTP/1.1 200 OK\r\nnot a header\r\n\r\n")},
		{reason: "response-header-too-large", status: 502, handler: writeAndClose("HTTP/1.1 200 OK\r\nA: " + strings.Repeat("a", 70_000))},
		{reason: "response-timeout", status: 200, annotations: annotate(shortReadTimeout, unbuffered), handler: stallInBody},
		{
			name: "timeout-buffered", reason: "response-timeout", status: 200, annotations: annotate(shortReadTimeout, buffered),
			handler: stallInBody,
		},
		{reason: "response-aborted", status: 200, annotations: annotate(unbuffered), handler: writeAndClose(truncatedResponse)},
		{
			name: "aborted-chunks", reason: "response-aborted", status: 200, annotations: annotate(unbuffered),
			handler: writeAndClose(truncatedChunkedResponse),
		},
		{
			name: "aborted-buffered", reason: "response-aborted", status: 200, annotations: annotate(buffered),
			handler: writeAndClose(truncatedChunkedResponse),
		},
		{
			name: "large-stream", reason: "body-too-large", status: 200, annotations: annotate("backend-protocol=GRPCS"),
			edit: [2]string{"service: {name: large-stream", "service: {name: h2-stream"}, send: streamAfterResponse(2 << 20),
		},
		{
			name: "small-limit", reason: "body-too-large", status: 200, annotations: annotate("backend-protocol=GRPCS", "proxy-body-size=10k"),
			edit: [2]string{"service: {name: small-limit", "service: {name: h2-stream"}, send: streamAfterResponse(20 << 10),
		},
		{
			name: "aborted-stream", reason: "response-aborted", status: 200, annotations: annotate("backend-protocol=GRPCS", "proxy-body-size=8m"),
			edit: [2]string{"service: {name: aborted-stream", "service: {name: h2-stream"}, send: streamAfterResponse(2 << 20),
		},
		{reason: "application-400", status: 400, handler: respondWith(400)},
		{reason: "application-4xx", status: 404, handler: respondWith(404)},
		{reason: "application-5xx", status: 502, handler: respondWith(502)},

		{name: "ok", status: 200},
		{name: "ok-head", status: 200, send: sendRaw("HEAD", "\r\n")},
		{name: "ok-empty", status: 204, handler: respondWith(204)},
		{name: "ok-buffered", status: 200, annotations: annotate(buffered)},
		{name: "ok-cached", status: 200, policy: "cache: {}"},
		{name: "ok-chunks", status: 200, annotations: annotate(unbuffered), handler: writeAndClose(completeChunkedResponse)},
		{name: "ok-chunks-buffered", status: 200, annotations: annotate(buffered), handler: writeAndClose(completeChunkedResponse)},
		{name: "ok-until-closed", status: 200, annotations: annotate(unbuffered), handler: writeAndClose(closeDelimitedResponse)},
		{name: "ok-until-closed-buffered", status: 200, annotations: annotate(buffered), handler: writeAndClose(closeDelimitedResponse)},
		{
			// The edit sends the route to the Service h2, which speaks HTTP/2 over TLS.
			name: "ok-grpc", status: 200, annotations: annotate("backend-protocol=GRPCS"),
			edit: [2]string{"service: {name: ok-grpc", "service: {name: h2"},
		},
	}
}

// testedElsewhere maps each reason that needs a special setup to the file that tests it.
var testedElsewhere = map[failure.Reason]string{
	"no-listener":           "gateway_test.go",
	"unknown-server-name":   "gateway_test.go",
	"no-tls-listener":       "gateway_test.go",
	"no-certificate":        "gateway_test.go",
	"internal-error":        "commands_test.go",
	"overloaded":            "../../system/overload/isolation_test.go",
	"no-source-port":        "../../integration/balancing/health_test.go",
	"ntlm-handshake-failed": "../intermediary/windows_login_test.go",
	"not-loaded":            "../../../lua/spec/route/request_spec.lua",
	"client-ca-unavailable": "../../../lua/spec/listener/handshakes_spec.lua",
}

func TestEveryFailureReasonIsTested(t *testing.T) {
	cases := slices.Concat(gatewayCases(), backendCases())
	generated := product.Read(t, "../../../lua/headgate/telemetry/reason_list.lua")
	listed := regexp.MustCompile(`\["([a-z0-9-]+)"\]`).FindAllStringSubmatch(generated, -1)
	if len(listed) <= len(failure.Reasons()) {
		t.Fatalf("found %d reasons, want those of requests and of handshakes", len(listed))
	}
	for _, match := range listed {
		reason := failure.Reason(match[1])
		if slices.ContainsFunc(cases, func(c failureCase) bool { return c.reason == reason }) {
			continue
		}
		file, quotedReason := testedElsewhere[reason], `"`+string(reason)+`"`
		if file == "" || !strings.Contains(product.Read(t, file), quotedReason) {
			t.Errorf("no test causes the reason %s", reason)
		}
	}
}

func (c failureCase) install(t *testing.T, g *testGateway) {
	if c.plugin != "" {
		product.Replace(t, g.Path("plugins/"+c.id()+".lua"), c.plugin)
		c.policy = "plugins: [{name: " + c.id() + "}]"
	}
	if c.policy != "" {
		c.annotations = append(c.annotations, "headgate.io/policies="+c.id())
		g.Write(c.id()+"-policy.yaml",
			fmt.Sprintf("{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {name: %s}, spec: {%s}}", c.id(), c.policy))
	}
	if c.ignoresBody {
		server := httptest.NewServer(c.handler)
		t.Cleanup(server.Close)
		c.endpoints = []string{server.Listener.Addr().String()}
	}
	if c.endpoints == nil {
		c.endpoints = []string{startBackend(t, c.handler)}
	}
	c.service.Name = c.id()
	oldText, newText := c.edit[0], c.edit[1]
	ingressYAML := strings.Replace(ingress(c.id(), c.annotations...), oldText, newText, 1)
	serviceYAML := c.service.At(c.endpoints...)
	g.Write(c.id()+".yaml", ingressYAML, serviceYAML)
}

func startHTTP2Backend(t *testing.T, handler http.Handler) string {
	server := httptest.NewUnstartedServer(handler)
	server.EnableHTTP2 = true
	server.StartTLS()
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

// abortAfterReading returns a handler that begins its response before it reads the request's body, as a bidirectional stream does.
func abortAfterReading(size int64) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, "the beginning")
		_ = http.NewResponseController(w).Flush()
		_, _ = io.CopyN(io.Discard, r.Body, size)
		panic(http.ErrAbortHandler)
	}
}

// streamAfterResponse sends size bytes of a body over HTTP/2 once the response has begun, and never ends that body.
func streamAfterResponse(size int) sender {
	return func(t *testing.T, g *testGateway, host string) {
		body, stream := io.Pipe()
		defer func() { _ = stream.Close() }()
		client := g.HTTPClient()
		client.Protocol = httpclient.HTTP2
		response := client.Open(t, httpclient.Request{
			Method: "POST", URL: "https://" + host + "/app", BodyReader: body, TLS: &tls.Config{InsecureSkipVerify: true},
		})
		_, _ = stream.Write(make([]byte, size))
		_, _ = io.Copy(io.Discard, response.Body)
	}
}

func installSharedObjects(t *testing.T, g *testGateway) {
	ca := testcert.Issue(nil, "ca")
	// The case ambiguous-url needs a second Ingress on its host, which protects /app/admin with an IP allow-list.
	const adminIngress = `apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: admin, annotations: {nginx.ingress.kubernetes.io/whitelist-source-range: "192.0.2.0/24"}}
spec:
  ingressClassName: edge
  rules:
  - host: ambiguous-url.test
    http: {paths: [{path: /app/admin, pathType: Prefix, backend: {service: {name: ambiguous-url, port: {number: 80}}}}]}
`
	g.Write("shared.yaml",
		product.Service{Name: "auth-401"}.At(startBackend(t, respondWith(401))),
		product.Service{Name: "auth-403"}.At(startBackend(t, respondWith(403))),
		product.Service{Name: "auth-dead"}.At(refusingEndpoints[0]),
		product.Service{Name: "h2"}.At(startHTTP2Backend(t, &backend.Backend{})),
		product.Service{Name: "h2-stream"}.At(startHTTP2Backend(t, abortAfterReading(2<<20))),
		product.TLSSecret("tls", testcert.Issue(ca, "site", "client-certificate.test", "misdirected.test")),
		fmt.Sprintf("{apiVersion: v1, kind: Secret, metadata: {name: ca}, stringData: {ca.crt: %q}}", testcert.CertificatePEM(ca)),
		adminIngress)
}

func TestReasonsOfTheGateway(t *testing.T) { runFailureCases(t, gatewayCases()) }
func TestReasonsOfTheBackend(t *testing.T) { runFailureCases(t, backendCases()) }

// runFailureCases sends the requests of all cases to one gateway in parallel, and then checks the reason recorded for each case.
func runFailureCases(t *testing.T, cases []failureCase) {
	t.Parallel()
	collector := (&backend.Backend{Handler: respondWith(200)}).Start(t) // receives the gateway's traces
	g := newTestGateway(t, `
proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 2, bodySpace: 16MiB}
clientBodyTimeout: 2s
block: {userAgents: [unwanted]}
tracing: {endpoint: "http://`+collector.Address+`", share: 100%}`)
	installSharedObjects(t, g)
	for _, c := range cases {
		c.install(t, g)
	}
	g.Start()
	g.Settle(t)

	var clients sync.WaitGroup
	for _, c := range cases {
		if c.send == nil {
			c.send = sendGETs("/app", 1)
		}
		clients.Go(func() { c.send(t, g, c.host()) })
	}
	clients.Wait()

	for _, c := range cases {
		t.Run(c.id(), func(t *testing.T) {
			if strings.HasPrefix(c.id(), "firewall-") {
				needModSecurity(t)
			}
			g.awaitAccessLog(t, logLine{Host: c.host(), Reason: string(c.reason), Status: c.status})
			if c.reason != "" {
				c.checkReports(t, g, collector)
			}
		})
	}
	if strings.Contains(g.Log.String(), secretQuery) { // sendGETs appends this query to every request
		t.Error("the daemon has logged a query string")
	}
}

// This body needs more space than the gateway of the other cases has.
func TestABodyOverTheLimitOfTheFirewall(t *testing.T) {
	needModSecurity(t)
	t.Parallel()
	g := newTestGateway(t, "")
	c := failureCase{reason: "firewall-denied", status: 403, annotations: blockingFirewall()}
	c.install(t, g)
	g.Start()
	g.Settle(t)
	sendJSON(13<<20)(t, g, c.host())
	g.awaitAccessLog(t, logLine{Host: c.host(), Reason: string(c.reason), Status: c.status})
}

func blockingFirewall() []string {
	return annotate("enable-modsecurity=true", "modsecurity-snippet=SecRuleEngine On", "proxy-body-size=20m")
}

func sendJSON(size int) sender {
	return func(t *testing.T, g *testGateway, host string) {
		g.HTTPClient().Do(t.Context(), httpclient.Request{
			Method: "POST", URL: "http://" + host + "/app", Header: []string{"Content-Type: application/json"},
			Body: `{"a": "` + strings.Repeat("a", size) + `"}`,
		})
	}
}

func needModSecurity(t *testing.T) {
	if len(product.ProxyVariables()) > 0 {
		t.Skip("the ModSecurity module does not fit the proxy that HEADGATE_TEST_PROXY names")
	}
	needs.OrSkip(t, needs.File("/usr/lib/nginx/modules/ngx_http_modsecurity_module.so", "make deps"))
}

// checkReports checks that the reason appears in the traces, the metrics, the daemon's log and the status.
func (c failureCase) checkReports(t *testing.T, g *testGateway, collector *backend.Backend) {
	route := "" // the Ingress as namespace/name; it stays empty for an unrouted request, and then matches any line
	if !c.unrouted {
		route = "default/" + c.id()
		awaitLineContaining(t, func() string { return exportedSpans(t, collector) }, "headgate.failure.reason "+string(c.reason))
	}
	awaitLineContaining(t, g.metrics(t), "headgate_proxy_failures_total{", route, `reason="`+string(c.reason)+`"`)
	awaitLineContaining(t, g.Log.String, "request failed", "reason="+string(c.reason), "host="+c.host(), route, "requestId=")
	isThisFailure := func(f failure.Summary) bool { return f.Reason == c.reason && (c.unrouted || f.Object == route) }
	if listed := g.Status(t).FailedRequests; !slices.ContainsFunc(listed, isThisFailure) {
		t.Errorf("the status lacks the failure: %+v", listed)
	}
}

// reasonAttribute matches the key of a span's reason attribute, and the four bytes of protobuf tags and lengths between that key and its
// value.
var reasonAttribute = regexp.MustCompile(`(?s)(headgate\.failure\.reason).{4}`)

// exportedSpans returns the protobuf messages that the collector has received, with a space between the reason's key and value.
func exportedSpans(t *testing.T, collector *backend.Backend) string {
	var all []byte
	for _, request := range collector.Requests() {
		body := request.Body
		if compressed, err := gzip.NewReader(bytes.NewReader(body)); err == nil {
			body, err = io.ReadAll(compressed)
			product.Must(t, err)
		}
		all = append(all, body...)
	}
	return reasonAttribute.ReplaceAllString(string(all), "$1 ")
}
