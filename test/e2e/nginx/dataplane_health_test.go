package nginx_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"headgate/gateway/model"
)

// defaultRequest returns a GET request for http://a.test/.
func dpGet() dpRequest { return dpRequest{host: "a.test", path: "/"} }

// The proxy ejects a peer (a backend endpoint) after three consecutive failures, which means that it stops sending requests there for
// a while. When one nginx worker ejects a peer, the other worker must avoid that peer at once.
func TestEjectionIsShared(t *testing.T) {
	t.Parallel()
	good, bad := dpNewWirePeer(t, dpAnswers), dpNewWirePeer(t, dpAnswers)
	p := dpServeUpstream(t, &model.Upstream{Peers: dpWirePeers(good, bad)}, nil)
	workers := p.workerPIDs()
	for _, w := range workers { // let both workers use both peers while they are healthy
		p.only(w, func() {
			p.do(dpGet())
			p.do(dpGet())
		})
	}
	if n := bad.requests.Swap(0); n != 2 {
		t.Fatalf("the bad peer got %d requests while it was good", n)
	}
	bad.is(dpResets)
	p.only(workers[0], func() {
		for range 20 {
			if got := p.do(dpGet()); got.Status != 200 {
				t.Fatalf("%d", got.Status)
			}
		}
	})
	const tries = 1 + 3 // the first failure is on a reused connection, so it does not count
	if n := bad.requests.Load(); n != tries {
		t.Fatalf("the bad peer got %d requests, want %d", n, tries)
	}
	p.only(workers[1], func() {
		for range 20 {
			if got := p.do(dpGet()); got.Status != 200 {
				t.Fatalf("%d", got.Status)
			}
		}
	})
	if n := bad.requests.Load(); n != tries {
		t.Errorf("the other worker sent it %d more", n-tries)
	}
	if s := p.peers(); s.ejected() != 1 || s.Panic {
		t.Errorf("%+v", s)
	}
	line := fmt.Sprintf("endpoint %s of %s failed 3 times in a row: ejected for ", bad.address, dpUpstreamID)
	if n := strings.Count(p.errorLog(), line); n != 1 {
		t.Errorf("%q appears %d times in the log", line, n)
	}
}

// When its ejection expires, a peer receives requests again, and the proxy logs its return exactly once.
func TestEjectedPeerReturns(t *testing.T) {
	t.Parallel()
	good, bad := dpNewWirePeer(t, dpAnswers), dpNewWirePeer(t, dpResets)
	p := dpServeUpstream(t, &model.Upstream{
		Peers: dpWirePeers(good, bad), Ejection: model.Ejection{Failures: 1, Base: 300 * time.Millisecond},
	}, nil)
	for bad.requests.Load() == 0 {
		p.do(dpGet())
	}
	bad.is(dpAnswers)
	line := fmt.Sprintf("endpoint %s of %s is back after its ejection", bad.address, dpUpstreamID)
	// The workers must notice the expiry without any request.
	p.eventually("the peer's return is logged", func() error {
		if !strings.Contains(p.errorLog(), line) {
			return fmt.Errorf("%+v", p.peers())
		}
		return nil
	})
	before := bad.requests.Load()
	for range 4 {
		p.do(dpGet())
	}
	if bad.requests.Load() == before {
		t.Error("the peer gets no requests after its return")
	}
	if n := strings.Count(p.errorLog(), line); n != 1 {
		t.Errorf("the return is logged %d times", n)
	}
}

// An error status counts as a failure only if Ejection.Statuses lists it. The client receives that response in either case.
func TestStatusesEject(t *testing.T) {
	t.Parallel()
	good, bad := dpNewWirePeer(t, dpAnswers), dpNewWirePeer(t, dpAnswers)
	bad.status.Store(503)
	u := model.Upstream{Peers: dpWirePeers(good, bad)}
	p := dpServeUpstream(t, &u, nil)
	count := func() (bad503 int) {
		for range 12 {
			if p.do(dpGet()).Status == 503 {
				bad503++
				p.idle()
			}
		}
		return bad503
	}
	if n := count(); n < 5 {
		t.Errorf("%d of 12 requests got the peer's 503", n)
	}
	if n := p.peers().ejected(); n != 0 {
		t.Errorf("%d peers were ejected by a status that is not listed", n)
	}
	chosen := u
	chosen.Ejection = model.Ejection{Failures: 2, Statuses: []uint16{503}}
	p.setUpstream(&chosen)
	if n := count(); n != 2 {
		t.Errorf("%d requests got 503 before the peer was ejected, want 2", n)
	}
}

// If more than half of the peers are ejected, the balancer enters panic mode, in which it uses all peers again.
func TestPanic(t *testing.T) {
	t.Parallel()
	peers := []*dpWirePeer{dpNewWirePeer(t, dpAnswers), dpNewWirePeer(t, dpAnswers), dpNewWirePeer(t, dpAnswers)}
	p := dpServeUpstream(t, &model.Upstream{
		Peers: dpWirePeers(peers...), Ejection: model.Ejection{Failures: 1, Base: time.Minute, Statuses: []uint16{500}},
	}, nil)
	peers[0].status.Store(500)
	peers[1].status.Store(500)
	for range 12 {
		p.do(dpGet())
	}
	p.idle()
	if s := p.peers(); s.ejected() != 2 || !s.Panic {
		t.Fatalf("%+v", s)
	}
	var before []int64
	for _, peer := range peers {
		before = append(before, peer.requests.Load())
	}
	for range 12 {
		p.do(dpGet())
	}
	for i, peer := range peers {
		if peer.requests.Load() == before[i] {
			t.Errorf("peer %d gets no requests in panic", i)
		}
	}
}

// A peer that a health check has marked as down gets no requests, unless all peers are down.
func TestDownPeers(t *testing.T) {
	t.Parallel()
	up, down := dpNewWirePeer(t, dpAnswers), dpNewWirePeer(t, dpAnswers)
	u := model.Upstream{Peers: dpWirePeers(up, down)}
	u.Peers[1].Down = true
	p := dpServeUpstream(t, &u, nil)
	for range 8 {
		p.do(dpGet())
	}
	if n := down.requests.Load(); n != 0 {
		t.Errorf("a peer that is down got %d requests", n)
	}
	all := model.Upstream{Peers: dpWirePeers(up, down)}
	all.Peers[0].Down, all.Peers[1].Down = true, true
	p.setUpstream(&all)
	for range 8 {
		if got := p.do(dpGet()); got.Status != 200 {
			t.Errorf("all are down: %d", got.Status)
		}
	}
	if down.requests.Load() == 0 || up.requests.Load() == 8 {
		t.Error("both peers should get requests when both are down")
	}
}

// A new peer starts with a small share of the requests, and reaches its full share when the slow start ends.
func TestSlowStart(t *testing.T) {
	t.Parallel()
	old, young := dpNewWirePeer(t, dpAnswers), dpNewWirePeer(t, dpAnswers)
	u := model.Upstream{Peers: dpWirePeers(old), SlowStart: 10 * time.Minute}
	p := dpServeUpstream(t, &u, nil)
	workers := p.workerPIDs()
	for _, w := range workers {
		p.only(w, func() { p.do(dpGet()) })
	}
	both := u
	both.Peers = dpWirePeers(old, young)
	p.setUpstream(&both)
	const n = 300
	for range n {
		p.do(dpGet())
	}
	// The new peer starts at a tenth of the normal weight, so about 27 requests are expected. 100 is 14 standard deviations above that.
	if got := young.requests.Load(); got == 0 || got > 100 {
		t.Errorf("the new peer got %d of %d requests", got, n)
	}
	third := dpNewWirePeer(t, dpAnswers)
	quick := u
	quick.SlowStart, quick.Peers = 200*time.Millisecond, dpWirePeers(old, third)
	p.setUpstream(&quick)
	p.eventually("the new peer has its full share", func() error {
		p.do(dpGet())
		for _, peer := range p.peers().Peers {
			if peer.Share != 1 {
				return fmt.Errorf("%+v", peer)
			}
		}
		return nil
	})
	before := third.requests.Load()
	for range 20 {
		p.do(dpGet())
	}
	if got := third.requests.Load() - before; got < 8 {
		t.Errorf("after its slow start it gets %d of 20 requests", got)
	}
}
