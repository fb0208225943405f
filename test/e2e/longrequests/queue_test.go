package longrequests_test

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// fullQueue gives the site one pod with two long requests, behind which eight short ones wait.
func fullQueue(s *site) (busyPod *pod, long, waiting pending) {
	s.ruleFields = "timeouts: {request: 0s}"
	busyPod = s.startPod("busy")
	s.apply(queueOf(2), busyPod)
	long = s.begin(2, s.routeURL()+"/hold")
	s.awaitHeld(busyPod, 2)
	waiting = s.begin(8, s.routeURL())
	s.awaitQueued(8)
	return busyPod, long, waiting
}

// A scrape makes a worker apply pushes too. So these cases read no metrics between a change and the responses.
func TestWaitingRequestsFollowChangesOfTheService(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(s *site, busyPod *pod){
		"a pod is added":       func(s *site, busyPod *pod) { s.apply(queueOf(2), busyPod, s.startPod("new")) },
		"the pod is replaced":  func(s *site, _ *pod) { s.apply(queueOf(2), s.startPod("new")) },
		"the limit is removed": func(s *site, busyPod *pod) { s.apply("", busyPod) },
		"no pod is ready for a while": func(s *site, busyPod *pod) {
			s.apply(queueOf(2))
			s.apply(queueOf(2), busyPod, s.startPod("new"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, shared.Get(t))
			busyPod, long, waiting := fullQueue(s)
			change(s, busyPod)
			s.expectAll(waiting, http.StatusOK)
			busyPod.release()
			s.expectAll(long, http.StatusOK)
			s.awaitQueued(0)
		})
	}
}

func TestWaitingRequestsAreAnsweredWhenTheirServiceIsDeleted(t *testing.T) {
	t.Parallel()
	for name, before := range map[string]func(*site){
		"with its pod":  func(*site) {},
		"after its pod": func(s *site) { s.apply(queueOf(2)) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, shared.Get(t))
			busyPod, long, waiting := fullQueue(s)
			before(s)
			s.awaitQueued(8)
			s.Remove(s.name + ".yaml")
			s.expectAll(waiting, http.StatusServiceUnavailable)
			busyPod.release()
			s.expectAll(long, http.StatusOK)
		})
	}
}

func TestRequestsThatWaitInOldWorkersAreAnsweredWhenTheirServiceIsDeleted(t *testing.T) {
	t.Parallel()
	s := newSite(t, startGateway(t, ""))
	_, _, waiting := fullQueue(s)
	s.reload()
	s.Remove(s.name + ".yaml")
	s.expectAll(waiting, http.StatusServiceUnavailable)
}

func TestRequestsThatWaitInOldWorkersUseANewPod(t *testing.T) {
	t.Parallel()
	s := newSite(t, startGateway(t, ""))
	busyPod, _, waiting := fullQueue(s)
	s.reload()
	s.awaitQueued(8)
	s.apply(queueOf(2), busyPod, s.startPod("new"))
	s.expectAll(waiting, http.StatusOK)
}

func TestAStreamThatIsStoppedInAnOldWorkerFreesItsPlace(t *testing.T) {
	t.Parallel()
	s := newSite(t, startGateway(t, ""))
	s.ingressAnnotations = `nginx.ingress.kubernetes.io/proxy-read-timeout: "600"`
	p := s.startPod("model")
	s.apply(queueOf(1), p)
	stream := s.HTTPClient().Open(t, httpclient.Request{URL: s.ingressURL() + "/stream"})
	s.reload()
	waiting := s.begin(1, s.ingressURL())
	s.awaitQueued(1)
	product.Must(t, stream.Body.Close())
	s.expectAll(waiting, http.StatusOK)
}

func (s *site) reload() {
	s.t.Helper()
	before := s.Status(s.t).Proxy.Generation
	s.Configure("clientBodyTimeout: 47s")
	product.Must(s.t, s.Command("reload").Run())
	if s.Settle(s.t).Proxy.Generation == before {
		s.t.Fatal("nginx was not reloaded")
	}
}

func TestTheRequestTimeoutEndsALongWait(t *testing.T) {
	t.Parallel()
	s := newSite(t, shared.Get(t))
	s.ruleFields = "timeouts: {request: 200ms}"
	p := s.startPod("busy")
	s.apply(queueOf(1), p)
	s.begin(1, s.ingressURL()+"/hold")
	s.awaitHeld(p, 1)
	if got := s.expect(http.StatusServiceUnavailable, s.routeURL()).Header.Get("Retry-After"); got != "60" {
		t.Errorf("Retry-After is %q with a queue timeout of ten minutes", got)
	}
}

// The queue has room for more requests than the worker has connections.
func TestAQueueLeavesConnectionsForOtherServices(t *testing.T) {
	t.Parallel()
	const connections = 512
	g := startGateway(t, fmt.Sprintf("proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 1, workerConnections: %d}", connections))
	s, neighbor := newSite(t, g), newSite(t, g)
	neighbor.apply("", neighbor.startPod("quick"))
	busyPod := s.startPod("busy")
	s.ingressAnnotations = `nginx.ingress.kubernetes.io/proxy-read-timeout: "600"`
	s.apply(queueOf(1), busyPod)
	// Each batch is queued or refused before the next is sent, so that nginx never has to close a connection unread.
	const batchSize = 32
	var batches []pending
	refused := func() (n int) {
		for _, batch := range batches {
			n += len(batch.responses)
		}
		return n
	}
	for sent := batchSize; sent <= connections+2*batchSize; sent += batchSize {
		batches = append(batches, s.begin(batchSize, s.ingressURL()+"/hold"))
		s.awaitCount("queued and refused requests", sent-1, func() int { return s.metric("upstream_queued_requests") + refused() })
	}
	if queued := s.metric("upstream_queued_requests"); queued < connections/2 || queued > connections*8/10 {
		t.Errorf("%d requests wait in a worker with %d connections", queued, connections)
	}
	s.awaitCount("requests that overload protection has refused", refused(), func() int { return s.failures("overloaded") })
	for range 20 {
		neighbor.expect(http.StatusOK, neighbor.routeURL())
	}
}

// The workers share 32,768 counters, and least_conn takes one for each pod.
func TestALimitHoldsBesideAnyNumberOfPods(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	everyAddress := httptest.NewUnstartedServer(http.NotFoundHandler())
	product.Must(t, everyAddress.Listener.Close())
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp4", ":0") // the package has its own network, with only loopback
	product.Must(t, err)
	everyAddress.Listener = listener
	everyAddress.Start()
	t.Cleanup(everyAddress.Close)
	const services, podsPerService = 34, 1000
	var documents []string
	for i := range services {
		var addresses []string
		for k := range podsPerService {
			addresses = append(addresses, fmt.Sprintf("127.%d.%d.%d:%d", i+1, k/250, k%250+1, listener.Addr().(*net.TCPAddr).Port))
		}
		service := product.Service{Name: "web", Namespace: fmt.Sprint("large", i), Annotations: "headgate.io/load-balance: least_conn"}
		documents = append(documents, service.At(addresses...), product.Route{Kind: "HTTPRoute", Namespace: service.Namespace}.Manifest())
	}
	g.Write("large.yaml", documents...)
	g.Settle(t)
	s := newSite(t, g)
	for i := range services {
		if got := s.get(fmt.Sprintf("http://large%d.route.test", i)); got.Body != "404 page not found\n" {
			t.Fatalf("no pod has responded: %v", got)
		}
	}

	p := s.startPod("limited")
	s.apply(queueOf(2), p)
	requests := s.begin(64, s.routeURL()+"/hold") // enough connections to reach both workers
	s.awaitQueued(62)
	s.awaitHeld(p, 2)
	p.release()
	s.expectAll(requests, http.StatusOK)
}

func TestCancelAbandoned(t *testing.T) {
	t.Parallel()
	for name, ruleFields := range map[string]string{"plain": "", "with filters": "timeouts: {request: 0s}"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, shared.Get(t))
			s.ruleFields = ruleFields
			p := s.startPod("model")
			s.apply(queueOf(1)+`, headgate.io/cancel-abandoned: "true"`, p)
			http2 := s.HTTPClient()
			http2.Protocol = httpclient.HTTP2
			secureURL := strings.Replace(s.routeURL(), "http:", "https:", 1)
			requests := []httpclient.Request{
				{URL: s.routeURL()}, {URL: s.ingressURL()}, {URL: secureURL}, {URL: s.routeURL(), Method: http.MethodPost, Body: "prompt"},
				{URL: secureURL, Via: http2.Transport()}, // This client resets only its stream.
			}
			for _, request := range requests {
				request.URL += "/hold"
				first := s.beginWith(s.HTTPClient(), 1, request)
				s.awaitHeld(p, 1)
				leavesQueue := s.beginWith(s.HTTPClient(), 1, request)
				s.awaitQueued(1)
				leavesQueue.leave()
				s.awaitQueued(0)
				next := s.beginWith(s.HTTPClient(), 1, request)
				s.awaitQueued(1)
				first.leave()
				s.awaitQueued(0)
				s.awaitHeld(p, 1)
				next.leave()
				s.awaitHeld(p, 0)
			}
			// A client that leaves a pod after a second has given up too.
			s.awaitCount("clients that left the queue", len(requests), func() int { return min(len(requests), s.failures("client-gave-up")) })
			if refused := s.failures("backend-busy"); refused > 0 {
				t.Errorf("%d clients that left count as refused", refused)
			}
			if timeouts := s.failures("endpoint-timeout"); timeouts > 0 {
				t.Errorf("%d requests stayed at the pod until their timeout", timeouts)
			}
		})
	}
}

func TestAStoppedStreamIsNoCrash(t *testing.T) {
	t.Parallel()
	s := newSite(t, shared.Get(t))
	p := s.startPod("model")
	s.apply(queueOf(50), p)
	for _, url := range []string{s.routeURL(), s.ingressURL()} {
		for range 5 {
			product.Must(t, s.HTTPClient().Open(t, httpclient.Request{URL: url + "/stream"}).Body.Close())
		}
	}
	s.awaitCount("stopped streams", 10, func() int { return s.failures("client-closed") + s.failures("response-aborted") })
	// These requests may get the memory addresses of the stopped ones.
	for range 5 {
		s.HTTPClient().Get(t.Context(), s.ingressURL()+"/crash")
	}
	s.awaitCount("failures", 15, func() int { return s.metric("failures_total", `namespace="`+s.name+`"`) })
	if stopped, crashed := s.failures("client-closed"), s.failures("response-aborted"); stopped != 10 || crashed != 5 {
		t.Errorf("%d streams count as stopped and %d as crashed, want 10 and 5", stopped, crashed)
	}
}
