package policy_test

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
)

// A circuit breaker opens when too many requests to a backend fail, and then returns 503 until its pause ends. Routes that use the
// same policy and Service, here an Ingress and an HTTPRoute, share one breaker.
func TestBreaker(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	var status, asked atomic.Int32
	status.Store(http.StatusOK)
	s.backend("web", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		asked.Add(1)
		w.WriteHeader(int(status.Load()))
	}))
	s.policy("long", "breaker: {failures: 75%, window: 5m, minRequests: 4, pause: 1h}")
	s.policy("short", "breaker: {failures: 1%, window: 5m, minRequests: 1, pause: 1s}")
	s.ingress("web", "/", "long") // name, path, policy
	s.gateway("")
	s.route("web", "", rule("/", "long"), rule("/short", "short")) // each rule has a path and a policy
	routes := "http://" + s.routeHost
	s.await(get(routes+"/"), "200")

	// After one success, three failures reach the threshold of 75%.
	status.Store(http.StatusInternalServerError)
	for _, url := range []string{"/", routes + "/", "/"} {
		s.expect(get(url), "500")
	}
	before := asked.Load()
	for _, url := range []string{"/", routes + "/", "/", routes + "/"} {
		if h := s.expect(get(url), "503").Header; h.Get("Retry-After") == "" || asked.Load() != before {
			t.Errorf("the open breaker gives %v, and has let %d requests through", h, asked.Load()-before)
		}
	}
	if text := s.Output("explain", "http://"+s.host+"/"); !strings.Contains(text, "the breaker is open") {
		t.Errorf("explain says\n%s", text)
	}
	s.counts(`headgate_proxy_breaker_opened_total{policy="` + s.namespace + `/long",upstream="` + s.namespace + `/web/80"} 1`)

	// The other policy has its own breaker. It opens after one failure, and closes again once the backend has recovered.
	s.expect(get(routes+"/short"), "500")
	s.await(get(routes+"/short"), "503")
	status.Store(http.StatusOK)
	s.await(get(routes+"/short"), "200")
	for range 4 {
		s.expect(get(routes+"/short"), "200")
	}
}
