package boot

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/moment"
	"headgate/test/kit/product"
)

// This file has the HTTP clients for half_working_test.go. The clients keep using every feature during a fault, and measure how long
// requests fail until the other host has taken over.
//
// The first label of a hostname names the feature that is turned on for it.

// featureProbe is a request that uses one feature, and the response that a healthy host returns.
type featureProbe struct {
	// target is the address and port that the client connects to, whatever the URL's hostname is.
	target, url string
	// clientIP is the source address. If it is empty, the kernel chooses one.
	clientIP  string
	upload    bool // send a large request body
	keepAlive bool // reuse the connection for the probe's next request

	wantStatus int
	wantBody   string // if empty, the body is not checked
}

func ingressProbes(address string) []featureProbe {
	target := address + ":443"
	return []featureProbe{
		{target: target, url: "https://shop.example.com/", wantStatus: http.StatusOK, wantBody: backendBody},
		{target: target, url: "https://shop.example.com/keep-alive", keepAlive: true, wantStatus: http.StatusOK, wantBody: backendBody},
		{target: target, url: "https://shop.example.com/upload", upload: true, wantStatus: http.StatusOK, wantBody: backendBody},
		{target: target, url: "https://shop.example.com/banned", clientIP: bannedAddress, wantStatus: http.StatusForbidden},
		{target: target, url: "https://login.example.com/", wantStatus: http.StatusSeeOther},
		{target: target, url: "https://quota.example.com/", wantStatus: http.StatusOK, wantBody: backendBody},
		{target: target, url: "https://cache.example.com/", wantStatus: http.StatusOK, wantBody: backendBody},
		{target: target, url: "https://country.example.com/", wantStatus: http.StatusOK, wantBody: backendBody},
		{target: target, url: "https://plugin.example.com/", wantStatus: http.StatusOK, wantBody: pluginResponse},
	}
}

func allProbes() []featureProbe {
	probes := append(ingressProbes(sharedAddress), ingressProbes(routedAddress)...)
	for _, target := range []string{balancerAddress + ":80", routedBalancerAddress + ":80", gatewayAddress + ":81"} {
		probes = append(probes, featureProbe{target: target, url: "http://any.example.com/", wantStatus: http.StatusOK, wantBody: backendBody})
	}
	return probes
}

// errBannedClientServed reports the only wrong response that is never tolerated, not even during a failover.
var errBannedClientServed = errors.New("the banned client was served")

func (s *site) transportFor(probe featureProbe) *http.Transport {
	transport := httpclient.Client{
		HTTP: probe.target, HTTPS: probe.target, From: probe.clientIP, TLS: &tls.Config{RootCAs: s.roots}, Gzip: true,
	}.Transport()
	transport.DisableKeepAlives = !probe.keepAlive
	return transport
}

func (p featureProbe) send(ctx context.Context, transport *http.Transport) error {
	// The Accept header imitates a browser, because only browsers are redirected to the login page.
	request := httpclient.Request{URL: p.url, Header: []string{"Accept: text/html"}, Via: transport}
	if p.upload {
		request.Method = http.MethodPost
		request.Body = string(make([]byte, 300<<10)) // nginx writes a body of this size to disk
	}
	got := httpclient.Client{Timeout: 5 * time.Second}.Do(ctx, request)
	err := got.Err
	hasWrongBody := p.wantBody != "" && got.Body != p.wantBody
	switch {
	case p.clientIP == bannedAddress && got.Status == http.StatusOK:
		err = errBannedClientServed
	case err == nil && (got.Status != p.wantStatus || hasWrongBody):
		err = fmt.Errorf("status %d with %.40q", got.Status, got.Body)
	}
	if err != nil {
		return fmt.Errorf("%s via %s: %w", p.url, p.target, err)
	}
	return nil
}

func (s *site) awaitServed(t *testing.T, probes []featureProbe) {
	t.Helper()
	for _, probe := range probes {
		transport := s.transportFor(probe)
		pollUntilOK(t, func() error { return probe.send(t.Context(), transport) })
		transport.CloseIdleConnections()
	}
}

func pollUntilOK(t *testing.T, check func() error) {
	t.Helper()
	product.Within(t, 2*bootTimeout, func() error {
		err := check()
		if err != nil {
			time.Sleep(250 * time.Millisecond) // tight polling would take CPU time from the hosts
		}
		return err
	})
}

// probeRunner sends all probes repeatedly, each in its own goroutine, and records the failures.
type probeRunner struct {
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu       sync.Mutex // guards the fields below
	streaks  []int      // for each probe, the number of successes since its last failure or since awaitStreaks began
	requests int
	failures []probeResult
}

type probeResult struct {
	sent moment.Moment // can leave out the time in which the test machine was overloaded
	err  error
}

func (s *site) startProbes(t *testing.T) *probeRunner {
	ctx, cancel := context.WithCancel(t.Context())
	probes := allProbes()
	r := &probeRunner{cancel: cancel, streaks: make([]int, len(probes))}
	t.Cleanup(r.stop)
	for i, probe := range probes {
		r.running.Go(func() {
			transport := s.transportFor(probe)
			defer transport.CloseIdleConnections()
			for ctx.Err() == nil {
				sent := moment.Now()
				err := probe.send(ctx, transport)
				if ctx.Err() == nil { // a request that was cancelled by stop is not a failure
					r.record(i, probeResult{sent: sent, err: err})
				}
				time.Sleep(250 * time.Millisecond) // four requests a second
			}
		})
	}
	r.awaitStreaks(t, 1)
	return r
}

func (r *probeRunner) record(probeIndex int, result probeResult) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.requests++
	r.streaks[probeIndex]++
	if result.err != nil {
		r.streaks[probeIndex] = 0
		r.failures = append(r.failures, result)
	}
}

func (r *probeRunner) awaitStreaks(t *testing.T, n int) {
	t.Helper()
	r.mu.Lock()
	clear(r.streaks)
	r.mu.Unlock()
	pollUntilOK(t, func() error {
		r.mu.Lock()
		defer r.mu.Unlock()
		for i, streak := range r.streaks {
			if streak < n {
				return fmt.Errorf("%+v has %d right responses in a row; the last failures: %w", allProbes()[i], streak, r.lastErrors())
			}
		}
		return nil
	})
}

// The caller must hold r.mu.
func (r *probeRunner) lastErrors() error {
	var errs []error
	for _, failure := range r.failures[max(0, len(r.failures)-5):] {
		errs = append(errs, failure.err)
	}
	return errors.Join(errs...)
}

func (r *probeRunner) stop() {
	r.cancel()
	r.running.Wait()
}

// handoverLimit is how long clients may get wrong responses after a fault on one host.
const handoverLimit = 15 * time.Second

// stopAndCheck waits until all clients are served, stops them, and checks that no request failed later than handoverLimit after the fault.
func (r *probeRunner) stopAndCheck(t *testing.T, faultTime moment.Moment) {
	t.Helper()
	// With BGP, the router may send each new connection to either host, so a single success could be luck.
	r.awaitStreaks(t, 8)
	r.stop()
	for _, failure := range r.failures {
		if errors.Is(failure.err, errBannedClientServed) {
			t.Fatal(failure.err)
		}
		if late := failure.sent.Since(faultTime); late > handoverLimit {
			t.Fatalf("a request failed %s after the fault, not counting waits for a CPU: %v", late.Round(time.Millisecond), failure.err)
		}
	}
	if len(r.failures) == 0 {
		t.Logf("none of %d requests failed", r.requests)
		return
	}
	last := r.failures[len(r.failures)-1]
	t.Logf("%d of %d requests failed, the last one %s after the fault: %v",
		len(r.failures), r.requests, last.sent.Wall.Sub(faultTime.Wall).Round(100*time.Millisecond), last.err)
}
