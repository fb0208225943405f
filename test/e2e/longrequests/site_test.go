// Package longrequests_test checks what slow pods need, with the real binary and nginx: the queue, cancelling, limits on a client's
// concurrent requests, sessions that pods name, and the example of the manual. The pods hold each request until the test releases it.
package longrequests_test

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"headgate/test/kit/backend"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

var shared = product.Shared[*product.Gateway]{Start: func(tb testing.TB) *product.Gateway { return startGateway(tb, "") }}

// Workers skip one that stalls, so only a single worker keeps the order of a queue on a busy machine. A reload adds a second, so a test
// that relies on this has a gateway of its own.
const oneWorker = "proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 1}"

func TestMain(m *testing.M) {
	os.Exit(product.Isolate(func() int { return shared.Stop(m.Run()) }, product.Headgate))
}

func startGateway(tb testing.TB, settings string) *product.Gateway {
	g := product.NewGateway(tb, settings)
	certificate := testcert.Issue(nil, "routes", "*.route.test")
	g.Write("gateway.yaml", product.Class("edge"), withPortsOf(g, product.RouteGateway()),
		product.TLSSecret("tls, namespace: edge", certificate))
	g.Start()
	g.Settle(tb)
	return g
}

// withPortsOf moves the listeners of a Gateway from the ports 80 and 443 to those of g.
func withPortsOf(g *product.Gateway, manifest string) string {
	_, httpPort, _ := strings.Cut(g.HTTP, ":")
	_, httpsPort, _ := strings.Cut(g.HTTPS, ":")
	return strings.NewReplacer("port: 80", "port: "+httpPort, "port: 443", "port: "+httpsPort).Replace(manifest)
}

// site is a namespace whose Service "web" is served at NAME.route.test by an HTTPRoute, and at NAME.test by an Ingress.
type site struct {
	*product.Gateway
	t    *testing.T
	name string
	// These are entries of YAML flow mappings. Set them before apply.
	ruleFields, ingressAnnotations string
}

var siteCount atomic.Int32

func newSite(t *testing.T, g *product.Gateway) *site {
	return &site{Gateway: g, t: t, name: fmt.Sprint("site", siteCount.Add(1))}
}

func (s *site) routeURL() string   { return "http://" + s.name + ".route.test" }
func (s *site) ingressURL() string { return "http://" + s.name + ".test" }

func queueOf(perPod int) string {
	return fmt.Sprintf(`headgate.io/max-requests-per-peer: "%d", headgate.io/queue: "1000", headgate.io/queue-timeout: 10m`, perPod)
}

func (s *site) apply(serviceAnnotations string, pods ...*pod) {
	service := product.Service{Name: "web", Namespace: s.name, Annotations: serviceAnnotations}
	documents := []string{
		service.At(), product.Route{Kind: "HTTPRoute", Namespace: s.name, RuleFields: s.ruleFields}.Manifest(),
		fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web, namespace: %[1]s, annotations: {%[2]s}},
 spec: {ingressClassName: edge, rules: [{host: %[1]s.test, http: {paths: [{path: /, pathType: Prefix,
 backend: {service: {name: web, port: {number: 80}}}}]}}]}}`, s.name, s.ingressAnnotations),
	}
	for i, p := range pods {
		documents = append(documents, service.Slice(fmt.Sprint("pod-", i), p.Address))
	}
	s.Write(s.name+".yaml", documents...)
	s.Settle(s.t)
}

func (s *site) get(url string, header ...string) httpclient.Response {
	s.t.Helper()
	return s.HTTPClient().Get(s.t.Context(), url, header...).Must(s.t)
}

func (s *site) expect(status int, url string, header ...string) httpclient.Response {
	s.t.Helper()
	got := s.get(url, header...)
	product.Must(s.t, got.Expect(status))
	return got
}

// pending is a group of requests in progress.
type pending struct {
	responses chan httpclient.Response
	leave     context.CancelFunc
}

func (s *site) begin(n int, url string, header ...string) pending {
	return s.beginWith(s.HTTPClient(), n, httpclient.Request{URL: url, Header: header})
}

func (s *site) beginWith(client httpclient.Client, n int, request httpclient.Request) pending {
	ctx, cancel := context.WithCancel(s.t.Context())
	p := pending{responses: make(chan httpclient.Response, n), leave: cancel}
	for range n {
		go func() { p.responses <- client.Do(ctx, request) }()
	}
	return p
}

func (s *site) expectAll(p pending, status int) {
	s.t.Helper()
	for range cap(p.responses) {
		product.Must(s.t, (<-p.responses).Expect(status))
	}
}

// metric returns the sum of the samples whose lines contain all the given texts.
func (s *site) metric(name string, texts ...string) (sum int) {
nextLine:
	for line := range strings.Lines(s.Scrape(s.t.Context()).Body) {
		for _, text := range append(texts, "headgate_proxy_"+name+"{") {
			if !strings.Contains(line, text) {
				continue nextLine
			}
		}
		_, value, _ := strings.Cut(strings.TrimSpace(line), "} ")
		n, err := strconv.Atoi(value)
		product.Must(s.t, err)
		sum += n
	}
	return sum
}

func (s *site) awaitCount(what string, want int, count func() int) {
	s.t.Helper()
	product.Eventually(s.t, func() error {
		if got := count(); got != want {
			return fmt.Errorf("%s: got %d, want %d", what, got, want)
		}
		return nil
	})
}

func (s *site) awaitQueued(want int) {
	s.t.Helper()
	s.awaitCount("queued requests", want, func() int { return s.metric("upstream_queued_requests", `"`+s.name+"/") })
}

func (s *site) failures(reason string) int {
	return s.metric("failures_total", `namespace="`+s.name+`"`, `reason="`+reason+`"`)
}

// pod responds at once, except for these paths:
//
//	/hold    waits until release is called, or the proxy closes the connection
//	/stream  does the same after the first part of the response
//	/varies  responds at once too, with a Vary header
//	/large   responds with 15 MiB
//	/crash   breaks the connection after the first part of the response
type pod struct {
	*backend.Backend
	held, probes atomic.Int32
	release      func()
}

func (s *site) startPod(name string) *pod {
	released := make(chan struct{})
	p := &pod{release: sync.OnceFunc(func() { close(released) })}
	s.t.Cleanup(p.release)
	p.Backend = (&backend.Backend{Name: name, Handler: func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Pod", name)
		if r.UserAgent() == "headgate-probe" {
			p.probes.Add(1)
		}
		if r.URL.Path == "/stream" || r.URL.Path == "/crash" {
			_, _ = fmt.Fprintln(w, "first token")
			_ = http.NewResponseController(w).Flush()
		}
		switch r.URL.Path {
		case "/varies":
			w.Header().Set("Vary", "Accept-Language")
		case "/large":
			const size = 15 << 20 // more than the buffers of a connection
			w.Header().Set("Content-Length", strconv.Itoa(size))
			_, _ = w.Write(make([]byte, size))
		case "/crash":
			panic(http.ErrAbortHandler)
		case "/hold", "/stream":
			p.held.Add(1)
			defer p.held.Add(-1)
			select {
			case <-released:
			case <-r.Context().Done():
			}
		}
	}}).Start(s.t)
	return p
}

// paths lists the requests that the pod has received, in their order.
func (p *pod) paths() (paths []string) {
	for _, request := range p.Requests() {
		if request.Header.Get("User-Agent") != "headgate-probe" {
			paths = append(paths, request.URI)
		}
	}
	return paths
}

func (s *site) awaitHeld(p *pod, want int) {
	s.t.Helper()
	s.awaitCount("requests at the pod "+p.Name, want, func() int { return int(p.held.Load()) })
}
