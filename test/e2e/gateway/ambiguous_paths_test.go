package gateway_test

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"headgate/ops/explain"
	"headgate/sync/nginx/nginxproc"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// These are annotations for the Ingresses. The test's client is not in 192.0.2.0/24, so that allow-list denies it.
const (
	withPassword   = "nginx.ingress.kubernetes.io/auth-type: basic, nginx.ingress.kubernetes.io/auth-secret: staff"
	withRegex      = `nginx.ingress.kubernetes.io/use-regex: "true"`
	denyTestClient = "nginx.ingress.kubernetes.io/allowlist-source-range: 192.0.2.0/24"
)

// pathFixture tests ambiguous paths, which it sends byte for byte to its own daemon.
//
// Backends normalize paths in different ways. For example, the gateway routes /admin;a to the rule for "/", but a backend may strip
// ";a" and serve /admin. The gateway must respond with 400 if any such interpretation would bypass access control.
type pathFixture struct {
	*site
	// basePort serves the Ingresses over HTTP, and basePort+1 serves them over HTTPS. basePort+2 belongs to the Gateway object, and serves
	// its routes.
	basePort  int
	manifests []string // the objects that were added so far; applyAndExpect applies them
}

// newPathFixture starts a daemon with the given settings of headgate.yaml, a Gateway, and three backends. The backends "web" and "next"
// return the request target that they have received in the response header Target. "auth" is an authentication service.
func newPathFixture(t *testing.T, port int, settings string) *pathFixture {
	t.Helper()
	f := &pathFixture{site: newSite(t), basePort: port}
	f.startOwnDaemon(fmt.Sprintf("listeners: {http: [\"0.0.0.0:%d\"], https: [\"0.0.0.0:%d\"]}\n%s", port, port+1, settings))
	f.address = hostAddress // the host's own address, which serves both the Ingresses and a Gateway without spec.addresses
	f.apply("gateway",
		fmt.Sprintf(`{kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: headgate, listeners: [{name: http, port: %d, `+
			`protocol: HTTP}]}}`, port+2))
	echoRequestURI := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { w.Header().Set("Target", r.RequestURI) })
	f.startBackend("web", echoRequestURI)
	f.startBackend("next", echoRequestURI)
	f.startBackend("auth", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") == "" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	f.manifests = []string{`{apiVersion: v1, kind: Secret, metadata: {name: staff}, stringData: {auth: "ann:{PLAIN}pw"}}`}
	return f
}

// addIngress adds an Ingress with one path. A leading "=" selects the path type Exact. The Ingress is named after its position in
// f.manifests, such as i002. Its backend is "web", except that a canary Ingress gets "next".
func (f *pathFixture) addIngress(host, path string, annotations ...string) {
	pathType := "ImplementationSpecific"
	if exact, found := strings.CutPrefix(path, "="); found {
		path, pathType = exact, "Exact"
	}
	service := "web"
	if strings.Contains(strings.Join(annotations, ""), "canary") {
		service = "next"
	}
	f.manifests = append(f.manifests,
		fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: i%03d, annotations: {%s}},
	    spec: {ingressClassName: headgate,
		rules: [{host: %q, http: {paths: [{path: %q, pathType: %s, backend: {service: {name: %s, port: {number: 80}}}}]}}]}}`,
			len(f.manifests), strings.Join(annotations, ", "), host, path, pathType, service))
}

// addHTTPRoute adds an HTTPRoute. Its host must end in ".gw", so that portOf sends its requests to the Gateway.
// A rule is either YAML, or the shorthand "matches -> Service". For example, "-> web" sends all requests to the Service web.
func (f *pathFixture) addHTTPRoute(host string, rules ...string) {
	f.manifests = append(f.manifests, routeManifest("HTTPRoute", fmt.Sprintf("r%03d", len(f.manifests)), strconv.Quote(host), rules...))
}

func ruleWithAuth(match string) string {
	return `{matches: [` + match + `], filters: [` + externalAuthFilter("auth", "protocol: HTTP") + `], backendRefs: [{name: web, port: 80}]}`
}

// rawTargetTransport sends a request target unchanged, without the escaping that net/url would apply.
type rawTargetTransport struct {
	http.RoundTripper
	target string
}

func (rtt rawTargetTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if strings.HasPrefix(rtt.target, "//") {
		r.URL.Path = rtt.target // in Opaque, a leading "//" would start a host
	} else {
		r.URL.Opaque = rtt.target
	}
	return rtt.RoundTripper.RoundTrip(r)
}

func (f *pathFixture) portOf(host string) int {
	if strings.Contains(host, ".gw") {
		return f.basePort + 2
	}
	return f.basePort
}

// getOverHTTP1 returns the status, followed by the request target that the backend received, if any.
func (f *pathFixture) getOverHTTP1(host, target string, header []string) string {
	f.awaitSync()
	conn, err := (&net.Dialer{}).DialContext(f.t.Context(), "tcp", net.JoinHostPort(f.address, strconv.Itoa(f.portOf(host))))
	if err != nil {
		return err.Error()
	}
	defer func() { _ = conn.Close() }()
	product.Must(f.t, conn.SetDeadline(time.Now().Add(product.WaitTimeout)))
	requestLines := append([]string{"GET " + target + " HTTP/1.1", "Host: " + host}, header...)
	_, err = io.WriteString(conn, strings.Join(requestLines, "\r\n")+"\r\n\r\n")
	product.Must(f.t, err)
	res, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return err.Error()
	}
	defer func() { _ = res.Body.Close() }()
	return strings.TrimSpace(strconv.Itoa(res.StatusCode) + " " + res.Header.Get("Target"))
}

// getOverHTTP2 is like getOverHTTP1. It uses TLS for Ingresses, and cleartext HTTP/2 for the Gateway, which has no HTTPS listener.
func (f *pathFixture) getOverHTTP2(host, target string, header []string) string {
	transport, url := f.transport(nil), fmt.Sprintf("https://%s:%d", host, f.basePort+1)
	defer transport.CloseIdleConnections()
	transport.Protocols = &http.Protocols{}
	transport.Protocols.SetHTTP2(true)
	if port := f.portOf(host); port != f.basePort { // a host of the Gateway
		transport.Protocols.SetUnencryptedHTTP2(true)
		url = fmt.Sprintf("http://%s:%d", host, port)
	}
	got := f.send(httpclient.Request{URL: url, Header: header, Via: rawTargetTransport{transport, target}})
	return strings.TrimSpace(got.String() + " " + got.Header.Get("Target"))
}

func (f *pathFixture) runExplain(host, target string) (e explain.Explanation) {
	out := f.Output("explain", fmt.Sprintf("http://%s:%d%s", host, f.portOf(host), target), "-o", "json")
	if err := json.NewDecoder(strings.NewReader(out)).Decode(&e); err != nil {
		f.t.Errorf("explain %s%s: %v\n%s", host, target, err, out)
	}
	return e
}

// applyAndExpect applies the added objects, and checks each line over HTTP/1.1 and HTTP/2. A line has this form:
//
//	host target[ signed] -> status[ target at the backend]
//
// The word "signed" adds a valid login. A bare "200" means that the backend must receive the target unchanged. For example, the line
// "login.test /admin -> 200 /login" requests /admin without a login, and the backend must receive /login.
//
// The targets use these escapes: %0a is a line feed, %23 is "#", %25 is "%", %2e is ".", %2f is "/", %3b is ";", %3f is "?", %5c is a
// backslash, and %61 is "a". So /%2561dmin becomes /admin if it is decoded twice.
func (f *pathFixture) applyAndExpect(lines ...string) {
	f.t.Helper()
	// A route with a regular expression is served a moment later than the others, because nginx must validate the expression first.
	// ready.test has such a route, so a response from it shows that the wait is over.
	f.addIngress("ready.test", "/", withRegex)
	f.apply("all", strings.Join(f.manifests, "\n---\n"))
	for i, line := range append([]string{"ready.test / -> 200"}, lines...) {
		request, want, _ := strings.Cut(line, " -> ")
		words := strings.Fields(request)
		host, target := words[0], words[1]
		var header []string
		if isSigned := len(words) > 2; isSigned {
			header = []string{"Authorization: Basic YW5uOnB3"} // ann:pw
		}
		if want == "200" {
			want += " " + target
		}
		got := f.getOverHTTP1(host, target, header)
		// Repeat the request for ready.test (i is 0) until it succeeds. Do the same for the caller's first line, which may wait for a regular
		// expression of its own.
		if mayNotBeServedYet := i <= 1; mayNotBeServedYet {
			f.eventually(func() error {
				got = f.getOverHTTP1(host, target, header)
				if got != want {
					return fmt.Errorf("%s: got %s", line, got)
				}
				return nil
			})
		}
		if got != want {
			f.t.Errorf("%s: got %s", line, got)
		}
		if strings.ContainsAny(host, `:@\?#%,`) || target[0] != '/' {
			continue // Go's HTTP/2 client cannot send such hosts or targets
		}
		got = f.getOverHTTP2(host, target, header)
		if got != want {
			f.t.Errorf("%s: got %s over HTTP/2", line, got)
		}
	}
}

// addCommonHosts adds the hosts that both tests use. Each host mixes protected and public paths.
func (f *pathFixture) addCommonHosts() {
	// a.test is public, except for /metrics (denied), /admin and /staff (password) and /Status (allow-list). /admin/help is public again.
	f.addIngress("a.test", "/", "headgate.io/deny-paths: /metrics")
	f.addIngress("a.test", "/admin", withPassword)
	f.addIngress("a.test", "/staff", withPassword, "nginx.ingress.kubernetes.io/auth-realm: Staff",
		"nginx.ingress.kubernetes.io/enable-cors: 'true'")
	f.addIngress("a.test", "/admin/help")
	f.addIngress("a.test", "=/Status", denyTestClient)
	// The Secret for /gone does not exist, so the path fails closed with 503.
	f.addIngress("a.test", "/gone", "nginx.ingress.kubernetes.io/auth-type: basic", "nginx.ingress.kubernetes.io/auth-secret: missing")
	// closed.test and closed.gw require a login, except for a few public paths.
	f.addIngress("closed.test", "/", withPassword)
	f.addIngress("closed.test", "/café")
	f.addIngress("closed.test", "=/healthz")
	f.addIngress("closed.test", "/.well-known/acme-challenge", withPassword)
	// snippet.test uses two nginx snippets. The first denies /private/, /key and the hostname alias.test, and limits the request rate of
	// /slow. The second denies every URI that begins with /flag.
	f.addIngress("snippet.test", "/", `nginx.ingress.kubernetes.io/server-snippet: 'location /private/ { deny all; }
	    location = /key { return 403; }
		location /slow { limit_req zone=z burst=100 nodelay; } if ($http_host = "alias.test") { return 403; }'`,
		`nginx.ingress.kubernetes.io/configuration-snippet: 'set $ban 0; `+
			`if ($request_uri ~ "^/flag") { set $ban 1; } if ($ban = 1) { return 403; }'`,
		"nginx.ingress.kubernetes.io/server-alias: alias.test")
	// a.gw is public, except for /admin/.*, /key, /projects/*/admin and /Staff. It rewrites the prefix /old to /a/b.
	f.addHTTPRoute("a.gw", "-> web", ruleWithAuth(`{path: {type: RegularExpression, value: /admin/.*}}`),
		ruleWithAuth(`{path: {type: Exact, value: /key}}`),
		ruleWithAuth(`{path: {type: RegularExpression, value: "/projects/[^/]+/admin"}}, {path: {value: /Staff}}`),
		ruleWithFilters("/old", `{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /a/b}}}`))
	f.addHTTPRoute("closed.gw", ruleWithAuth(""),
		`{path: {type: Exact, value: /healthz}}, {path: {type: RegularExpression, value: '/Items/\d+'}} -> web`)
}

// limitZone declares the rate limit zone "z", which the snippet of snippet.test uses.
const limitZone = "globalSnippets: {http: 'limit_req_zone $binary_remote_addr zone=z:1m rate=100r/s;'}"

func TestAmbiguousPathsCannotBypassAccessControl(t *testing.T) {
	f := newPathFixture(t, 8410, limitZone)
	f.addCommonHosts()
	// a.test also gets a canary for /admin, and the path /office, which accepts either an allowed client IP or a password.
	f.addIngress("a.test", "/admin", "nginx.ingress.kubernetes.io/canary: 'true'", "nginx.ingress.kubernetes.io/canary-weight: '100'")
	f.addIngress("a.test", "/office", denyTestClient, withPassword, "nginx.ingress.kubernetes.io/satisfy: any")
	// open.test is entirely public, and mq.test is entirely protected.
	f.addIngress("open.test", "/")
	f.addIngress("mq.test", "/", withPassword)
	const appRoot = "nginx.ingress.kubernetes.io/app-root: /start"
	f.addIngress("root.test", "/", withPassword, appRoot)
	f.addIngress("root.test", "/pub")
	f.addIngress("exact-root.test", "=/", withPassword, appRoot)
	f.addIngress("exact-root.test", "/pub")
	f.addIngress("open-root.test", "/", appRoot)
	f.addIngress("open-root.test", "/admin", withPassword)
	f.addIngress("regex.test", "/api/.*/admin", withRegex, withPassword)
	f.addIngress("regex.test", "/")
	f.addIngress("strict.test", "/", withPassword)
	f.addIngress("strict.test", "/ping$", withRegex)
	f.addIngress("rewrite.test", "/app/(.*)", withRegex, "nginx.ingress.kubernetes.io/rewrite-target: /$1")
	f.addIngress("rewrite.test", "/app/(admin)$", withRegex, withPassword, "nginx.ingress.kubernetes.io/rewrite-target: /$1")
	f.addIngress("rewrite.test", "/static(.*)", withRegex, "nginx.ingress.kubernetes.io/rewrite-target: /assets/$1")
	f.addIngress("rewrite.test", "/files", `headgate.io/rewrites: "^/files(.*) /assets/$1"`)
	f.addIngress("moved.test", "/to", `nginx.ingress.kubernetes.io/configuration-snippet: "rewrite ^/to(/.*) $1 last;"`)
	f.addIngress("login.test", "/",
		`nginx.ingress.kubernetes.io/configuration-snippet: 'if ($cookie_user = "") { rewrite ^/admin /login last; }'`)
	f.addIngress("same.test", "/", `nginx.ingress.kubernetes.io/configuration-snippet: "rewrite ^/go/(.*) /$1 last;"`)
	f.addIngress("same.test", "/admin", withPassword)
	f.addIngress("server.test", "/", `nginx.ingress.kubernetes.io/server-snippet: "rewrite ^/go/(.*) /$1;"`)
	f.addIngress("server.test", "/admin", withPassword)
	// This Ingress path is written with a percent-escape.
	f.addIngress("a.test", "/c%20d", withPassword)
	// These are the paths to which moved.test rewrites.
	f.addIngress("moved.test", "/")
	f.addIngress("moved.test", "/admin", withPassword)
	// This Ingress gets all other hosts. upstream-vhost replaces malformed Host headers, which the backend would reject.
	f.addIngress("", "/", "nginx.ingress.kubernetes.io/upstream-vhost: any.test")
	// Further Gateway API cases: a wildcard hostname, an entirely protected host, weighted backends, and gRPC. The gRPC method Drop has a
	// missing Service, so its path fails closed.
	f.addHTTPRoute("*.wild.gw", ruleWithAuth(`{path: {value: /admin}}`))
	f.addHTTPRoute("a.wild.gw", `{path: {type: RegularExpression, value: '/admin.+'}} -> web`)
	f.addHTTPRoute("mq.gw", ruleWithAuth(""), ruleWithAuth(`{path: {value: /queues/x}}`))
	f.addHTTPRoute("split.gw", `{backendRefs: [{name: web, port: 80}, {name: next, port: 80}]}`, ruleWithAuth(`{path: {value: /admin}}`))
	f.manifests = append(f.manifests,
		routeManifest("GRPCRoute", "grpc", "grpc.gw", "-> web", `{method: {service: a.B, method: Drop}} -> missing`))
	manyAmbiguousParts := strings.Repeat("%25252e%2F;a//%5C%23%3F./", 50)
	f.applyAndExpect(
		// A line feed changes what a regular expression matches: "." does not match it, and "$" also matches before it.
		"regex.test /api/7/admin -> 401", "regex.test /api/7%0a/admin -> 400", "regex.test /%61pi/7%0A/%61dmin -> 400",
		"regex.test /api/7%0a -> 200",
		"strict.test /ping -> 200", "strict.test /ping%0a -> 400", "strict.test /ping%0a signed -> 400",

		// The root of root.test and exact-root.test only redirects, but it is still a protected path. So a request that a backend could read as
		// "/" is rejected.
		"root.test / -> 302", "root.test /pub/..;/ -> 400", "root.test /;a signed -> 200",
		"exact-root.test / -> 302", "exact-root.test /pub/..;/ -> 400", "open-root.test /;a -> 200",

		// If the matched route denies the request, its status takes precedence over 400.
		"a.test /metrics -> 403", "a.test /x/../metrics -> 403", "a.test /admin/users/7 -> 401", "a.test //admin -> 401",
		"a.test /%61dmin -> 401", "a.test /x/../gone -> 503",
		// Dot segments, path parameters, backslashes and double encoding could each lead a backend to a protected path.
		"a.test /metrics/../x -> 400", "a.test /admin/users/7%2f..%2f..%2f..%2fx -> 400", "a.test /admin/%2e%2E/x -> 400",
		"a.test /admin/x/../help -> 400",
		"a.test /admin;a -> 400", "a.test /;a/admin -> 400", "a.test /x/..;/admin -> 400", "a.test /admin%3Ba -> 400", `a.test /admin\x -> 400`,
		"a.test /x%5C..%5Cadmin -> 400", "a.test /%2561dmin -> 400", "a.test /x/%252e%252e/admin -> 400", "a.test /admin%3Fx -> 400",
		"a.test /admin%23 -> 400",
		"a.test /x#/../admin -> 400", "a.test /admin%2500 -> 400", "a.test /admin%00 -> 400", "a.test /admin%0d -> 400",
		// A backend may take "//x" for a hostname, which leaves the path /admin.
		"a.test //x/admin -> 400",
		// /admin/help is public, but a backend that does not normalize the next two paths sees them below the protected /admin. The third is
		// allowed, because /admin%2Fhelp is either /admin/help or a single segment, and both are public.
		"a.test /admin//help -> 400", "a.test /admin/%68elp -> 400", "a.test /admin%2Fhelp -> 200",
		// These could be read as paths that have an allow-list, are closed or are denied. A password does not open any of those.
		"a.test /Status/. -> 400", "a.test /gone;a -> 400",
		"a.test /x/..;/metrics -> 400", "a.test /admin/..;/metrics signed -> 400", "a.test /office/..;/Status signed -> 400",
		// If the target is an absolute URL, its host takes precedence over the Host header.
		"a.test http://a.test/admin/../x -> 400", "open.test http://a.test/admin -> 401", "a.test http://open.test/admin -> 200 /admin",
		// ACME challenges are exempt from the login, but must not open a way to other paths.
		"closed.test /.well-known/acme-challenge/x -> 200", "closed.test /.well-known/acme-challenge/..;/..;/x -> 400",
		"closed.test /x/../healthz -> 400",
		// This path has so many ambiguous parts that it must be rejected on a host with protected paths.
		"a.test /"+manyAmbiguousParts+" -> 400",

		// An ambiguous path is allowed if no interpretation of it needs a check that the matched route lacks.
		"a.test /queues/%2F -> 200", "a.test /a;b/../c//%252e?/../admin -> 200", "a.test /admin/queues/%2F signed -> 200",
		"a.test /admin/../staff signed -> 200",
		"a.test /x/../admin signed -> 200", "closed.test /caf%C3%A9/a%20b -> 200", "mq.test /queues/%2F/..;/x signed -> 200",
		"open.test /"+manyAmbiguousParts+" -> 200", "open.test /admin/../x -> 200",

		// Restrictions in nginx snippets count as access control too.
		"snippet.test /private/../x -> 400", "snippet.test /private;a/x -> 400", "snippet.test /key;a -> 400", "snippet.test /%66lag -> 400",
		"snippet.test /slow/../x -> 400",
		"snippet.test /slow/a;b -> 200", "snippet.test /a;b/%2F -> 200",
		// The snippet's ban on alias.test must hold in spite of upper case, a trailing dot and a port.
		"ALIAS.test.:1 / -> 403",

		// The path is also checked after a rewrite. For example, /static../admin would become /assets/../admin.
		"rewrite.test /app/admin -> 401", "rewrite.test /app/admin%0ax -> 400",
		"rewrite.test /app/..;/admin -> 400", `rewrite.test /app/..\admin -> 400`,
		"rewrite.test /static../admin -> 400", "rewrite.test /files../admin -> 400", "rewrite.test /app/a%2Fb/wait... -> 200 /a%2Fb/wait...",
		"login.test /admin -> 200 /login", "login.test /;a/admin -> 400", "login.test /admin;a -> 200 /login",
		"moved.test /to/admin -> 401", "moved.test /to/admin;a -> 400", "moved.test /to/x;a -> 200 /x;a",
		"same.test /go/admin -> 401", "same.test /go/admin;x -> 400", "same.test /go/;a/admin -> 400", "same.test /go/%2561dmin -> 400",
		"same.test /go/admin%5cx -> 400", "same.test /go/admin%3fx -> 400", "same.test /go/x;a -> 200 /x;a",
		"server.test /go/admin -> 401", "server.test /go/admin;x -> 400", "server.test /go/x -> 200 /x",
		// The gateway decodes /c%20d to "/c d", which matches only the public "/". A backend that does not decode it sees the protected path.
		"a.test /c%20d -> 400", "a.test /c%20d/x -> 400", "a.test /c%20d;a -> 400", "a.test /c%20e -> 200",

		// The Host header can be ambiguous as well.
		"A.TEST.:80 /admin -> 401", "a.test.:8.0 /admin -> 400", "x@a.test /admin -> 400", "a.test,x /admin -> 400", "%61.test /admin -> 400",
		`a.test\admin /x -> 400`,

		// The same rules apply to Gateway API routes.
		"a.gw /admin/users/7 -> 401", "a.gw /admin/users/7%0a -> 400",
		"a.gw /projects/app/admin -> 401", "a.gw /projects/team%2Fapp/admin -> 400",
		"a.gw /key;a -> 400", "a.gw /key%0a -> 400", "a.gw /x/..;/key -> 400", `a.gw /admin\x -> 400`, "a.gw /x%2F..%2Fkey%3Ba -> 400",
		// A Gateway API route sends the normalized path, so no backend sees the "/admin" here.
		"a.gw /admin/../x -> 200 /x",
		"a.gw /old/x/..;/y -> 400", "a.gw /old/%2F;a -> 200 /a/b/;a", "a.gw /queues/%2F -> 200", "mq.gw /queues/%2F/x signed -> 200",
		"a.wild.gw /admin;a -> 400", "split.gw /admin;a -> 400", "split.gw /a;b -> 200", "grpc.gw /a.B/Drop;a -> 400",
	)
	proxy, err := nginxproc.Detect(t.Context(), nginxproc.Search{Binary: product.Proxy()})
	product.Must(t, err)
	// Older nginx passes a Host header with "@" on, and the gateway must allow it if it bypasses nothing. Newer nginx refuses it itself.
	if proxy.Version < "1.29" {
		f.applyAndExpect("x@a.test /x -> 200", "x@open.test /admin -> 200")
	}
	// `headgate explain` must say why a request is rejected. i002 is the Ingress for a.test/admin.
	for request, why := range map[string]string{
		"a.test /admin/../x": `"/admin/../x" of host "a.test", which has access control that this request does not pass (Ingress ` +
			f.namespace + "/i002)",
		"a.test /gone;a": "which fails closed", "snippet.test /key;a": `"/key"`, "a.gw /projects/a%2Fb/admin": "HTTPRoute",
		"rewrite.test /static../admin": "rewritten path",
	} {
		host, target, _ := strings.Cut(request, " ")
		e := f.runExplain(host, target)
		rejectedAsAmbiguous := e.Status == http.StatusBadRequest && e.Reason == explain.Ambiguous
		if !rejectedAsAmbiguous || !strings.Contains(e.Why, why) {
			t.Errorf("explain %s: %d %s: %s, want %s", request, e.Status, e.Reason, e.Why, why)
		}
	}
	if e := f.runExplain("a.test", "/queues/%2F"); e.Sent == nil || e.Sent.URI != "/queues/%2F" {
		t.Errorf("explain: %+v", e)
	}
}

// Without guardLoosePaths, the gateway assumes that a backend may ignore letter case and a final slash, but spares ordinary sites.
func TestDefaultGuardOfLoosePaths(t *testing.T) {
	f := newPathFixture(t, 8430, limitZone)
	f.addCommonHosts()
	snippet := func(text string) string { return "nginx.ingress.kubernetes.io/configuration-snippet: '" + text + "'" }
	const banBots = `if ($http_user_agent ~ bot) { return 403; } `
	f.addIngress("slashes.test", "/", snippet(banBots+`if ($uri ~ "^(.+)/$") { return 302 $1; }`))
	f.addIngress("slashes.test", "/admin", withPassword)
	f.addIngress("regex.test", "/")
	f.addIngress("regex.test", "/users/.*", withRegex, withPassword)
	f.addIngress("limits.test", "/")
	f.addIngress("limits.test", "/account", "nginx.ingress.kubernetes.io/limit-rps: '100'")
	f.addIngress("limits.test", "/search", snippet(banBots+"limit_req zone=z burst=100 nodelay;"))
	f.addIngress("limits.test", "=/docs", snippet(banBots+"return 301 /docs/;"))
	f.addIngress("limits.test", "/office", snippet("allow 10.99.0.0/24; deny all;"))
	f.addIngress("limits.test", "/members", snippet(banBots+`if ($cookie_user = "") { return 302 /login; }`))
	f.addIngress("canary.test", "/")
	f.addIngress("canary.test", "/", "nginx.ingress.kubernetes.io/canary: 'true'", "nginx.ingress.kubernetes.io/canary-weight: '100'")
	f.addIngress("canary.test", "/admin", withPassword, "example.com/uses-the-service-of-the-canary: 'true'")
	f.addHTTPRoute("two.gw", "-> next", ruleWithAuth(`{path: {value: /admin}}`))
	f.addHTTPRoute("split.gw", `{backendRefs: [{name: next, port: 80, weight: 999}, {name: web, port: 80, weight: 1}]}`,
		ruleWithAuth(`{path: {value: /admin}}`))
	f.addHTTPRoute("*.wild.gw", ruleWithAuth(`{path: {value: /Admin}}`), "-> web")
	f.addHTTPRoute("a.wild.gw", `{path: {value: /shop}} -> web`)
	f.addHTTPRoute("capitals.gw", "-> web", ruleWithAuth(`{path: {type: RegularExpression, value: '/Reports/\d+'}}`))
	long := strings.Repeat("Ab", 100)
	lines := []string{
		"a.test /ADMIN -> 400", "a.test /Admin;a/x -> 400", "a.test /Admin/" + long + " -> 400", "a.test /GONE -> 400",
		"a.test /status -> 400", "a.test /Status/ -> 400", "a.test /admin -> 401", "a.test /admin/ signed -> 200",
		"a.test /ADMIN/Help -> 200", "a.test /Other/ -> 200", "a.test / -> 200", "a.test /" + long + "/ -> 200",
		"closed.test /healthz -> 200", "closed.gw /Items/7 -> 200", "closed.gw /HEALTHZ/ signed -> 200",
		"a.gw /ADMIN/x -> 400", "a.gw /key/ -> 400", "a.gw /staff/x -> 400", "a.gw /projects/a/Admin/ -> 400", "a.gw /Other/ -> 200",
		"a.wild.gw /admin -> 400", "a.wild.gw /Shop -> 200", "capitals.gw /reports/7 -> 400", "capitals.gw /reports -> 200",
		"limits.test /OFFICE -> 400", "limits.test /Members -> 400", "slashes.test /ADMIN -> 400",
		// Another Service has other pages.
		"two.gw /ADMIN -> 200",
		// The backends of one rule have the same pages, so it does not matter which of them is drawn.
		"split.gw /ADMIN -> 400", "split.gw /Other/ -> 200", "canary.test /ADMIN -> 400", "canary.test /Other/ -> 200",
		// No slash is added.
		"regex.test /users -> 200", "regex.test /USERS/7 -> 401", "a.gw /admin -> 200",
		// The conditions of the route's own snippet, limits and permanent redirects do not count.
		"slashes.test / -> 200", "slashes.test /Cart -> 200", "slashes.test /cart/ -> 302", "snippet.test /FLAG -> 200",
		"limits.test /Account/Login -> 200", "limits.test /Search -> 200", "limits.test /docs -> 301", "limits.test /docs/ -> 200",
	}
	f.applyAndExpect(lines...)
	f.expectExplainToAgree(lines...)
}

func (f *pathFixture) expectExplainToAgree(lines ...string) {
	f.t.Helper()
	for _, line := range lines {
		words := strings.Fields(line)
		if e := f.runExplain(words[0], words[1]); words[2] != "signed" && (e.Reason == explain.Ambiguous) != strings.HasSuffix(line, "400") {
			f.t.Errorf("%s: explain says %d %s", line, e.Status, e.Why)
		}
	}
}

// With guardLoosePaths, the gateway also assumes that a backend may ignore letter case and a trailing slash.
func TestGuardLoosePaths(t *testing.T) {
	f := newPathFixture(t, 8420, limitZone+"\nguardLoosePaths: true")
	f.addCommonHosts()
	// listed.test denies every path except /Api. equal.test denies only /key and /door.
	f.addIngress("listed.test", "/", `nginx.ingress.kubernetes.io/configuration-snippet: 'if ($uri !~ "^/Api/?$") { return 403; }'`)
	f.addIngress("equal.test", "/",
		`nginx.ingress.kubernetes.io/configuration-snippet: 'if ($uri = /key) { return 403; } if ($uri ~ ^/door$) { return 403; }'`)
	f.applyAndExpect(
		// A public path on an otherwise protected host stays public.
		"closed.gw /Items/7 -> 200", "closed.gw /healthz -> 200", "closed.gw /HEALTHZ/ signed -> 200", "closed.test /healthz -> 200",
		"closed.test /caf%C3%A9 -> 200",
		// Another spelling of a protected path gets 400, because a backend might take it for that path.
		"a.test /ADMIN -> 400", "a.test /Admin;a/x -> 400", "a.test /status -> 400", "a.test /Status/ -> 400", "a.test /STATUS/ -> 400",
		"a.test /GONE -> 400",
		// The protected path itself, and all paths that are public in every spelling, behave as usual.
		"a.test /admin -> 401", "a.test /admin/ signed -> 200", "a.test /admin/help -> 200", "a.test /ADMIN/Help -> 200",
		"a.test /Other/ -> 200", "a.test / -> 200",
		// The same applies to snippets and to Gateway API routes.
		"snippet.test /PRIVATE/x -> 400", "snippet.test /private -> 400", "snippet.test /Key/ -> 400", "snippet.test /FLAG -> 400",
		"snippet.test /Other -> 200",
		"equal.test /KEY/ -> 400", "equal.test /Door/ -> 400", "equal.test /keys -> 200", "listed.test /Api -> 200",
		"a.gw /ADMIN/x -> 400", "a.gw /admin -> 400", "a.gw /KEY/ -> 400", "a.gw /staff/x -> 400", "a.gw /projects/a/Admin/ -> 400",
		"a.gw /Other/ -> 200",
	)
	if e := f.runExplain("a.test", "/ADMIN"); e.Reason != explain.Ambiguous {
		t.Errorf("explain: %+v", e)
	}
}
