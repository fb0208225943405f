package nginx_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"headgate/gateway/model"
)

func defaultRequest() testRequest { return testRequest{host: "a.test", path: "/"} }

// sendInTurn lets each request end in its worker before the next begins. No peer then has a backlog, so the peers take turns.
func (p *testProxy) sendInTurn(count int) (statuses map[int]int) {
	p.t.Helper()
	statuses = map[int]int{}
	for range count {
		statuses[p.send(defaultRequest()).Status]++
		p.awaitIdleWorkers()
	}
	return statuses
}

// By default, three consecutive failures eject a peer. When one nginx worker ejects a peer, the other worker must avoid that peer at once.
func TestEjectionIsSharedBetweenWorkers(t *testing.T) {
	t.Parallel()
	good, bad := startFakePeer(t, peerResponds), startFakePeer(t, peerResponds) // bad starts to fail further below
	// With the route's defaults, a request that is reset is retried on the other peer, and the client still gets 200.
	p := serveUpstream(t, &model.Upstream{Algorithm: model.RoundRobin, Peers: modelPeers(good, bad)}, nil)
	workers := p.workerPIDs()
	// Let both workers use both peers while they are healthy.
	for _, w := range workers {
		p.onWorker(w, func() {
			p.send(defaultRequest())
			p.send(defaultRequest())
		})
	}
	if n := bad.requests.Swap(0); n != 2 { // round robin sends it one request from each worker
		t.Fatalf("the bad peer got %d requests while it was good", n)
	}
	bad.setBehavior(peerResets)
	p.onWorker(workers[0], func() {
		for range 20 {
			if got := p.send(defaultRequest()); got.Status != 200 {
				t.Fatalf("%d", got.Status)
			}
		}
	})
	// The first failure is on a reused connection, which the peer may just have closed as idle, so it does not count. Three more eject it.
	const failuresUntilEjection = 1 + 3
	if n := bad.requests.Load(); n != failuresUntilEjection {
		t.Fatalf("the bad peer got %d requests, want %d", n, failuresUntilEjection)
	}
	p.onWorker(workers[1], func() {
		for range 20 {
			if got := p.send(defaultRequest()); got.Status != 200 {
				t.Fatalf("%d", got.Status)
			}
		}
	})
	if n := bad.requests.Load(); n != failuresUntilEjection {
		t.Errorf("the other worker sent it %d more", n-failuresUntilEjection)
	}
	if s := p.peerReport(); s.ejected() != 1 || s.Panic {
		t.Errorf("%+v", s)
	}
	line := fmt.Sprintf("endpoint %s of %s failed 3 times in a row: ejected for ", bad.address, testUpstreamID)
	if n := strings.Count(p.errorLog(), line); n != 1 {
		t.Errorf("%q appears %d times in the log", line, n)
	}
}

// When its ejection expires, a peer receives requests again, and the proxy logs its return exactly once.
func TestEjectedPeerReturns(t *testing.T) {
	t.Parallel()
	good, bad := startFakePeer(t, peerResponds), startFakePeer(t, peerResets)
	p := serveUpstream(t, &model.Upstream{
		Peers: modelPeers(good, bad), Ejection: model.Ejection{Failures: 1, Base: 300 * time.Millisecond},
	}, nil)
	for bad.requests.Load() == 0 {
		p.send(defaultRequest())
	}
	bad.setBehavior(peerResponds)
	line := fmt.Sprintf("endpoint %s of %s is back after its ejection", bad.address, testUpstreamID)
	// The workers must notice the expiry without any request.
	p.eventually("the peer's return is logged", func() error {
		if !strings.Contains(p.errorLog(), line) {
			return fmt.Errorf("%+v", p.peerReport())
		}
		return nil
	})
	// The failed try is still in the peer's backlog, so it may give away seven turns. The ninth round covers the workers' partial ones.
	before := bad.requests.Load()
	p.sendInTurn(9 * 2)
	if bad.requests.Load() == before {
		t.Error("the peer gets no requests after its return")
	}
	if n := strings.Count(p.errorLog(), line); n != 1 {
		t.Errorf("the return is logged %d times", n)
	}
}

// An error status counts as a failure only if Ejection.Statuses lists it. The client receives that response in either case.
func TestOnlyListedStatusesEjectAPeer(t *testing.T) {
	t.Parallel()
	good, bad := startFakePeer(t, peerResponds), startFakePeer(t, peerResponds)
	bad.status.Store(503)
	u := model.Upstream{Peers: modelPeers(good, bad)}
	p := serveUpstream(t, &u, nil)
	if n := p.sendInTurn(12)[503]; n < 5 { // about half of the requests go to the bad peer
		t.Errorf("%d of 12 requests got the peer's 503", n)
	}
	if n := p.peerReport().ejected(); n != 0 {
		t.Errorf("%d peers were ejected by a status that is not listed", n)
	}
	ejectOn503 := u
	ejectOn503.Ejection = model.Ejection{Failures: 2, Statuses: []uint16{503}}
	p.setUpstream(&ejectOn503)
	if n := p.sendInTurn(12)[503]; n != 2 {
		t.Errorf("%d requests got 503 before the peer was ejected, want 2", n)
	}
}

// If more than half of the peers are ejected, the balancer enters panic mode, in which it uses all peers again.
func TestPanicModeUsesAllPeers(t *testing.T) {
	t.Parallel()
	peers := []*fakePeer{startFakePeer(t, peerResponds), startFakePeer(t, peerResponds), startFakePeer(t, peerResponds)}
	p := serveUpstream(t, &model.Upstream{
		Peers: modelPeers(peers...), Ejection: model.Ejection{Failures: 1, Base: time.Minute, Statuses: []uint16{500}},
	}, nil)
	peers[0].status.Store(500)
	peers[1].status.Store(500)
	p.sendInTurn(12)
	if s := p.peerReport(); s.ejected() != 2 || !s.Panic {
		t.Fatalf("%+v", s)
	}
	var before []int64
	for _, peer := range peers {
		before = append(before, peer.requests.Load())
	}
	p.sendInTurn(12)
	for i, peer := range peers {
		if peer.requests.Load() == before[i] {
			t.Errorf("peer %d gets no requests in panic", i)
		}
	}
}

// A peer that a health check has marked as down gets no requests, unless all peers are down.
func TestDownPeers(t *testing.T) {
	t.Parallel()
	up, down := startFakePeer(t, peerResponds), startFakePeer(t, peerResponds)
	u := model.Upstream{Peers: modelPeers(up, down)}
	u.Peers[1].Down = true
	p := serveUpstream(t, &u, nil)
	for range 8 {
		p.send(defaultRequest())
	}
	if n := down.requests.Load(); n != 0 {
		t.Errorf("a peer that is down got %d requests", n)
	}
	allDown := model.Upstream{Peers: modelPeers(up, down)}
	allDown.Peers[0].Down, allDown.Peers[1].Down = true, true
	p.setUpstream(&allDown)
	if statuses := p.sendInTurn(8); statuses[200] != 8 {
		t.Errorf("all are down: responses by status: %v", statuses)
	}
	// The peer "up" has received all 8 requests of the first loop, so a count of 8 means that it got none in the second.
	if down.requests.Load() == 0 || up.requests.Load() == 8 {
		t.Error("both peers should get requests when both are down")
	}
}

// A new peer starts with a small share of the requests, and reaches its full share when the slow start ends.
func TestSlowStart(t *testing.T) {
	t.Parallel()
	existing, added := startFakePeer(t, peerResponds), startFakePeer(t, peerResponds)
	u := model.Upstream{Peers: modelPeers(existing), UpstreamOptions: model.UpstreamOptions{SlowStart: 10 * time.Minute}}
	p := serveUpstream(t, &u, nil)
	workers := p.workerPIDs()
	for _, w := range workers { // let both workers see the upstream before the new peer joins
		p.onWorker(w, func() { p.send(defaultRequest()) })
	}
	withAddedPeer := u
	withAddedPeer.Peers = modelPeers(existing, added)
	p.setUpstream(&withAddedPeer)
	const n = 300
	for range n {
		p.send(defaultRequest())
	}
	// The new peer starts at a tenth of the normal weight, so about 27 requests are expected. 100 is 14 standard deviations above that.
	if got := added.requests.Load(); got == 0 || got > 100 {
		t.Errorf("the new peer got %d of %d requests", got, n)
	}
	// Repeat with a slow start that is short enough to wait for its end. The new peer then gets about half of the requests.
	third := startFakePeer(t, peerResponds)
	withShortSlowStart := u
	withShortSlowStart.SlowStart = 200 * time.Millisecond
	withShortSlowStart.Peers = modelPeers(existing, third)
	p.setUpstream(&withShortSlowStart)
	p.eventually("the new peer has its full share", func() error {
		p.send(defaultRequest())
		for _, peer := range p.peerReport().Peers {
			if peer.Share != 1 {
				return fmt.Errorf("%+v", peer)
			}
		}
		return nil
	})
	p.awaitIdleWorkers()
	before := third.requests.Load()
	p.sendInTurn(20)
	if got := third.requests.Load() - before; got < 8 {
		t.Errorf("after its slow start it gets %d of 20 requests", got)
	}
}
