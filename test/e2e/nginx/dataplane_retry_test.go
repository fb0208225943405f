package nginx_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// withShortTimeouts returns a route option for backends (peers) that never respond.
func withShortTimeouts(tries int) func(*model.Route) {
	return func(r *model.Route) {
		r.Timeouts = model.Timeouts{Connect: time.Second, Send: time.Second, Read: 100 * time.Millisecond}
		r.Retry.Tries = tries
	}
}

// withLongTimeouts returns a route option for peers that do respond, and must not time out on a busy machine.
func withLongTimeouts(tries int) func(*model.Route) {
	return func(r *model.Route) {
		r.Timeouts = model.Timeouts{Connect: 30 * time.Second, Send: 30 * time.Second, Read: 30 * time.Second}
		r.Retry.Tries = tries
	}
}

// unrestrictedUpstream keeps sending a bad peer its full share of the requests.
func unrestrictedUpstream(peers ...model.Peer) *model.Upstream {
	return &model.Upstream{
		Algorithm: model.RoundRobin, Peers: peers, Ejection: model.Ejection{Off: true}, Budget: model.RetryBudget{Unlimited: true},
	}
}

// Requests alternate between a good and a bad peer. A failed request is retried on the other peer, except for a POST that the bad peer
// may have received. RetryNonIdempotent lifts that exception.
func TestRetries(t *testing.T) {
	t.Parallel()
	resend := model.Profile{RetryNonIdempotent: true}
	for name, c := range map[string]struct {
		behavior  peerBehavior
		refuses   bool
		method    string
		profile   model.Profile
		status    int // the client's status for a request that reaches the bad peer first
		wantRetry bool
	}{
		"refused GET":                {refuses: true, method: "GET", status: 200, wantRetry: true},
		"refused POST":               {refuses: true, method: "POST", status: 200, wantRetry: true},
		"silent GET":                 {behavior: peerHangs, method: "GET", status: 200, wantRetry: true},
		"silent POST":                {behavior: peerHangs, method: "POST", status: 504},
		"reset GET":                  {behavior: peerResets, method: "GET", status: 200, wantRetry: true},
		"reset POST":                 {behavior: peerResets, method: "POST", status: 502},
		"reset POST, may be resent":  {behavior: peerResets, method: "POST", profile: resend, status: 200, wantRetry: true},
		"silent POST, may be resent": {behavior: peerHangs, method: "POST", profile: resend, status: 200, wantRetry: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			good, bad := startFakePeer(t, peerResponds), startFakePeer(t, c.behavior)
			peers := modelPeers(good, bad)
			if c.refuses {
				peers[1].Address = refusingAddress(t)
			}
			p := serveUpstream(t, unrestrictedUpstream(peers...), func(r *model.Route) {
				withLongTimeouts(3)(r)
				if c.behavior == peerHangs {
					r.Timeouts.Read = 5 * time.Second // the good peer must beat this timeout too, even on a busy machine
				}
				r.Profile = c.profile
			}, resend)
			var pending []<-chan asyncResult // concurrent, so that the test waits for the read timeout only once
			for range 8 {
				r := testRequest{host: "a.test", path: "/", method: c.method}
				if c.method == "POST" {
					r.body = strings.NewReader("body")
				}
				pending = append(pending, p.sendAsync(r))
			}
			statuses := map[int]int64{}
			for _, result := range pending {
				got := <-result
				product.Must(t, got.err)
				statuses[got.Status]++
			}
			if c.wantRetry {
				if statuses[200] != 8 {
					t.Errorf("responses by status: %v, want all 8 to succeed", statuses)
				}
			} else if statuses[c.status] < 3 || statuses[200] < 3 {
				t.Errorf("responses by status: %v, want about half each of %d and 200", statuses, c.status)
			}
			if got, want := good.requests.Load(), statuses[200]; got != want {
				t.Errorf("the good peer got %d requests for %d answers", got, want)
			}
			// Without retries, the bad peer must have received exactly the requests that have failed.
			got, failed := bad.requests.Load(), 8-statuses[200]
			if !c.refuses && !c.wantRetry && got != failed {
				t.Errorf("the bad peer got %d requests, %d of 8 were answered by the other", got, statuses[200])
			}
		})
	}
}

// Once a response has started to reach the client, the request is not retried, even if the response is truncated.
func TestBrokenOffAnswer(t *testing.T) {
	t.Parallel()
	good, bad := startFakePeer(t, peerResponds), startFakePeer(t, peerTruncates)
	p := serveUpstream(t, unrestrictedUpstream(modelPeers(good, bad)...), nil)
	broken := 0
	for range 8 {
		if _, err := p.trySend(t.Context(), defaultRequest()); err != nil {
			broken++
			if !strings.Contains(err.Error(), io.ErrUnexpectedEOF.Error()) {
				t.Errorf("%v", err)
			}
		}
	}
	if broken < 3 {
		t.Errorf("%d of 8 responses were truncated, want about half", broken)
	}
	if got := bad.requests.Load(); got != int64(broken) {
		t.Errorf("the bad peer got %d requests for %d truncated responses", got, broken)
	}
	if got := good.requests.Load(); got != int64(8-broken) {
		t.Errorf("the good peer got %d requests for %d complete responses", got, 8-broken)
	}
}

// When all peers fail, the retries stay within the retry budget. If the budget denies a retry, the client gets the status of the real
// failure: 502 after a reset, and 504 after a timeout.
func TestRetryBudget(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		behavior    peerBehavior
		status      int
		concurrency int
	}{
		"reset":  {behavior: peerResets, status: 502, concurrency: 1},
		"resets": {behavior: peerResets, status: 502, concurrency: 20},
		"silent": {behavior: peerHangs, status: 504, concurrency: 20},
	} {
		t.Run(name, func(t *testing.T) {
			peers := []*fakePeer{startFakePeer(t, c.behavior), startFakePeer(t, c.behavior), startFakePeer(t, c.behavior)}
			timeouts := withLongTimeouts(3)
			if c.behavior == peerHangs {
				timeouts = withShortTimeouts(3)
			}
			p := serveUpstream(t, &model.Upstream{Peers: modelPeers(peers...)}, timeouts)
			const requestCount = 300
			begun := time.Now()
			var wrongStatus atomic.Int64
			for range requestCount / c.concurrency {
				var wave sync.WaitGroup
				for range c.concurrency {
					wave.Go(func() {
						res, err := p.trySend(t.Context(), defaultRequest())
						switch {
						case err != nil:
							t.Errorf("the request failed: %v", err)
						case res.Status != 502 && res.Status != 504:
							t.Errorf("status %d, want 502 or 504", res.Status)
						case res.Status != c.status:
							wrongStatus.Add(1)
						}
					})
				}
				wave.Wait()
			}
			seconds := time.Since(begun).Seconds()
			var attempts int64
			for _, peer := range peers {
				attempts += peer.requests.Load()
			}
			// The default budget is 20% of the requests plus three retries per second. Two extra seconds cover the partial seconds at both ends.
			if maxAttempts := requestCount*1.2 + 3*(seconds+2); float64(attempts) > maxAttempts {
				t.Errorf("%d attempts for %d requests in %.2f s, at most %.0f are allowed", attempts, requestCount, seconds, maxAttempts)
			}
			if attempts < requestCount*1.1 {
				t.Errorf("%d attempts for %d requests: hardly any retries", attempts, requestCount)
			}
			if wrongStatus.Load() > 0 {
				t.Errorf("%d of %d requests got another error than %d", wrongStatus.Load(), requestCount, c.status)
			}
		})
	}
}

// No retry starts after Retry.Total has passed; 0 means no limit. Each attempt takes 100 ms, or more on a busy machine.
func TestRetryTotal(t *testing.T) {
	t.Parallel()
	for total, want := range map[time.Duration]struct{ minAttempts, maxAttempts int64 }{
		50 * time.Millisecond:  {minAttempts: 1, maxAttempts: 1},
		150 * time.Millisecond: {minAttempts: 1, maxAttempts: 2},
		product.WaitTimeout:    {minAttempts: 3, maxAttempts: 3}, // a limit that is never reached
		0:                      {minAttempts: 3, maxAttempts: 3},
	} {
		t.Run(total.String(), func(t *testing.T) {
			peers := []*fakePeer{startFakePeer(t, peerHangs), startFakePeer(t, peerHangs), startFakePeer(t, peerHangs)}
			p := serveUpstream(t, unrestrictedUpstream(modelPeers(peers...)...), func(r *model.Route) {
				withShortTimeouts(3)(r)
				r.Retry.Total = total
			})
			if got := p.send(defaultRequest()).Status; got != 504 {
				t.Errorf("%d, want 504", got)
			}
			p.eventually("the peers have read their requests", func() error {
				if n := peers[0].requests.Load() + peers[1].requests.Load() + peers[2].requests.Load(); n < want.minAttempts {
					return fmt.Errorf("%d attempts, want at least %d", n, want.minAttempts)
				}
				return nil
			})
			var attempts int64
			for _, peer := range peers {
				attempts += peer.requests.Load()
				if n := peer.requests.Load(); n > 1 {
					t.Errorf("a peer was tried %d times", n)
				}
			}
			if attempts < want.minAttempts || attempts > want.maxAttempts {
				t.Errorf("%d attempts, want %d to %d", attempts, want.minAttempts, want.maxAttempts)
			}
		})
	}
}

// If a reused keep-alive connection turns out to be closed, the request is retried, even if the upstream has only that one peer.
func TestRetryAfterPeerClosesKeepAliveConnection(t *testing.T) {
	t.Parallel()
	peer := startFakePeer(t, peerResponds)
	p := serveUpstream(t, &model.Upstream{Peers: modelPeers(peer)}, nil)
	p.awaitRetryProbe() // after its start, nginx needs a moment until it can make this kind of retry
	// Each worker has its own pool of keep-alive connections.
	for _, w := range p.workerPIDs() {
		p.onWorker(w, func() {
			if got := p.send(defaultRequest()); got.Status != 200 {
				t.Fatalf("%d", got.Status)
			}
			peer.setBehavior(peerResetsOnce)
			if got := p.send(defaultRequest()); got.Status != 200 {
				t.Errorf("after the peer closed a kept connection: %d", got.Status)
			}
		})
	}
	if s := p.peerReport(); s.ejected() != 0 {
		t.Errorf("the peer was ejected: %+v", s)
	}
	// Each of the two workers sends three requests: the first request, the request that is reset, and its retry.
	if n := peer.requests.Load(); n != 6 {
		t.Errorf("the peer got %d requests, want 6: %s", n, fmt.Sprint(p.peerReport()))
	}
}

// A healthy peer can lose all its keep-alive connections at once, for example when a firewall restarts. An attempt on such a dead
// connection must count neither against the route's attempts nor against the retry budget. So the next request must succeed, although only
// one attempt and a tiny budget are configured. The peer must not be ejected.
func TestManyDroppedConnections(t *testing.T) {
	t.Parallel()
	const poolSize = 12
	peer := startFakePeer(t, peerResponds)
	u := &model.Upstream{Peers: modelPeers(peer), Budget: model.RetryBudget{Percent: 1, MinPerSecond: 1}}
	p := serveUpstream(t, u, withLongTimeouts(1))
	p.awaitRetryProbe()
	p.onWorker(p.workerPIDs()[0], func() {
		// Fill the keep-alive pool. While the peer holds the requests, each of them needs its own connection.
		peer.setBehavior(peerHoldsRequests)
		var held []<-chan asyncResult
		for range poolSize {
			held = append(held, p.sendAsync(defaultRequest()))
		}
		p.waitHeld(peer, poolSize)
		peer.setBehavior(peerResponds)
		peer.release()
		expectStatuses(t, held, 200)
		peer.connectionEpoch.Add(1)
		if got := p.send(defaultRequest()); got.Status != 200 {
			t.Errorf("after the peer dropped %d kept connections: %d", poolSize, got.Status)
		}
	})
	if s := p.peerReport(); s.ejected() != 0 || s.Peers[0].Failures != 0 {
		t.Errorf("want no ejection and no counted failure: %+v", s)
	}
}

// awaitRetryProbe waits until the workers can retry a request whose keep-alive connection was closed.
//
// Most builds of nginx make that retry by themselves. In the others, headgate's Lua code must ask for it. To find out which build it has,
// each worker sends a probe to an internal server at retry.sock when it starts. This function sends the same probe.
func (p *testProxy) awaitRetryProbe() {
	p.t.Helper()
	client := httpclient.Unix(p.dir + "/retry.sock")
	oneWorker := client.Transport() // reuses its connection, so that every probe reaches the same worker
	defer oneWorker.CloseIdleConnections()
	for {
		r := client.Do(p.t.Context(), httpclient.Request{URL: "http://retry/ask", Via: oneWorker}).Must(p.t)
		if strings.Contains(r.Header.Get("Tries"), ",") {
			return // the header lists two attempts, so nginx retries by itself, and there is nothing to wait for
		}
		if r.Status == http.StatusBadGateway {
			break // nginx does not retry by itself, so wait below until the workers have found that out too
		}
		// Any other response means that no connection has been reused yet, so ask again.
	}
	// A worker logs "nginx takes back the retry after a closed connection" once it knows that Lua has to ask for the retry.
	p.eventually("all workers have logged the result of the probe", func() error {
		if n := strings.Count(p.errorLog(), "takes back the retry"); n < len(p.workerPIDs()) {
			return fmt.Errorf("%d have", n)
		}
		return nil
	})
}
