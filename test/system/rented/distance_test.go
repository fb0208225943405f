package rented

import (
	"cmp"
	"errors"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/test/kit/netns"
	"headgate/test/kit/product"
)

func (l *lab) testCalm(t *testing.T) {
	duration, err := time.ParseDuration(cmp.Or(os.Getenv("RENTED_CALM"), "40s"))
	product.Must(t, err)
	logged := map[*server]int{}
	for _, s := range l.servers() {
		logged[s] = len(s.log("headgate-vip"))
	}
	l.edge2Line.disturb(t, netns.Fault{Delay: 35 * time.Millisecond, Loss: 0.01})
	hold(t, duration, func() error { return l.expectOnly(t, l.servers()...) })
	for _, s := range l.servers() {
		for line := range strings.Lines(s.log("headgate-vip")[logged[s]:]) {
			if strings.Contains(line, "WARN") || strings.Contains(line, "state of a host changed") {
				t.Errorf("%s raised a false alarm: %s", s.Name, line)
			}
		}
	}
}

func (l *lab) testIdleConnections(t *testing.T) {
	const parallel, pages = 6, 4 // A browser opens six connections.
	l.edge1.configure(t, "upstreamKeepAlive: {timeout: 60s}", "headgate reload")
	loadPage := func() (opened int) {
		replies, errs := make([]reply, parallel), make([]error, parallel)
		var running sync.WaitGroup
		for i := range parallel {
			running.Go(func() { errs[i] = l.get(t, l.edge1.public, "http://single.example.com/").Decode(&replies[i]) })
		}
		running.Wait()
		product.Must(t, errors.Join(errs...))
		return len(slices.DeleteFunc(replies, func(r reply) bool { return !r.IsFirst }))
	}
	await(t, func() error {
		loadPage()
		time.Sleep(2 * time.Second) // outlasts the default timeout
		if loadPage() == parallel {
			return errors.New("the workers with the longer timeout have not started")
		}
		return nil
	})
	for range 60 { // Each worker has its own connections, and the kernel picks a worker at random.
		loadPage()
	}
	opened := 0
	for range pages {
		time.Sleep(11 * time.Second) // The workers close their surplus connections within 10 s.
		opened += loadPage()
	}
	t.Logf("%d of %d requests opened a connection", opened, pages*parallel)
	if opened > pages*parallel/10 {
		t.Error("want at most a tenth")
	}
}

func (l *lab) testLongRoundTrip(t *testing.T) {
	l.edge1.startHAProxy(t, ":8001")
	l.homeLine.disturb(t, netns.Fault{Delay: 300 * time.Millisecond})
	measure := func(address string) time.Duration {
		began := time.Now()
		product.Must(t, l.get(t, address, "http://single.example.com/").Expect(http.StatusOK))
		return time.Since(began)
	}
	// Six rounds span a probe of the nodes. HAProxy's turn outlasts headgate's idle connection, so both must open one.
	var own, haproxy time.Duration
	const rounds = 6
	for range rounds {
		haproxy += measure(l.edge1.public + ":8001")
		own += measure(l.edge1.public)
	}
	ratio := float64(own) / float64(haproxy)
	t.Logf("a request takes %s, and %s with HAProxy: a ratio of %.2f", own/rounds, haproxy/rounds, ratio)
	if ratio > 1.5 {
		t.Error("want a ratio of at most 1.5")
	}
}
