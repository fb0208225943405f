package upgrade

import (
	"cmp"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/backend"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// counterWatch fails the test if a counter of a route is lower than in any earlier scrape.
type counterWatch struct {
	g       *product.Gateway
	highest map[string]float64
}

// await scrapes until the bucket of the request durations with this bound has the wanted count.
func (w counterWatch) await(t *testing.T, bound string, want int) {
	t.Helper()
	product.Eventually(t, func() error {
		got := -1
		for line := range strings.Lines(w.g.Scrape(t.Context()).Body) {
			series, number, _ := strings.Cut(strings.TrimSpace(line), "} ")
			if !strings.HasPrefix(series, "headgate_proxy_") || !strings.Contains(series, `ingress="shop/slow"`) {
				continue
			}
			value, err := strconv.ParseFloat(number, 64)
			product.Must(t, err)
			if value < w.highest[series] {
				t.Fatalf("%s} has fallen from %v to %v", series, w.highest[series], value)
			}
			w.highest[series] = value
			if strings.Contains(series, "request_duration_seconds_bucket") && strings.HasSuffix(series, `le="`+bound+`"`) {
				got = int(value)
			}
		}
		if got != want {
			return fmt.Errorf("the bucket up to %s has %d requests, want %d", bound, got, want)
		}
		return nil
	})
}

// Each daemon's workers finish a long request after the next daemon has replaced them. nginx's clock jumps, so that the requests take
// a minute. HEADGATE_TEST_FIRST_HOST makes this test an upgrade, the way back, and a second upgrade. The releases keep
// their series in different formats, so each of these steps restarts the counters, and the old workers' requests must stay out of them.
func TestNoCounterFallsWhileOldWorkersFinishLongRequests(t *testing.T) {
	t.Parallel()
	finish := make(chan struct{})
	pod := (&backend.Backend{Handler: backend.SilentStream("first", "last", finish)}).Start(t)
	clock := product.NewClock(t)
	g := product.NewGateway(t, "")
	g.Env = append(g.Env, "HEADGATE_PROXY_BINARY="+product.WrapProxy(t, product.Proxy(), clock.Variables))
	limits := `headgate.io/max-requests-per-peer: "9", headgate.io/queue: "9", headgate.io/queue-timeout: 1m`
	g.Write("all.yaml", product.Class("headgate"), product.Service{Name: "web", Namespace: "shop", Annotations: limits}.At(pod.Address),
		ingressWithPolicy("slow", "proxy: {idleTimeout: 10m}, limits: [{requests: 100, per: minute}]"))
	first := cmp.Or(os.Getenv("HEADGATE_TEST_FIRST_HOST"), product.Binary())
	g.Binary = first
	g.Start()
	master := g.Settle(t).Proxy.MasterPID

	watch := counterWatch{g: g, highest: map[string]float64{}}
	counted := 0
	// begin returns a function that ends the request, and waits until it is counted.
	begin := func() func() {
		startedBy := g.Binary
		response := g.HTTPClient().Open(t, httpclient.Request{URL: "http://slow/"})
		return func() {
			t.Helper()
			clock.Jump(t, time.Minute)
			finish <- struct{}{}
			product.Must(t, httpclient.Read(response).Expect(http.StatusOK))
			if startedBy == g.Binary {
				counted++
				watch.await(t, "+Inf", counted)
			}
		}
	}
	begin()()
	for i, binary := range []string{product.Binary(), first, product.Binary()} {
		endInOldWorker := begin()
		g.Kill() // unlike Stop, this leaves the proxy running
		if binary != g.Binary {
			counted = 0
			clear(watch.highest)
		}
		g.Binary = binary
		g.Configure(fmt.Sprintf("clientBodyTimeout: %ds", 40+i)) // forces a reload even between two daemons of one release
		g.Start()
		if counted > 0 {
			watch.await(t, "+Inf", counted)
		}
		if now := g.Settle(t).Proxy.MasterPID; now != master {
			t.Fatalf("the master has changed from %d to %d", master, now)
		}
		endInOldWorker()
		begin()()
	}
	watch.await(t, "30", 0)
	watch.await(t, "120", counted)
	if scrape := g.Scrape(t.Context()).Body; !strings.Contains(scrape, "\nheadgate_proxy_metrics_dropped_total 0\n") {
		t.Error("the old workers have made the dict look full")
	}
}
