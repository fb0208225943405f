package balancing_test

import (
	"fmt"
	"io"
	"net/http"
	"sync"
	"testing"

	"headgate/test/kit/product"
)

// limitAnnotations returns Service annotations that limit the concurrent requests per pod. Excess requests wait in a queue of the
// given size. TestBalancing runs the scenarios in this file, with clients that are spread over the nginx workers.
func limit(perPod, queue int) string {
	return fmt.Sprintf(`headgate.io/max-requests-per-peer: "%d", headgate.io/queue: "%d", headgate.io/queue-timeout: 1m`, perPod, queue)
}

func queueServesInOrderOfArrival(s *site) {
	const size = 12
	release := make(chan struct{})
	arrivals := make(chan string, 2*size)
	p := s.pod(func(w http.ResponseWriter, r *http.Request) {
		arrivals <- r.URL.Path
		s.respondAfter(release)(w, r)
	})
	s.serve(limit(1, size), p)
	clients := s.clients(size + 4)
	// The first request reaches the pod, the next ones fill the queue, and the last three are rejected.
	admitted := clients[:size+1]
	for i, c := range admitted {
		c.send(fmt.Sprint("/", i))
		s.awaitRequests(p, 1)
		s.await("queued", i)
	}
	for _, c := range clients[size+1:] {
		s.expect("a request beyond the queue", c.get("/"), 503)
	}
	close(release)
	for i, c := range admitted {
		if status := c.status(); status != 200 {
			s.t.Fatalf("request %d got %d", i, status)
		}
		if path := <-arrivals; path != fmt.Sprint("/", i) {
			s.t.Errorf("%s was served in position %d", path, i)
		}
	}
}

func queueServesEverybodyUnderLoad(s *site) {
	release := make(chan struct{})
	p := s.pod(s.respondAfter(release))
	s.serve(limit(4, 200), p)
	var all sync.WaitGroup
	defer all.Wait()
	for _, c := range s.clients(32) {
		all.Go(func() {
			for range 10 {
				s.expect("a queued request", c.get("/"), 200)
			}
		})
	}
	s.awaitRequests(p, 4)
	s.await("queued", 28)
	close(release)
	all.Wait()
	s.expect("requests at the pod at once", int(p.peak.Load()), 4)
}

// abortedRequestsStillCount disconnects two clients whose requests are at the pod, and one whose request is queued. The queued request
// is dropped. The other two keep counting against the limit, because the pod is still working on them.
func abortedRequestsStillCount(s *site) {
	release := make(chan struct{})
	p := s.pod(s.respondAfter(release))
	s.ingressAnnotations = streamUploads
	s.serve(limit(2, 10), p)
	clients := s.clients(4)
	clients[0].send("/")
	clients[1].send("/", "Content-Length: 4")
	s.awaitRequests(p, 2)
	_, _ = io.WriteString(clients[1], "body")
	clients[2].send("/")
	clients[3].send("/")
	s.await("queued", 2)
	for _, c := range clients[:3] {
		_ = c.Close()
	}
	s.await("queued", 1)
	s.expect("requests in flight", s.count("inFlight"), 2)
	close(release)
	s.expect("the client that waited", clients[3].status(), 200)
	s.expect("requests at the pod", int(p.requests.Load()), 3)
	s.expect("requests at the pod at once", int(p.peak.Load()), 2)
}

// abortedStreamFreesItsCapacity checks that a request stops counting if its client has left and the pod has started the response.
func abortedStreamFreesItsCapacity(s *site) {
	p := s.pod(func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).Flush()
		s.hang(w, r)
	})
	s.ingressAnnotations = waitAnHour
	s.serve(limit(1, 1), p)
	c := s.client()
	c.send("/")
	s.awaitRequests(p, 1)
	_ = c.Close()
	s.await("inFlight", 0)
}

// idleConnectionsStayWithinTheLimit checks that keepalive connections do not exceed a pod's concurrency limit. If the limit is too low
// for each worker to keep a connection, the proxy sends "Connection: close".
func idleConnectionsStayWithinTheLimit(s *site) {
	small := s.pod(func(_ http.ResponseWriter, r *http.Request) {
		if r.Close != (s.workers > 1) {
			s.t.Errorf("the request has Connection: %q", r.Header.Get("Connection"))
		}
	})
	s.serve(limit(4, 10), small)
	clients := s.clients(16)
	for _, c := range clients {
		s.expect("a request", c.get("/"), 200)
	}
	product.Until(s.t, "at most 4 connections are open", func() bool { return small.connections.Load() <= 4 })

	large := s.pod(respond)
	s.serve(limit(100, 10), large)
	for range 5 {
		s.expect("a request", clients[0].get("/"), 200)
	}
	s.expect("keepalive connections under a high limit", int(large.connections.Load()), 1)
}

// surplusIdleConnectionsAreClosed checks that all workers together keep only one idle connection to each pod, and that requests still
// succeed afterwards.
func hostKeepsOneUnusedConnectionForEachPod(s *site) {
	first := s.pod(respond)
	second := s.pod(respond)
	s.serve("", first, second)
	clients := s.clients(16)
	useBothPods := func() {
		for _, c := range clients {
			s.expect("a request", c.get("/"), 200)
			s.expect("a request", c.get("/"), 200)
		}
	}
	useBothPods()
	product.Until(s.t, "each pod has one connection left", func() bool {
		return first.connections.Load() == 1 && second.connections.Load() == 1
	})
	clients = s.clients(16)
	useBothPods()
}

// Each worker needs a slot in the shared counters, and limits must also work for slots beyond the first 256. To reach those slots, the
// test reloads nginx eight times with 40 workers, and keeps the old workers alive with open WebSockets.
func TestLimitsHoldAfterEightReloads(t *testing.T) {
	g := startGateway(t, 40, "")
	g.loadProfiles(t) // a ninth reload would end the oldest workers
	sockets := g.site(t, "sockets")
	sockets.ingressAnnotations = waitAnHour
	sockets.serve("", sockets.pod(acceptWebSocket))
	for range 8 {
		for _, c := range sockets.clients(3 * g.workers / 2) {
			sockets.expect("a WebSocket", c.openWebSocket(), 101)
		}
		g.reload(t)
	}
	running := len(product.Children(t, g.Status(t).Proxy.MasterPID))
	t.Logf("%d workers are running", running)
	if running <= 256 {
		t.Fatal("too few old workers have a WebSocket")
	}
	queueServesEverybodyUnderLoad(g.site(t, "load"))
	queueServesInOrderOfArrival(g.site(t, "order"))
	onlyFailuresInARowEject(g.site(t, "failures"))
	retryBudgetIsShared(g.site(t, "retries"))
}
