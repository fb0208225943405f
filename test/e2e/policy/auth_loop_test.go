package policy_test

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"headgate/test/kit/product"
)

// startPod is like startBackend, but labels the EndpointSlice as Kubernetes does, so that the server counts as part of the cluster.
func (s *site) startPod(name string, handler http.Handler) {
	server := httptest.NewServer(handler)
	s.t.Cleanup(server.Close)
	manifests := product.Service{Name: name}.At(server.Listener.Addr().String())
	const label = "labels: {endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io, "
	s.apply("service-"+name, strings.Replace(manifests, "labels: {", label, 1))
}

// Anubis challenges every request that has CDN-Loop, and neither git nor a webhook can solve a challenge.
func TestOnlyAnAuthServerOutsideTheClusterGetsCDNLoop(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	refuseCDNLoop := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if len(r.Header.Values("CDN-Loop")) > 0 {
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	s.startPod("inside", refuseCDNLoop)
	s.startBackend("outside", refuseCDNLoop)
	s.applyIngress("inside", "/inside", "", "auth-url", "http://inside.$NAMESPACE.svc/")
	s.applyIngress("outside", "/outside", "", "auth-url", "http://outside.$NAMESPACE.svc/")
	s.applyIngress("removed", "/removed", "", "auth-url", "http://outside.$NAMESPACE.svc/", "auth-snippet", `proxy_set_header CDN-Loop "";`)
	s.applyPolicy("external", "authenticate: [{external: {url: 'http://inside.$NAMESPACE.svc/'}}]")
	s.applyIngress("policy", "/policy", "external")

	s.awaitResponse(get("/inside"), "web")
	s.expectResponse(get("/inside", "CDN-Loop: cdn.example"), "web")
	s.expectResponse(get("/policy"), "web")
	s.expectResponse(get("/outside"), "401")
	s.expectResponse(get("/removed"), "web")
}

func TestALoopThroughAnAuthServerInTheClusterEnds(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	const enoughForAnyLoop = 30
	var calls atomic.Int32
	backToGateway := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(&url.URL{Scheme: "http", Host: s.HTTP})
		r.Out.Host = s.host
	}}
	s.startPod("auth", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if calls.Add(1) < enoughForAnyLoop {
			backToGateway.ServeHTTP(w, r)
		}
	}))
	s.applyIngress("plain", "/plain", "", "auth-url", "http://auth.$NAMESPACE.svc/plain")
	s.applyIngress("unmarked", "/unmarked", "", "auth-url", "http://auth.$NAMESPACE.svc/unmarked",
		"auth-snippet", `proxy_set_header X-Sent-From "";`)
	for path, want := range map[string]int32{"/plain": 6, "/unmarked": 5} {
		calls.Store(0)
		s.awaitResponse(get(path), "500")
		if got := calls.Load(); got != want {
			t.Errorf("%s: the server was called %d times, want %d", path, got, want)
		}
	}
}
