package acceptance

import (
	"bufio"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// TestBalancing covers how requests reach a backend: affinity, hashing, body limits, retries and TLS. The cases share one gateway, and each
// replaces the manifests of the previous case. A label such as S01 only identifies a case.
func TestBalancing(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	g.runCases(map[string]func(*testing.T, *gateway){
		"S01 a sticky cookie leads back to its pod":         testStickyCookie,
		"S02 attributes of a sticky cookie":                 testCookieAttributes,
		"S05 a sticky cookie is Secure over https":          testSecureCookie,
		"S07 a persistent session outlives new pods":        testPersistentSession,
		"S08 one value of a hash reaches one pod, or three": testUpstreamHashBy,
		"S11 service-upstream asks the Service itself":      testServiceUpstreamAnnotation,
		"E04 largest bodies":                                testBodySizeLimit,
		"W15 the Host that peers are asked for":             testUpstreamVhost,
		"bodies are kept in as much memory as asked for":    testBodyBufferSize,
		"E07 another pod answers for one that cannot":       testRetries,
		"S15 a backend over TLS is verified":                testBackendTLSVerification,
		"a Service chooses the algorithm":                   testServiceAlgorithms,
	})
}

// serviceWithPods returns the manifests of a Service with port 80, and of one EndpointSlice for each pod. A pod is a local echo server,
// which responds with its own name and a description of the request.
// extraMetadata is "" or further YAML fields with a leading comma, such as ", annotations: {…}".
func (g *gateway) serviceWithPods(name string, extraMetadata string, pods ...string) string {
	all := []string{
		fmt.Sprintf("apiVersion: v1\nkind: Service\nmetadata: {name: %s%s}\nspec: {clusterIP: 10.96.0.10, ports: [{name: web, port: 80}]}\n",
			name, extraMetadata),
	}
	for _, pod := range pods {
		all = append(all, endpointSlice(name+"-"+pod, name, g.expand(endpoint(pod, ""))))
	}
	return join(all...)
}

func cookieOf(t *testing.T, response httpclient.Response) *http.Cookie {
	t.Helper()
	cookies := response.Cookies()
	switch len(cookies) {
	case 0:
		return nil
	case 1:
		return cookies[0]
	}
	t.Fatalf("cookies %v, want one", cookies)
	return nil
}

func (g *gateway) getWithCookie(url string, c *http.Cookie) httpclient.Response {
	g.t.Helper()
	return g.mustRequest(httpclient.Request{URL: url, Header: []string{"Cookie: " + c.Name + "=" + c.Value}})
}

// startStickySession starts a session, and checks that ten more requests with its cookie reach the same pod and get no new cookie.
// It returns the cookie and the pod's name.
func (g *gateway) startStickySession(t *testing.T, url string) (*http.Cookie, string) {
	t.Helper()
	first := g.mustRequest(httpclient.Request{URL: url})
	c := cookieOf(t, first)
	if c == nil {
		t.Fatalf("no cookie in %v", first.Header)
	}
	for range 10 {
		again := g.getWithCookie(url, c)
		if again.Echo.Name != first.Echo.Name {
			t.Fatalf("the cookie of %s leads to %q", first.Echo.Name, again.Echo.Name)
		}
		if other := cookieOf(t, again); other != nil {
			t.Fatalf("the gateway replaced a valid cookie with %v", other)
		}
	}
	return c, first.Echo.Name
}

func testStickyCookie(t *testing.T, g *gateway) {
	g.apply(join(ingress("one", "h.test", "/shop", "Prefix", "svc", annotations("affinity", "cookie", "load-balance", "random")),
		g.serviceWithPods("svc", "", "pod1")))
	c, _ := g.startStickySession(t, "http://h.test/shop/cart")
	if c.Name != "INGRESSCOOKIE" || c.Path != "/shop" || c.Domain != "" {
		t.Errorf("want the default name, the path of the rule and no domain, got %v", c)
	}
	if !c.HttpOnly || c.Secure {
		t.Errorf("want HttpOnly without Secure, got %v", c)
	}
	if c.MaxAge != 0 || !c.Expires.IsZero() {
		t.Errorf("want a session cookie, got %v", c)
	}
	// With three pods, new clients are spread over all of them, and each client stays with its pod.
	g.apply(join(ingress("one", "h.test", "/shop", "Prefix", "svc", annotations("affinity", "cookie")),
		g.serviceWithPods("svc", "", "pod1", "pod2", "pod3")))
	seen := map[string]bool{}
	for range 80 {
		response := g.mustRequest(httpclient.Request{URL: "http://h.test/shop"})
		seen[response.Echo.Name] = true
		if again := g.getWithCookie("http://h.test/shop", cookieOf(t, response)); again.Echo.Name != response.Echo.Name {
			t.Fatalf("the cookie of %s leads to %q", response.Echo.Name, again.Echo.Name)
		}
	}
	if len(seen) != 3 {
		t.Errorf("80 new clients reached the pods %v, want all three", seen)
	}
}

func testCookieAttributes(t *testing.T, g *gateway) {
	g.apply(join(ingress("one", "h.foo.bar", "/foo", "Prefix", "svc", annotations(
		"affinity", "cookie", "session-cookie-name", "SERVERID", "session-cookie-expires", "172800", "session-cookie-max-age", "259200",
		"session-cookie-domain", "foo.bar", "session-cookie-path", "/foo/bar", "session-cookie-samesite", "Lax")),
		g.serviceWithPods("svc", "", "pod1", "pod2")))
	before := time.Now().Truncate(time.Second)
	c := cookieOf(t, g.mustRequest(httpclient.Request{URL: "http://h.foo.bar/foo/bar"}))
	if c == nil {
		t.Fatal("the response sets no cookie")
	}
	if c.Name != "SERVERID" || c.Domain != "foo.bar" || c.Path != "/foo/bar" {
		t.Errorf("want the configured name, domain and path, got %v", c)
	}
	if c.MaxAge != 259200 || c.SameSite != http.SameSiteLaxMode || !c.HttpOnly {
		t.Errorf("want the configured Max-Age and SameSite, and HttpOnly, got %v", c)
	}
	expires, err := time.Parse(http.TimeFormat, c.RawExpires) // RFC 6265 section 4.1.1: a year of four digits
	const lifetime = 172800 * time.Second
	earliest, latest := before.Add(lifetime-time.Second), time.Now().Add(lifetime+time.Second)
	if err != nil || expires.Before(earliest) || expires.After(latest) {
		t.Errorf("it expires at %q (%v), want %s from now", c.RawExpires, err, lifetime)
	}
}

func testSecureCookie(t *testing.T, g *gateway) {
	cookieIsSecure := func(url string) bool {
		c := cookieOf(t, g.mustRequest(httpclient.Request{URL: url}))
		if c == nil {
			t.Fatalf("%s sets no cookie", url)
		}
		return c.Secure
	}
	g.apply(join(ingress("one", "h.test", "/", "Prefix", "svc", annotations("affinity", "cookie")),
		g.serviceWithPods("svc", "", "pod1", "pod2")))
	if !cookieIsSecure("https://h.test/") || cookieIsSecure("http://h.test/") {
		t.Error("a cookie must be Secure over https, and over https only")
	}
	g.apply(join(ingress("one", "h.test", "/", "Prefix", "svc", annotations("affinity", "cookie", "session-cookie-secure", "true")),
		g.serviceWithPods("svc", "", "pod1", "pod2")))
	if !cookieIsSecure("http://h.test/") {
		t.Error("session-cookie-secure does not hold over http")
	}
	g.apply(join(ingress("one", "h.test", "/", "Prefix", "svc", annotations("affinity", "cookie", "session-cookie-secure", "false")),
		g.serviceWithPods("svc", "", "pod1", "pod2")))
	if cookieIsSecure("https://h.test/") {
		t.Error("session-cookie-secure false does not hold over https")
	}
}

// With affinity-mode: persistent, existing sessions keep their pods when the Service gets more pods.
func testPersistentSession(t *testing.T, g *gateway) {
	rules := ingress("one", "h.test", "/", "Prefix", "svc", annotations("affinity", "cookie", "affinity-mode", "persistent"))
	g.apply(join(rules, g.serviceWithPods("svc", "", "pod1", "pod2")))
	podByCookie := map[*http.Cookie]string{}
	for range 8 {
		c, pod := g.startStickySession(t, "http://h.test/")
		podByCookie[c] = pod
	}
	g.apply(join(rules, g.serviceWithPods("svc", "", "pod1", "pod2", "pod3", "pod4", "pod5")))
	for c, pod := range podByCookie {
		response := g.getWithCookie("http://h.test/", c)
		if response.Echo.Name != pod || cookieOf(t, response) != nil {
			t.Errorf("a session of %s went to %q when pods were added", pod, response.Echo.Name)
		}
	}
}

func testUpstreamHashBy(t *testing.T, g *gateway) {
	pods := g.serviceWithPods("svc", "", "pod1", "pod2", "pod3", "pod4", "pod5")
	// reached requests a URL several times, and returns the names of the pods that have responded.
	reached := func(url string, times int) map[string]bool {
		seen := map[string]bool{}
		for range times {
			seen[g.mustRequest(httpclient.Request{URL: url}).Echo.Name] = true
		}
		return seen
	}
	g.apply(join(ingress("one", "h.test", "/", "Prefix", "svc", annotations("upstream-hash-by", "$request_uri")), pods))
	podsOfAllURIs := map[string]bool{}
	for i := range 60 {
		seen := reached(fmt.Sprintf("http://h.test/page-%d?x=%d", i, i), 4)
		if len(seen) != 1 {
			t.Errorf("one URI reached %v", seen)
		}
		for pod := range seen {
			podsOfAllURIs[pod] = true
		}
	}
	if len(podsOfAllURIs) < 4 {
		t.Errorf("60 URIs reached only %v", podsOfAllURIs)
	}
	if seen := reached("http://h.test/same", 100); len(seen) != 1 {
		t.Errorf("100 requests for one URI reached %v", seen)
	}
	// With a subset, one key leads to a fixed group of three pods.
	g.apply(join(ingress("one", "h.test", "/", "Prefix", "svc", annotations(
		"upstream-hash-by", "$request_uri", "upstream-hash-by-subset", "true", "upstream-hash-by-subset-size", "3")), pods))
	if seen := reached("http://h.test/same", 100); len(seen) != 3 {
		t.Errorf("100 requests for one URI reached %v, want three pods", seen)
	}
}

// With service-upstream, requests go to the Service's cluster IP instead of its pods. The test has no kube-proxy, so an echo server named
// "cluster" listens at the Service's cluster IP and port.
func testServiceUpstreamAnnotation(_ *testing.T, g *gateway) {
	service := g.expand(`
apiVersion: v1
kind: Service
metadata: {name: svc}
spec: {clusterIP: 127.0.0.1, ports: [{name: web, port: @port(cluster)}]}
`)
	// The Service's port number is the echo server's, so the Ingress refers to the port by its name.
	ingressWith := func(extraFields ...string) string {
		return strings.ReplaceAll(ingress("one", "h.test", "/", "Prefix", "svc", extraFields...), "{number: 80}", "{name: web}")
	}
	pod := endpointSlice("s1", "svc", g.expand(endpoint("pod1", "")))
	g.apply(join(ingressWith(), service, pod))
	g.expectResponse("http://h.test/", "200 pod1")
	g.apply(join(ingressWith(annotations("service-upstream", "true")), service, pod))
	g.expectResponse("http://h.test/", "200 cluster")
	g.apply(join(ingressWith(annotations("service-upstream", "false")), service, pod))
	g.expectResponse("http://h.test/", "200 pod1")
}

// The global setting sends all requests to cluster IPs, and the annotation service-upstream: "false" overrides it.
func TestServiceUpstreamSetting(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "", "HEADGATE_UPSTREAMS_SERVICEUPSTREAM=true")
	// As in the test above, the echo server "cluster" stands in for the cluster IP. g.apply fills in its port.
	const service = `apiVersion: v1
kind: Service
metadata: {name: svc}
spec: {clusterIP: 127.0.0.1, ports: [{name: web, port: @port(cluster)}]}
`
	ingressWith := func(name string, extraFields ...string) string {
		return strings.ReplaceAll(ingress(name, name+".test", "/", "Prefix", "svc", extraFields...), "{number: 80}", "{name: web}")
	}
	g.apply(join(ingressWith("usual"), ingressWith("pods", annotations("service-upstream", "false")), service,
		endpointSlice("s1", "svc", g.expand(endpoint("pod1", "")))))
	g.expectResponse("http://usual.test/", "200 cluster")
	g.expectResponse("http://pods.test/", "200 pod1")
}

func testBodySizeLimit(t *testing.T, g *gateway) {
	post := func(host string, bytes int, want int) {
		t.Helper()
		if status := g.upload(host, bytes); status != want {
			t.Errorf("POST of %d bytes to %s: %d, want %d", bytes, host, status, want)
		}
	}
	g.apply(join(
		ingress("small", "small.test", "/", "Prefix", "echo", annotations("proxy-body-size", "1k")),
		ingress("large", "large.test", "/", "Prefix", "echo", annotations("proxy-body-size", "8m")),
		ingress("streamed", "streamed.test", "/", "Prefix", "echo", annotations("proxy-body-size", "1k", "proxy-request-buffering", "off")),
		// The limit must also apply together with CORS, and together with custom error pages.
		ingress("filtered", "filtered.test", "/", "Prefix", "echo", annotations("proxy-body-size", "1k", "enable-cors", "true")),
		ingress("paged", "paged.test", "/", "Prefix", "echo", annotations("proxy-body-size", "1k", "custom-http-errors", "404")),
		ingress("free", "free.test", "/", "Prefix", "echo", annotations("proxy-body-size", "0")),
		ingress("usual", "usual.test", "/", "Prefix", "echo"), g.service("echo")))
	post("small.test", 1024, http.StatusOK)
	post("small.test", 2048, http.StatusRequestEntityTooLarge)
	post("usual.test", 1<<20, http.StatusOK) // the default limit is 1 MiB
	post("usual.test", 1<<20+1, http.StatusRequestEntityTooLarge)
	post("large.test", 8<<20, http.StatusOK)
	post("large.test", 8<<20+1, http.StatusRequestEntityTooLarge)
	post("free.test", 9<<20, http.StatusOK)
	postChunked := func(host string, bytes int, want int) {
		t.Helper()
		status := g.postRaw(host, "Transfer-Encoding: chunked", fmt.Sprintf("%x\r\n%s\r\n0\r\n\r\n", bytes, strings.Repeat("x", bytes)))
		if status != want {
			t.Errorf("POST of %d bytes in chunks to %s: %d, want %d", bytes, host, status, want)
		}
	}
	postChunked("usual.test", 2<<20, http.StatusRequestEntityTooLarge)
	postChunked("free.test", 2<<20, http.StatusOK)
	for _, host := range []string{"small.test", "streamed.test", "filtered.test", "paged.test"} {
		postChunked(host, 1025, http.StatusRequestEntityTooLarge)
		postChunked(host, 1024, http.StatusOK)
	}
}

// testBodyBufferSize checks that a request body is written to disk only if it exceeds client-body-buffer-size.
func testBodyBufferSize(t *testing.T, g *gateway) {
	g.apply(join(
		ingress("usual", "usual.test", "/", "Prefix", "echo"),
		ingress("large", "large.test", "/", "Prefix", "echo", annotations("client-body-buffer-size", "64k")),
		ingress("small", "small.test", "/", "Prefix", "echo", annotations("client-body-buffer-size", "1k")), g.service("echo")))
	for _, c := range []struct {
		host     string
		bytes    int
		wantFile bool
	}{
		{host: "usual.test", bytes: 32 << 10, wantFile: true},
		{host: "usual.test", bytes: 4 << 10, wantFile: false},
		{host: "large.test", bytes: 32 << 10, wantFile: false},
		{host: "large.test", bytes: 100 << 10, wantFile: true},
		{host: "small.test", bytes: 4 << 10, wantFile: true},
	} {
		wroteFile := g.watchBodyFiles()
		if status := g.upload(c.host, c.bytes); status != http.StatusOK {
			t.Errorf("POST of %d bytes to %s: %d", c.bytes, c.host, status)
		}
		if got := wroteFile(); got != c.wantFile {
			t.Errorf("POST of %d bytes to %s: a file %v, want %v", c.bytes, c.host, got, c.wantFile)
		}
	}
}

// watchBodyFiles returns a function that reports whether nginx has written a body to disk since this call.
// nginx unlinks such files at once, so the function checks the modification time of their folder.
func (g *gateway) watchBodyFiles() func() bool {
	g.t.Helper()
	folder := filepath.Join(g.Dir, "state", "bodies", "client_body")
	epoch := time.Unix(0, 0)
	product.Must(g.t, os.Chtimes(folder, epoch, epoch))
	return func() bool {
		info, err := os.Stat(folder)
		return err == nil && info.ModTime().After(epoch)
	}
}

// testUpstreamVhost checks that upstream-vhost sets the Host header for the backend, and that unsupported variables are rejected.
func testUpstreamVhost(t *testing.T, g *gateway) {
	vhostIngress := func(name, vhost string, more ...string) string {
		return ingress(name, name+".test", "/", "Prefix", "echo", annotations(append([]string{"upstream-vhost", vhost}, more...)...))
	}
	reloadsBefore := g.resetManifests()
	g.apply(join(vhostIngress("fixed", "upstreamvhost.bar.com"), vhostIngress("named", "$service_name.$namespace.svc:$service_port"),
		vhostIngress("bad", "$remote_addr"),
		ingress("usual", "usual.test", "/", "Prefix", "echo"), g.service("echo")))
	for name, want := range map[string]string{"fixed": "upstreamvhost.bar.com", "named": "echo.default.svc:80", "usual": "usual.test"} {
		response := g.expectResponse("http://"+name+".test/x?y=z", "200 echo")
		if response.Echo.Host != want || response.Echo.URI != "/x?y=z" {
			t.Errorf("the backend of %s got the host %q and the URI %q, want the host %q", name, response.Echo.Host, response.Echo.URI, want)
		}
		_, port, _ := net.SplitHostPort(g.HTTP)
		expectBackendHeaders(t, response, map[string]string{
			"X-Forwarded-Host": name + ".test", "X-Forwarded-For": "127.0.0.1", "X-Forwarded-Port": port, "X-Forwarded-Proto": "http", "Proxy": "",
		})
	}
	g.expectResponse("http://bad.test/", "503")
	problems := g.problemsOf("bad")
	// The message lists the supported variables, such as $service_name.
	if len(problems) != 1 || problems[0].reason != "InvalidAnnotation" || !strings.Contains(problems[0].message, "$service_name") {
		t.Errorf("unexpected problems for an unsupported variable: %+v", problems)
	}
	// Routes with this annotation need a location with other proxy settings (a "profile") in nginx.conf. So its first use may cause one
	// reload. Changing the annotation's value must cause none.
	reloadsAfterFirstUse := g.reloadCount()
	if reloadsAfterFirstUse > reloadsBefore+1 {
		t.Errorf("%v reloads for one profile", reloadsAfterFirstUse-reloadsBefore)
	}
	g.apply(join(vhostIngress("fixed", "other.bar.com"), g.service("echo")))
	if response := g.expectResponse("http://fixed.test/", "200 echo"); response.Echo.Host != "other.bar.com" {
		t.Errorf("the backend got the host %q, want the new value", response.Echo.Host)
	}
	if reloadsAfterChange := g.reloadCount(); reloadsAfterChange != reloadsAfterFirstUse {
		t.Errorf("changing upstream-vhost caused %v reloads, want none", reloadsAfterChange-reloadsAfterFirstUse)
	}
}

// uploadTimeout is far beyond what the largest body needs.
const uploadTimeout = 20 * time.Second

func (g *gateway) upload(host string, bytes int) int {
	g.t.Helper()
	return g.postRaw(host, fmt.Sprintf("Content-Length: %d", bytes), strings.Repeat("x", bytes))
}

// postRaw posts a raw body with one extra header, such as Content-Length, and returns the status. It reads the response while it writes the
// body. nginx may respond with 413 and close the connection before the body is sent, which net/http would report as an error.
func (g *gateway) postRaw(host, header, body string) int {
	g.t.Helper()
	conn, err := net.Dial("tcp", g.HTTP)
	product.Must(g.t, err)
	sent := make(chan error, 1)
	defer func() {
		_ = conn.Close() // ends the writing, too
		<-sent
	}()
	go func() {
		head := fmt.Sprintf("POST / HTTP/1.1\r\nHost: %s\r\n%s\r\nConnection: close\r\n\r\n", host, header)
		_, err := io.Copy(conn, strings.NewReader(head+body))
		sent <- err
	}()
	product.Must(g.t, conn.SetReadDeadline(time.Now().Add(uploadTimeout)))
	res, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		g.t.Fatalf("POST of %d bytes to %s: %v", len(body), host, err)
	}
	defer func() { _ = res.Body.Close() }()
	if _, err := io.Copy(io.Discard, res.Body); err != nil {
		g.t.Fatalf("POST of %d bytes to %s: %d, and then %v", len(body), host, res.StatusCode, err)
	}
	return res.StatusCode
}

// startClosingBackend starts a backend that reads the request headers and closes the connection without a response. It returns the address.
func startClosingBackend(t *testing.T) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	product.Must(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer func() { _ = conn.Close() }()
				_, _ = http.ReadRequest(bufio.NewReader(conn))
			}()
		}
	}()
	return listener.Addr().String()
}

func endpointSliceAt(name, service, address string) string {
	host, port, _ := net.SplitHostPort(address)
	portsAndEndpoints := fmt.Sprintf("ports: [{name: web, port: %s, protocol: TCP}]\nendpoints: [{addresses: [%q]}]\n", port, host)
	return endpointSlice(name, service, portsAndEndpoints)
}

func testRetries(t *testing.T, g *gateway) {
	// Normally the gateway stops using a failing pod (ejection), and caps the number of retries (the retry budget). Disable both, so that
	// any request can hit the bad pod and be retried.
	const noEjection = `, annotations: {headgate.io/eject: "off", headgate.io/retry-budget: "off"}`
	applyWithBadPod := func(bad string, more ...string) {
		g.apply(join(ingress("one", "h.test", "/", "Prefix", "svc", more...), g.serviceWithPods("svc", noEjection, "pod1"),
			endpointSliceAt("svc-bad", "svc", bad)))
	}
	countStatuses := func(method string) map[int]int {
		counted := map[int]int{}
		for range 20 {
			counted[g.mustRequest(httpclient.Request{URL: "http://h.test/", Method: method, Body: "x"}).Status]++
		}
		return counted
	}
	// expectStatuses requires each wanted status at least once, and no other status. Some of the 20 requests go to the bad pod first. If they
	// are retried, all responses have the status 200. If they are not, some have 502.
	expectStatuses := func(what string, got map[int]int, want ...int) {
		t.Helper()
		for _, status := range want {
			if got[status] == 0 {
				t.Errorf("%s: statuses %v, want some of %v", what, got, want)
			}
			delete(got, status)
		}
		if len(got) > 0 {
			t.Errorf("%s: want only the statuses %v, but also got %v", what, want, got)
		}
	}
	// Nothing listens at this address. A request that was never sent can be retried with any method.
	applyWithBadPod(product.FreeAddress(t))
	expectStatuses("GET, a pod that refuses", countStatuses(http.MethodGet), http.StatusOK)
	expectStatuses("POST, a pod that refuses", countStatuses(http.MethodPost), http.StatusOK)
	// This pod may have processed the request, so a POST is retried only with non_idempotent.
	closingBackend := startClosingBackend(t)
	applyWithBadPod(closingBackend)
	expectStatuses("GET, a pod that hangs up", countStatuses(http.MethodGet), http.StatusOK)
	expectStatuses("POST, a pod that hangs up", countStatuses(http.MethodPost), http.StatusOK, http.StatusBadGateway)
	applyWithBadPod(closingBackend, annotations("proxy-next-upstream", "error timeout non_idempotent"))
	expectStatuses("POST, allowed", countStatuses(http.MethodPost), http.StatusOK)
	// With retries turned off, or with a limit of one attempt, not even a GET is retried.
	applyWithBadPod(closingBackend, annotations("proxy-next-upstream", "off"))
	expectStatuses("GET, never", countStatuses(http.MethodGet), http.StatusOK, http.StatusBadGateway)
	applyWithBadPod(closingBackend, annotations("proxy-next-upstream-tries", "1"))
	expectStatuses("GET, one try", countStatuses(http.MethodGet), http.StatusOK, http.StatusBadGateway)
}

func testServiceAlgorithms(t *testing.T, g *gateway) {
	reloadsBefore := g.resetManifests()
	for _, algorithm := range []string{"least_conn", "p2c", "ewma", "random", "round_robin", "adaptive"} {
		g.apply(join(ingress("one", "h.test", "/", "Prefix", "svc"),
			g.serviceWithPods("svc", fmt.Sprintf(`, annotations: {headgate.io/load-balance: %q}`, algorithm), "pod1", "pod2")))
		seen := map[string]int{}
		for range 40 {
			seen[g.mustRequest(httpclient.Request{URL: "http://h.test/"}).Echo.Name]++
		}
		if seen["pod1"]+seen["pod2"] != 40 {
			t.Errorf("%s: want all 40 requests served by the two pods, got %v", algorithm, seen)
		}
		usedBoth := seen["pod1"] > 0 && seen["pod2"] > 0
		if !usedBoth && algorithm != "ewma" { // ewma may always prefer the faster pod
			t.Errorf("%s used one pod only: %v", algorithm, seen)
		}
	}
	if after := g.reloadCount(); after != reloadsBefore {
		t.Errorf("algorithms caused %v reloads, want none", after-reloadsBefore)
	}
}

// startTLSBackend starts an HTTPS echo pod with a self-signed certificate for host. It returns the address, and the certificate in
// base64 for ca.crt.
func (g *gateway) startTLSBackend(name, host string) (address, ca string) {
	g.t.Helper()
	server := httptest.NewUnstartedServer(newEcho(name))
	secret := tlsSecret(g.t, "unused", host, host) // the Secret is never applied, so its name does not matter
	decode := func(key string) []byte {
		_, rest, _ := strings.Cut(secret, key+": ")
		text, err := base64.StdEncoding.DecodeString(rest[:strings.IndexAny(rest, ",}")])
		product.Must(g.t, err)
		return text
	}
	pair, err := tls.X509KeyPair(decode("tls.crt"), decode("tls.key"))
	product.Must(g.t, err)
	server.TLS = &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12}
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError) // silence the expected handshake errors
	server.StartTLS()
	g.t.Cleanup(server.Close)
	return server.Listener.Addr().String(), base64.StdEncoding.EncodeToString(decode("tls.crt"))
}

func testBackendTLSVerification(t *testing.T, g *gateway) {
	address, ca := g.startTLSBackend("pod1", "svc.default.svc")
	_, otherCA := g.startTLSBackend("other", "svc.default.svc") // is started only to get a CA that does not match pod1
	// With eject: "off", the gateway keeps using the pod after the failed handshakes below.
	service := join(`apiVersion: v1
kind: Service
metadata: {name: svc, annotations: {headgate.io/eject: "off"}}
spec: {ports: [{name: web, port: 80}]}
`, endpointSliceAt("svc-1", "svc", address))
	secret := func(ca string) string {
		return fmt.Sprintf("apiVersion: v1\nkind: Secret\nmetadata: {name: peers}\ntype: Opaque\ndata: {ca.crt: %s}\n", ca)
	}
	applyAndExpect := func(want, secretManifest string, more ...string) {
		t.Helper()
		g.apply(join(ingress("one", "h.test", "/", "Prefix", "svc", annotations(append([]string{"backend-protocol", "HTTPS"}, more...)...)),
			service, secretManifest))
		g.expectResponse("http://h.test/", want)
	}
	verifyAnnotations := []string{"proxy-ssl-secret", "default/peers", "proxy-ssl-verify", "on"}
	applyAndExpect("200 pod1", secret(ca), verifyAnnotations...)
	// Verification fails with the wrong CA, and with the wrong hostname.
	applyAndExpect("502", secret(otherCA), verifyAnnotations...)
	applyAndExpect("502", secret(ca), append(verifyAnnotations, "proxy-ssl-name", "another.name")...)
	applyAndExpect("200 pod1", secret(otherCA), "proxy-ssl-verify", "on") // proxy-ssl-verify has no effect without proxy-ssl-secret
	// If the Secret becomes invalid or is deleted, its last good version stays in use.
	applyAndExpect("200 pod1", secret(ca), verifyAnnotations...)
	applyAndExpect("200 pod1", secret("bm9uc2Vuc2U="), verifyAnnotations...) // "nonsense" in base64
	applyAndExpect("200 pod1", "", verifyAnnotations...)
}
