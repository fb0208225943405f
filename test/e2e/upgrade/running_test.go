package upgrade

import (
	"bufio"
	"cmp"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/bench/load"
	"headgate/lua"
	"headgate/test/kit/product"
)

func ingressWithPolicy(name, spec string) string {
	return fmt.Sprintf(`{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {name: %[1]s, namespace: shop}, spec: {%[2]s}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %[1]s, namespace: shop, annotations: {headgate.io/policies: %[1]s}},
 spec: {ingressClassName: headgate, rules: [{host: %[1]s, http: {paths: [{path: /, pathType: Prefix,
 backend: {service: {name: web, port: {number: 80}}}}]}}]}}`, name, spec)
}

// beginRequest sends a request without the blank line that ends its headers. The returned function completes it and checks the status.
// Every request carries the API key of the consumer bob.
func beginRequest(t *testing.T, g *product.Gateway, hostname string) (expect func(status int)) {
	t.Helper()
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", g.HTTP)
	product.Must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	_, err = fmt.Fprintf(conn, "GET / HTTP/1.0\r\nHost: %s\r\nX-Api-Key: key-of-bob-0123456789\r\n", hostname)
	product.Must(t, err)
	return func(status int) {
		t.Helper()
		product.Must(t, conn.SetDeadline(time.Now().Add(product.WaitTimeout)))
		_, err := fmt.Fprint(conn, "\r\n")
		product.Must(t, err)
		response, err := http.ReadResponse(bufio.NewReader(conn), nil)
		product.Must(t, err)
		_ = response.Body.Close()
		if response.StatusCode != status {
			t.Errorf("%s: got %d, want %d", hostname, response.StatusCode, status)
		}
	}
}

// The other tests of this package start from stored files. This one replaces the daemon of a running proxy. To make that an upgrade,
// set HEADGATE_TEST_FIRST_HOST to the binary of an earlier release.
func TestRequestsInProgressSurviveANewDaemon(t *testing.T) {
	t.Parallel()
	backend := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(backend.Close)
	// A long list of consumer names makes the policies large. The proxy stores large policies separately from their routes, and this test must
	// cover that case.
	var consumers strings.Builder
	for i := range 200 {
		fmt.Fprintf(&consumers, "consumer-number-%d, ", i)
	}
	policyAllowing := func(consumer string) string {
		return "authenticate: [{apiKey: {secret: keys}}], allow: [{claims: {sub: [" + consumers.String() + consumer + "]}}]"
	}
	g := product.NewGateway(t, "")
	g.Write("all.yaml", product.Class("headgate"), product.Service{Name: "web", Namespace: "shop"}.At(backend.Listener.Addr().String()),
		"{apiVersion: v1, kind: Secret, metadata: {name: keys, namespace: shop}, stringData: {bob: key-of-bob-0123456789}}",
		ingressWithPolicy("for-bob", policyAllowing("bob")), ingressWithPolicy("for-ann", policyAllowing("ann")),
		ingressWithPolicy("quota", "limits: [{requests: 1, per: month}]"))
	g.Binary = cmp.Or(os.Getenv("HEADGATE_TEST_FIRST_HOST"), product.Binary())
	g.Start()
	g.Settle(t)
	sendAndExpect := func(hostname string, status int) {
		t.Helper()
		finish := beginRequest(t, g, hostname)
		finish(status)
	}
	finishAllowedRequest := beginRequest(t, g, "for-bob")
	finishDeniedRequest := beginRequest(t, g, "for-ann")
	sendAndExpect("quota", http.StatusOK) // uses up the quota of one request per month

	g.Kill() // unlike Stop, this leaves the proxy running
	g.Binary = product.Binary()
	g.Start()
	g.Settle(t)
	finishAllowedRequest(http.StatusOK)
	finishDeniedRequest(http.StatusForbidden)
	sendAndExpect("for-bob", http.StatusOK)
	sendAndExpect("quota", http.StatusTooManyRequests)
}

// An nginx.conf names the Lua files of its own release, so the running one must still load after a new daemon has written other files.
// Old and new workers must then give the backend the same headers. HEADGATE_TEST_FIRST_HOST makes this test an upgrade too.
func TestTheFirstReloadOfANewDaemonLosesNoRequest(t *testing.T) {
	t.Parallel()
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := r.Header
		_, _ = fmt.Fprint(w, r.Host, h["X-Forwarded-Host"], h["X-Real-Ip"], h["X-Forwarded-For"], h["X-Forwarded-Proto"], len(h["X-Request-Id"]))
	}))
	t.Cleanup(backend.Close)
	g := product.NewGateway(t, "")
	g.Write("all.yaml", product.Class("headgate"), product.Service{Name: "web", Namespace: "shop"}.At(backend.Listener.Addr().String()),
		ingressWithPolicy("filtered", "limits: [{requests: 1000000, per: second}]"),
		`{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: plain, namespace: shop},
 spec: {ingressClassName: headgate, defaultBackend: {service: {name: web, port: {number: 80}}}}}`)
	g.Binary = cmp.Or(os.Getenv("HEADGATE_TEST_FIRST_HOST"), product.Binary())
	g.Start()
	master := g.Settle(t).Proxy.MasterPID
	oldConf := g.NginxConf()
	clients := load.StartClients(t.Context(), load.Config{
		Address: g.HTTP, Rate: 400, Workers: 8,
		URL: func(n int64) string { return "http://" + []string{"plain", "filtered"}[n%2] },
		IsSuccess: func(r load.Response) bool {
			return r.Expect(fmt.Sprintf("%s[%[1]s] [127.0.0.1] [127.0.0.1] [http] 1", strings.TrimPrefix(r.URL, "http://"))) == nil
		},
	})
	product.Must(t, clients.Await(100, product.WaitTimeout))

	g.Kill()
	product.Must(t, lua.Write(g.Path("run/lua")))
	product.Must(t, syscall.Kill(master, syscall.SIGHUP))
	product.Must(t, clients.Await(200, product.WaitTimeout))

	g.Binary = product.Binary()
	g.Configure("clientBodyTimeout: 47s") // forces a reload even between two daemons of one release
	g.Start()
	if now := g.Settle(t).Proxy.MasterPID; now != master || g.NginxConf() == oldConf {
		t.Errorf("want a reload of the master %d with a new nginx.conf; the master is now %d", master, now)
	}
	product.Must(t, clients.Await(200, product.WaitTimeout))
	if result := clients.Stop(); result.Failed > 0 {
		t.Errorf("%d of %d requests failed, first %s", result.Failed, result.Requests, result.FirstFailure)
	}
}

// The old workers of one release read the upstreams that the other has pushed, and the new workers those of the old daemon. With
// HEADGATE_TEST_FIRST_HOST, this is an upgrade, the way back, and a second upgrade, which finds the shared memory of the first.
func TestBalancingSurvivesChangesOfTheRelease(t *testing.T) {
	t.Parallel()
	_, port, _ := net.SplitHostPort(product.FreeAddress(t))
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", ":"+port)
	product.Must(t, err)
	// The delay keeps requests open at every reload.
	pods := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) { time.Sleep(30 * time.Millisecond) })}
	go func() { _ = pods.Serve(listener) }()
	t.Cleanup(func() { _ = pods.Close() })
	addresses := []string{"127.0.0.11:" + port, "127.0.0.12:" + port, "127.0.0.13:" + port}
	hostnames := []string{"default", "strict", "least", "sticky"}
	manifests := []string{product.Class("headgate"), product.Service{Name: "web", Namespace: "shop"}.At(addresses...)}
	annotations := []string{"proxy-read-timeout: '60'", "load-balance: round_robin", "load-balance: least_conn", "affinity: cookie"}
	for i, annotation := range annotations {
		manifests = append(manifests, fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: Ingress,
 metadata: {name: %[1]s, namespace: shop, annotations: {nginx.ingress.kubernetes.io/%[2]s}},
 spec: {ingressClassName: headgate, rules: [{host: %[1]s, http: {paths: [{path: /, pathType: Prefix,
 backend: {service: {name: web, port: {number: 80}}}}]}}]}}`, hostnames[i], annotation))
	}
	g := product.NewGateway(t, "")
	g.Write("all.yaml", manifests...)
	earlier := cmp.Or(os.Getenv("HEADGATE_TEST_FIRST_HOST"), product.Binary())
	g.Binary = earlier
	g.Start()
	master := g.Settle(t).Proxy.MasterPID
	clients := load.StartClients(t.Context(), load.Config{
		Address: g.HTTP, Rate: 400, Workers: 16, URL: func(n int64) string { return "http://" + hostnames[n%4] },
	})
	for i, binary := range []string{product.Binary(), earlier, product.Binary()} {
		product.Must(t, clients.Await(200, product.WaitTimeout))
		g.Kill()
		g.Binary = binary
		g.Configure(fmt.Sprintf("clientBodyTimeout: %ds", 41+i)) // forces a reload even between two daemons of one release
		g.Start()
		if now := g.Settle(t).Proxy.MasterPID; now != master {
			t.Fatalf("want a reload of the master %d; the master is now %d", master, now)
		}
	}
	product.Must(t, clients.Await(200, product.WaitTimeout))
	if result := clients.Stop(); result.Failed > 0 {
		t.Errorf("%d of %d requests failed, first %s", result.Failed, result.Requests, result.FirstFailure)
	}
}
