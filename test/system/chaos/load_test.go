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

// target is what the load asks for, and what must come back.
type target struct {
	url  string // http://host/ or https://host/
	want string // the whole body
}

// traffic is load of which a request may fail only while a part of its path is being killed.
type traffic struct {
	*load.Generator
	t *testing.T

	mu      sync.Mutex // guards what follows
	kills   []interval // of parts that requests pass through
	outages []interval // times in which nothing listened
}

type interval struct {
	from, to time.Time
}

func (i interval) touches(from, to time.Time) bool { return !to.Before(i.from) && !from.After(i.to) }

// The rates of the load, in requests a second.
const (
	busy   = 500 // some requests are in flight whenever the proxy is disturbed
	steady = 50  // for faults of the source, which last for many seconds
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

// get fails unless the answer is 200 with that body.
func get(client *http.Client, url, want string) error {
	return load.Get(context.Background(), client, url).Expect(want)
}

// kill runs f, which kills something that requests pass through. What is under way between its start and its end may fail.
func (l *traffic) kill(f func()) {
	from := time.Now()
	f()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.kills = append(l.kills, interval{from, time.Now()})
}

// outage runs f, at whose start nothing listens any more and at whose end something does again. Until then nobody can
// be connected.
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

// stop ends the load and fails the test for each request that had no reason to fail.
func (l *traffic) stop() {
	l.t.Helper()
	l.awaitRequests(40) // the load goes on a moment after the last event
	s := l.Stop()
	excused, outage := 0, 0
	for _, f := range s.Failures {
		switch {
		case under(l.kills, f):
			excused++
		case under(l.outages, f) && refused(f.Err):
			outage++
		default:
			l.t.Errorf("%s failed without a part of its way being killed, after %v: %v", f.URL, f.Came.Sub(f.Sent), f)
		}
	}
	var down time.Duration
	for _, o := range l.outages {
		down += o.to.Sub(o.from)
	}
	l.t.Logf("%d requests, %d failed in flight in what was killed, %d while nothing listened (%v)",
		s.Requests, excused, outage, down.Round(time.Millisecond))
}

// under reports whether a request was on its way within one of the intervals.
func under(list []interval, f load.Answer) bool {
	for _, i := range list {
		if i.touches(f.Sent, f.Came) {
			return true
		}
	}
	return false
}

// refused: the connection was not accepted by anybody. A reset says the same: before a cold start nginx -t binds the
// ports and listens for some milliseconds, and what was queued there is reset when it ends.
func refused(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ECONNRESET)
}
