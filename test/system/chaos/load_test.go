package chaos

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"headgate/bench/load"
	"headgate/test/kit/product"
)

// target is a URL that the clients request, and the response that they expect.
type target struct {
	url  string // http://host/ or https://host/
	want string
}

// traffic is the client load during a chaos scenario. The scenario records when it kills nginx processes, and requests may fail only
// in those intervals.
type traffic struct {
	*load.Generator
	t *testing.T

	mu      sync.Mutex // guards the fields below
	kills   []interval // when processes that handle requests were being killed
	outages []interval // when no process was listening
}

type interval struct {
	from, to time.Time
}

func (i interval) touches(from, to time.Time) bool { return !to.Before(i.from) && !from.After(i.to) }

// The rates of the load, in requests a second.
const (
	busy   = 500 // keeps some requests in flight whenever nginx is disturbed
	steady = 50  // for faults of the API server, which last many seconds
)

func (g *gateway) loadConfig() load.Config {
	return load.Config{Address: g.HTTP, TLSAddress: g.HTTPS, Rate: float64(g.rate), Workers: 4, Timeout: 15 * time.Second, ConnectTimeout: 5 * time.Second}
}

// startLoad begins to request the targets in turn. The test must call stop.
func (g *gateway) startLoad(targets ...target) *traffic {
	t, c := g.t, g.loadConfig()
	c.URL = func(n int64) string { return targets[int(n)%len(targets)].url }
	c.Good = func(a load.Answer) bool {
		return a.Status == http.StatusOK && slices.Contains(targets, target{a.URL, a.Body})
	}
	l := &traffic{Generator: load.StartClients(t.Context(), c), t: t}
	t.Cleanup(func() { l.Stop() })
	return l
}

// get returns an error unless the response has status 200 and the wanted body.
func get(client *http.Client, url, want string) error {
	return load.Get(context.Background(), client, url).Expect(want)
}

// allowInFlightFailures runs action, which kills processes that handle requests. Any request that is in flight meanwhile may fail.
func (l *traffic) kill(f func()) {
	from := time.Now()
	f()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.kills = append(l.kills, interval{from, time.Now()})
}

// allowOutage runs action, which stops nginx and starts it again. Connections may be refused meanwhile.
func (l *traffic) outage(f func()) {
	from := time.Now()
	f()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.outages = append(l.outages, interval{from, time.Now()})
}

// awaitRequests returns once n more requests were answered.
func (l *traffic) awaitRequests(n int) {
	l.t.Helper()
	product.Must(l.t, l.Await(n, product.WaitTimeout))
}

// stopAndCheck ends the load, and fails the test for each failed request that no recorded kill or outage explains.
func (l *traffic) stop() {
	l.t.Helper()
	l.awaitRequests(40) // catches failures shortly after the last event
	s := l.Stop()
	excused, outage := 0, 0
	for _, f := range s.Failures {
		switch {
		case under(l.kills, f):
			excused++
		case under(l.outages, f) && refused(f.Err):
			outage++
		default:
			l.t.Errorf("%s failed outside any kill or outage, after %v: %v", f.URL, f.Came.Sub(f.Sent), f)
		}
	}
	var down time.Duration
	for _, o := range l.outages {
		down += o.to.Sub(o.from)
	}
	l.t.Logf("%d requests, %d failed in flight in killed processes, %d while nothing listened (%v)",
		s.Requests, excused, outage, down.Round(time.Millisecond))
}

// wasInFlightDuring reports whether the request's lifetime overlaps one of the intervals.
func under(list []interval, f load.Answer) bool {
	for _, i := range list {
		if i.touches(f.Sent, f.Came) {
			return true
		}
	}
	return false
}

// isConnectionRefused reports whether no server accepted the connection. A reset also counts: before nginx starts, `nginx -t` listens
// on the ports for some milliseconds, and the queued connections are reset when it exits.
func refused(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ECONNRESET)
}
