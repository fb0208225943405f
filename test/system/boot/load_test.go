package boot

import (
	"context"
	"net"
	"net/http"
	"testing"
	"time"

	"headgate/bench/load"
)

// traffic is the load of these tests: 200 requests a second, half of them over fresh connections.
type traffic struct {
	*load.Generator
	result *load.Segment // after stop
}

const askers = 4

// hostName is the one that the Ingress of the tests serves.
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

// get fails unless the answer is 200 with the backend's word.
func get(client *http.Client) error {
	return load.Get(context.Background(), client, "http://"+hostName+"/").Expect(backendWord)
}

// await returns once n more requests have ended.
func (l *traffic) await(t *testing.T, n int) {
	t.Helper()
	if err := l.Await(n, 30*time.Second); err != nil {
		t.Fatal(err)
	}
}

// stop ends the load and returns how many requests failed. happened names the event for the log.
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

// freshFailures counts the failed requests that opened a connection of their own.
func (l *traffic) freshFailures() (n int) {
	for _, a := range l.result.Failures {
		if a.Fresh {
			n++
		}
	}
	return n
}

// during runs f under load and demands that no request fails. The load goes on for a while, so that what comes late counts.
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

// afterwards is how many requests follow what is tested: one second's.
const afterwards = 200
