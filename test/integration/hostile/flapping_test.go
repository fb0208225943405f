package hostile

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"headgate/test/kit/product"
	"headgate/test/kit/seed"
)

// Four of five endpoints are killed and restarted at random intervals, under load. No request may fail. The metrics must count how
// often endpoints are ejected from load balancing and return. Retries must stay within the retry budget, because a retry storm would
// make such an outage worse.
func TestFlappingPeers(t *testing.T) {
	const flapping, deaths = 4, 60
	seed := seed.Of(t)
	g := start(t, "")
	got := &counterOf{}
	steady := &flapper{t: t, address: "127.3.0.1:0", got: got}
	steady.live()
	_, port, _ := net.SplitHostPort(steady.address)
	peers, addresses := []*flapper{steady}, []string{steady.address}
	for i := range flapping {
		f := &flapper{t: t, address: net.JoinHostPort(fmt.Sprintf("127.3.0.%d", i+2), port), got: got}
		f.live()
		peers, addresses = append(peers, f), append(addresses, f.address)
	}
	// Allow one attempt per endpoint. A request may hit several dying endpoints, especially if a busy machine fires their timers together.
	tries := annotated("proxy-next-upstream-tries", fmt.Sprint(len(peers)))
	g.Write("site.yaml", product.Class("edge")+ingress("flapping", "flapping.test", prefix("/", "flapping"), tries)+
		serviceWith("flapping", []string{"eject-failures: 2", "eject-time: 200ms", "eject-max-time: 1s"}, addresses...))
	g.Settle(g.t)
	l := g.load("flapping.test")
	l.await(50)

	ctx, stop := context.WithCancel(t.Context())
	var flaps sync.WaitGroup
	var died atomic.Int64
	for i, f := range peers[1:] {
		random := rand.New(rand.NewPCG(seed, uint64(i)))
		flaps.Go(func() {
			defer f.die()
			for alive := true; ; alive = !alive {
				select {
				case <-ctx.Done():
					return
				case <-time.After(time.Duration(100+random.IntN(400)) * time.Millisecond):
				}
				if alive {
					f.die()
					died.Add(1)
				} else {
					f.live()
				}
			}
		})
	}
	told := func(family string) float64 {
		s, err := g.scrape()
		product.Must(t, err)
		return s.sum("headgate_proxy_"+family, `upstream="default/flapping/80"`)
	}
	product.Until(g.t, "peers died, were ejected and returned", func() bool {
		return died.Load() >= deaths && told("ejections_total") >= 3 && told("returns_total") >= 3
	})
	requests, took := l.stop()
	stop()
	flaps.Wait()
	steady.die()

	// Only attempts that reached an endpoint count against the budget. A refused connection causes no load.
	attempts := got.total()
	// The budget is 20% of the requests plus three retries per second. Add two seconds for the partial first and last second.
	most := float64(requests)*1.2 + 3*(took.Seconds()+2)
	retries, denied := told("retries_total"), told("retries_denied_total")
	t.Logf("%d deaths, %d attempts; metrics: %v retries, %v denied, %v ejections, %v returns", died.Load(), attempts, retries, denied,
		told("ejections_total"), told("returns_total"))
	if float64(attempts) > most {
		t.Errorf("%d requests were %d attempts, the budget allows %.0f", requests, attempts, most)
	}
	if retries == 0 || told("returns_total") > told("ejections_total") {
		t.Errorf("%v retries, %v returns of %v ejections", retries, told("returns_total"), told("ejections_total"))
	}
}
