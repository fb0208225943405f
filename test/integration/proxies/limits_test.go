package proxies_test

import (
	"bufio"
	"context"
	"net/http"
	"strings"
	"testing"

	"headgate/test/kit/flood"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// oneAtATime are Service annotations that allow one request at a time per pod, and queue the others. The queue timeout is longer than
// the tests wait, so a request cannot leave the queue by timing out.
const oneAtATime = `headgate.io/max-requests-per-peer: "1", headgate.io/queue: "5", headgate.io/queue-timeout: 1m`

// startSlowPod starts a backend that holds each request for /slow until the test sends on release. For /stream, it sends one byte and
// then stays idle.
func startSlowPod(t *testing.T) (address string, release chan<- struct{}) {
	t.Helper()
	released := make(chan struct{})
	return flood.Serve(t, "127.0.0.1", func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/slow":
			select {
			case <-released:
			case <-t.Context().Done():
			}
		case "/stream":
			_, _ = w.Write([]byte("\n")) // over HTTP/2, nginx 1.22 holds the headers back until the body begins
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
		}
	}), released
}

func (e edge) startRequest(t *testing.T, url string, via http.RoundTripper) (abort func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		e.client.Do(ctx, httpclient.Request{URL: url, Via: via})
	}()
	return func() {
		cancel()
		<-ended
	}
}

// When a client aborts, its queued request is dropped. A request that has reached the pod keeps counting against the limit.
func TestAnAbandonedRequestCountsUntilThePodResponds(t *testing.T) {
	t.Parallel()
	e := newEdge(t, 1)
	pod, release := startSlowPod(t)
	limited := func(name, annotations string) string {
		return flood.Application{Name: name, Backend: pod, ServiceAnnotations: oneAtATime, IngressAnnotations: annotations}.Manifests()
	}
	// Each of these routes is served by a different kind of nginx location.
	e.serve(t,
		limited("plain", ""),
		limited("profile", `nginx.ingress.kubernetes.io/proxy-request-buffering: "off"`),
		limited("filter", `nginx.ingress.kubernetes.io/enable-cors: "true"`),
		product.Service{Name: "retry", Namespace: "retry", Annotations: oneAtATime}.At(pod),
		e.httpRoute(t, "retry", "retry: {attempts: 1}"),
	)
	e.forEachProtocol(t, func(t *testing.T, via http.RoundTripper) {
		for _, name := range []string{"plain", "profile", "filter", "retry"} {
			site := "https://" + name + ".test"
			abortActive := e.startRequest(t, site+"/slow", via)
			e.awaitUpstreamStat(t, name, "inFlight", 1)
			abortQueued := e.startRequest(t, site+"/", via)
			e.awaitUpstreamStat(t, name, "queued", 1)
			abortActive()
			abortQueued()
			e.awaitUpstreamStat(t, name, "queued", 0)
			if e.upstreamStat(t, name, "inFlight") != 1 {
				t.Errorf("%s: the request no longer counts, although the pod is still working on it", name)
			}
			release <- struct{}{}
			e.awaitUpstreamStat(t, name, "inFlight", 0)
		}
	})
}

func TestASilentResponseEndsWhenItsClientLeaves(t *testing.T) {
	t.Parallel()
	e := newEdge(t, 1)
	pod, _ := startSlowPod(t)
	e.serve(t, flood.Application{
		Name: "app", Backend: pod, ServiceAnnotations: oneAtATime, IngressAnnotations: `nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"`,
	}.Manifests())
	e.forEachProtocol(t, func(t *testing.T, via http.RoundTripper) {
		response := e.client.Open(t, httpclient.Request{URL: "https://app.test/stream", Via: via})
		e.awaitUpstreamStat(t, "app", "inFlight", 1)
		_ = response.Body.Close()
		e.awaitUpstreamStat(t, "app", "inFlight", 0)
	})
}

// When an HTTP/3 connection closes, nginx discards the Lua coroutines of its requests instead of resuming them. The requests must
// still be removed from the queue.
func TestAClosedHTTP3ConnectionLeavesTheQueue(t *testing.T) {
	t.Parallel()
	e := newEdge(t, 1)
	connection := e.newHTTP3Transport(t)
	pod, release := startSlowPod(t)
	e.serve(t, flood.Application{Name: "app", Backend: pod, ServiceAnnotations: oneAtATime}.Manifests())
	e.startRequest(t, "https://app.test/slow", nil) // This request uses another connection, and occupies the pod.
	e.awaitUpstreamStat(t, "app", "inFlight", 1)
	e.startRequest(t, "https://app.test/", connection)
	e.startRequest(t, "https://app.test/", connection)
	e.awaitUpstreamStat(t, "app", "queued", 2)

	product.Must(t, connection.Close())
	e.awaitUpstreamStat(t, "app", "queued", 0)
	release <- struct{}{}
	product.Must(t, e.client.Get(t.Context(), "https://app.test/").Expect(http.StatusOK))
}

// An idle connection can occupy a thread of the pod, so idle connections must stay within the concurrency limit too. With two workers
// and a limit of 1, neither worker may keep a connection, even if the pod ignores "Connection: close".
func TestNoKeepaliveIfLimitIsBelowWorkerCount(t *testing.T) {
	t.Parallel()
	pod := flood.Serve(t, "127.0.0.1", func(w http.ResponseWriter, _ *http.Request) {
		conn, stream, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer func() { _ = conn.Close() }()
		_, _ = conn.Write([]byte("HTTP/1.1 204 No Content\r\n\r\n"))
		if _, err := stream.ReadByte(); err == nil {
			t.Error("the proxy has kept a connection, and has sent another request on it")
		}
	})
	e := newEdge(t, 2)
	// Add the limit while nginx is running. nginx.conf then does not have the upstream block without keepalive yet, so headgate must add that
	// block with a reload.
	e.serve(t, flood.Application{Name: "app", Backend: pod}.Manifests())
	e.Write("site.yaml", flood.Application{Name: "app", Backend: pod, ServiceAnnotations: oneAtATime}.Manifests())
	master := e.Settle(t).Proxy.MasterPID
	product.Until(t, "the old workers have ended", func() bool { return len(product.Children(t, master)) == 2 })
	// One client connection makes the same worker handle both requests.
	singleConnection := e.client.Connection(t)
	for range 2 {
		product.Must(t, e.client.Do(t.Context(), httpclient.Request{URL: "http://app.test/", Via: singleConnection}).Expect(http.StatusNoContent))
	}
}

// Requests to a Service with a concurrency limit are served in a named location, where nginx does not check Content-Length. headgate
// must enforce the default body limit of 1 MiB there itself.
func TestTheBodyLimitHoldsForALimitedService(t *testing.T) {
	t.Parallel()
	e := newEdge(t, 1)
	pod, _ := startSlowPod(t)
	e.serve(t, flood.Application{Name: "app", Backend: pod, ServiceAnnotations: oneAtATime}.Manifests())
	// The client only announces its body. A body of exactly 1 MiB must get 100 Continue, and one more byte must get 413.
	for length, want := range map[string]string{"1048576": "HTTP/1.1 100", "1048577": "HTTP/1.1 413"} {
		conn := e.sendRaw(t, "POST / HTTP/1.1\r\nHost: app.test\r\nExpect: 100-continue\r\nContent-Length: "+length+"\r\n\r\n")
		if line, err := bufio.NewReader(conn).ReadString('\n'); !strings.HasPrefix(line, want) {
			t.Errorf("a body of %s bytes got %q, %v; want %s", length, line, err, want)
		}
		_ = conn.Close()
		e.awaitUpstreamStat(t, "app", "inFlight", 0)
	}
}
