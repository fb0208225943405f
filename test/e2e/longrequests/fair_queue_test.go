package longrequests_test

import (
	"fmt"
	"net/http"
	"slices"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

func shortQueue(length int) string {
	return fmt.Sprintf(`headgate.io/max-requests-per-peer: "1", headgate.io/queue: "%d", headgate.io/queue-timeout: 10m`, length)
}

const fair = `, headgate.io/fair-queue: "true"`

// sender is the address of a client, and the headers of its requests.
type sender struct {
	address string
	header  []string
}

func (s *site) beginFrom(from sender, n int, path string) pending {
	return s.beginWith(s.HTTPClient(), n, httpclient.Request{URL: s.ingressURL() + path, From: from.address, Header: from.header})
}

func TestTheFairQueue(t *testing.T) {
	t.Parallel()
	g := startGateway(t, oneWorker)
	t.Run("an idle client passes an eager one", func(t *testing.T) { checkIdleClients(t, g) })
	t.Run("clients with one request keep their order", func(t *testing.T) { checkSingleRequests(t, g) })
}

func checkIdleClients(t *testing.T, g *product.Gateway) {
	for name, c := range map[string]struct{ eager, eagerAgain, idle sender }{
		"by address, whatever the user agent": {
			eager:      sender{"127.0.0.2", nil},
			eagerAgain: sender{"127.0.0.2", []string{"User-Agent: Mozilla/5.0 (compatible; Other/1.0; +https://other.example)"}},
			idle:       sender{"127.0.0.3", nil},
		},
		"by consumer, whatever the address": {
			eager:      sender{"127.0.0.2", []string{keyOf("ann")}},
			eagerAgain: sender{"127.0.0.3", []string{keyOf("ann")}},
			idle:       sender{"127.0.0.2", []string{keyOf("bob")}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			const length = 30
			s := newSite(t, g)
			if c.eager.header != nil {
				s.limitKeys("[{concurrent: 100, by: consumer}]")
				s.ingressAnnotations = "headgate.io/policies: keys"
			}
			p := s.startPod("busy")
			s.apply(shortQueue(length)+fair, p)
			s.beginFrom(c.eager, 1, "/hold")
			s.awaitHeld(p, 1)
			eager := s.beginFrom(c.eager, length, "/eager")
			s.awaitQueued(length)
			s.expectAll(s.beginFrom(c.eagerAgain, 1, "/eager"), http.StatusServiceUnavailable)
			idle := s.beginFrom(c.idle, 1, "/idle")
			s.awaitQueued(length + 1)
			p.release()
			s.expectAll(eager, http.StatusOK)
			s.expectAll(idle, http.StatusOK)
			// The eager client was idle at first, too, so some of its requests may go ahead.
			if position := slices.Index(p.paths(), "/idle"); position > length/2 {
				t.Errorf("the idle client was served as number %d: %v", position, p.paths())
			}
		})
	}
}

func checkSingleRequests(t *testing.T, g *product.Gateway) {
	const length = 4
	s := newSite(t, g)
	p := s.startPod("busy")
	s.apply(shortQueue(length)+fair, p)
	s.begin(1, s.ingressURL()+"/hold")
	s.awaitHeld(p, 1)
	want := []string{"/hold"}
	var waiting []pending
	for i := range length {
		want = append(want, fmt.Sprint("/", i))
		waiting = append(waiting, s.beginFrom(sender{address: fmt.Sprint("127.0.1.", i+1)}, 1, want[i+1]))
		s.awaitQueued(i + 1)
	}
	s.expectAll(s.beginFrom(sender{address: "127.0.2.1"}, 1, "/"), http.StatusServiceUnavailable)
	p.release()
	for _, request := range waiting {
		s.expectAll(request, http.StatusOK)
	}
	if got := p.paths(); !slices.Equal(got, want) {
		t.Errorf("the pod got %v, want %v", got, want)
	}
}
