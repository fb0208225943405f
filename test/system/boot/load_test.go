package boot

import (
	"context"
	"net"
	"net/http"
	"testing"
	"time"

	"headgate/bench/load"
)

// traffic is background HTTP load, with which a test shows that an event such as a restart loses no request.
// It sends 200 requests a second, half of them over new connections.
type traffic struct {
	*load.Generator
	result *load.Segment // set by stop
}

const askers = 4

// hostName is the hostname of the tests' Ingress.
const hostName = "shop.example.com"

func loadOn(address string) load.Config {
	return load.Config{
		Address: net.JoinHostPort(address, "80"), Rate: 200, Workers: askers, ConnectTimeout: 5 * time.Second,
		URL:  func(int64) string { return "http://" + hostName + "/" },
		Good: func(a load.Answer) bool { return a.Expect(backendWord) == nil },
	}
}

// startLoad begins to send requests to port 80 of address.
func startLoad(t *testing.T, address string) *traffic {
	return &traffic{Generator: load.StartClients(t.Context(), loadOn(address))}
}

func newClient(address string) *http.Client { return loadOn(address).Client() }

// get sends one request, and returns an error unless the response has status 200 and the test backend's body.
func get(client *http.Client) error {
	return load.Get(context.Background(), client, "http://"+hostName+"/").Expect(backendWord)
}

// awaitRequests waits until n more requests have completed.
func (l *traffic) await(t *testing.T, n int) {
	t.Helper()
	if err := l.Await(n, 30*time.Second); err != nil {
		t.Fatal(err)
	}
}

// stop ends the load, logs a summary under the name of the event, and returns the number of failed requests.
func (l *traffic) stop(t *testing.T, happened string) (failed int) {
	t.Helper()
	s := l.Stop()
	l.result = s
	t.Logf("%s: %d of %d requests failed, the slowest good one took %s", happened, s.Failed, s.Requests, s.Latency(1).Round(time.Millisecond))
	for _, a := range s.Failures[:min(s.Failed, 5)] {
		t.Logf("%s: %s", a.Sent.Format("15:04:05.000"), a)
	}
	if s.Requests < askers {
		t.Errorf("%s: only %d requests were sent", happened, s.Requests)
	}
	return s.Failed
}

// newConnectionFailures counts the failed requests that used a new connection instead of a keep-alive connection. Call it after stop.
func (l *traffic) freshFailures() (n int) {
	for _, a := range l.result.Failures {
		if a.Fresh {
			n++
		}
	}
	return n
}

// assertNoLossDuring runs action while sending requests to address, and checks that no request fails.
// The load continues for about a second after action returns, to catch delayed failures.
func during(t *testing.T, address, what string, f func()) {
	t.Helper()
	l := startLoad(t, address)
	l.await(t, askers)
	f()
	l.await(t, afterwards)
	if failed := l.stop(t, what); failed > 0 {
		t.Errorf("%s: %d requests failed", what, failed)
	}
}

// requestsAfterEvent is the number of requests to send after the event under test. They take one second.
const afterwards = 200
