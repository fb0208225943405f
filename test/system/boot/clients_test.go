package boot

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// This file has the HTTP clients for half_working_test.go. That test breaks parts of one of two edge hosts.
// The clients keep using every feature meanwhile, and measure how long requests fail until the other host has taken over.

// featureProbe is a request that uses one feature, and the response that a healthy host returns.
type visit struct {
	// target is the address and port that the client connects to, whatever the URL's hostname is.
	via, url string
	// clientIP is the source address. If it is empty, the kernel chooses one.
	from      string
	upload    bool
	keepAlive bool

	status int
	body   string // if empty, the body is not checked
}

// ingressProbes returns a probe for each feature of the Ingresses at one address.
func visitsOf(address string) []visit {
	via := address + ":443"
	return []visit{
		{via: via, url: "https://shop.example.com/", status: http.StatusOK, body: backendWord},
		{via: via, url: "https://shop.example.com/keep-alive", keepAlive: true, status: http.StatusOK, body: backendWord},
		{via: via, url: "https://shop.example.com/upload", upload: true, status: http.StatusOK, body: backendWord},
		{via: via, url: "https://shop.example.com/banned", from: bannedAddress, status: http.StatusForbidden},
		{via: via, url: "https://login.example.com/", status: http.StatusSeeOther},
		{via: via, url: "https://quota.example.com/", status: http.StatusOK, body: backendWord},
		{via: via, url: "https://cache.example.com/", status: http.StatusOK, body: backendWord},
		{via: via, url: "https://country.example.com/", status: http.StatusOK, body: backendWord},
		{via: via, url: "https://plugin.example.com/", status: http.StatusOK, body: pluginWord},
	}
}

// allProbes returns probes for all virtual IP addresses: those of the Ingresses, the LoadBalancer Services and the Gateway.
func groupVisits() []visit {
	visits := append(visitsOf(sharedAddress), visitsOf(routedAddress)...)
	for _, via := range []string{balancerAddress + ":80", routedBalancerAddress + ":80", gatewayAddress + ":81"} {
		visits = append(visits, visit{via: via, url: "http://any.example.com/", status: http.StatusOK, body: backendWord})
	}
	return visits
}

// errBannedClientServed reports the only wrong response that is never tolerated, not even during a failover.
var errBanLifted = errors.New("the banned client was served")

func (s *site) transportFor(v visit) *http.Transport {
	transport := httpclient.Client{HTTP: v.via, HTTPS: v.via, From: v.from, TLS: &tls.Config{RootCAs: s.roots}, Gzip: true}.Transport()
	transport.DisableKeepAlives = !v.keepAlive
	return transport
}

// send sends the request once, and returns an error unless the response is the expected one.
func (v visit) try(ctx context.Context, transport *http.Transport) error {
	// The Accept header imitates a browser, because only browsers are redirected to the login page.
	request := httpclient.Request{URL: v.url, Header: []string{"Accept: text/html"}, Via: transport}
	if v.upload {
		request.Method = http.MethodPost
		request.Body = string(make([]byte, 300<<10)) // nginx writes a body of this size to disk
	}
	got := httpclient.Client{Timeout: 5 * time.Second}.Do(ctx, request)
	err := got.Err
	switch {
	case v.from == bannedAddress && got.Status == http.StatusOK:
		err = errBanLifted
	case err == nil && (got.Status != v.status || v.body != "" && got.Body != v.body):
		err = fmt.Errorf("status %d with %.40q", got.Status, got.Body)
	}
	if err != nil {
		return fmt.Errorf("%s via %s: %w", v.url, v.via, err)
	}
	return nil
}

// awaitServed waits until each probe gets the expected response.
func (s *site) awaitServed(t *testing.T, visits []visit) {
	t.Helper()
	for _, v := range visits {
		transport := s.transportFor(v)
		patiently(t, func() error { return v.try(t.Context(), transport) })
		transport.CloseIdleConnections()
	}
}

// pollUntilOK repeats a check until it returns nil.
func patiently(t *testing.T, check func() error) {
	t.Helper()
	product.Within(t, 2*bootLimit, func() error {
		err := check()
		if err != nil {
			time.Sleep(250 * time.Millisecond) // tight polling would take CPU time from the hosts
		}
		return err
	})
}

// probeRunner sends all probes repeatedly, each in its own goroutine, and records the failures.
type crowd struct {
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu       sync.Mutex // guards the fields below
	streaks  []int      // for each probe, the number of successes since its last failure or since awaitStreaks began
	requests int
	failures []failedVisit
}

type failedVisit struct {
	sent moment
	err  error
}

func (s *site) startCrowd(t *testing.T) *crowd {
	ctx, cancel := context.WithCancel(t.Context())
	visits := groupVisits()
	c := &crowd{cancel: cancel, streaks: make([]int, len(visits))}
	t.Cleanup(c.stop)
	for i, v := range visits {
		c.running.Go(func() {
			transport := s.transportFor(v)
			defer transport.CloseIdleConnections()
			for ; ctx.Err() == nil; time.Sleep(250 * time.Millisecond) { // four requests a second
				sent := thisMoment()
				if err := v.try(ctx, transport); ctx.Err() == nil {
					c.record(i, failedVisit{sent, err})
				}
			}
		})
	}
	c.awaitStreaks(t, 1)
	return c
}

func (c *crowd) record(visit int, result failedVisit) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests++
	c.streaks[visit]++
	if result.err != nil {
		c.streaks[visit] = 0
		c.failures = append(c.failures, result)
	}
}

// awaitStreaks waits until each probe has succeeded n times in a row, counted from now.
func (c *crowd) awaitStreaks(t *testing.T, n int) {
	t.Helper()
	c.mu.Lock()
	clear(c.streaks)
	c.mu.Unlock()
	patiently(t, func() error {
		c.mu.Lock()
		defer c.mu.Unlock()
		for i, streak := range c.streaks {
			if streak < n {
				return fmt.Errorf("%+v has %d right responses in a row; the last failures: %w", groupVisits()[i], streak, c.lastErrors())
			}
		}
		return nil
	})
}

func (c *crowd) lastErrors() error {
	var errs []error
	for _, f := range c.failures[max(0, len(c.failures)-5):] {
		errs = append(errs, f.err)
	}
	return errors.Join(errs...)
}

func (c *crowd) stop() {
	c.cancel()
	c.running.Wait()
}

// handoverLimit is how long clients may get wrong responses after a fault on one host.
const handoverLimit = 15 * time.Second

// finish waits until all clients are served, stops them, and checks that no request failed later than handoverLimit after the fault.
func (c *crowd) finish(t *testing.T, fault moment) {
	t.Helper()
	c.awaitStreaks(t, 8) // with ECMP, each new connection may reach either host
	c.stop()
	for _, f := range c.failures {
		if errors.Is(f.err, errBanLifted) {
			t.Fatal(f.err)
		}
		if late := f.sent.after(fault); late > handoverLimit {
			t.Fatalf("a request failed %s after the fault, not counting waits for a CPU: %v", late.Round(time.Millisecond), f.err)
		}
	}
	if len(c.failures) == 0 {
		t.Logf("none of %d requests failed", c.requests)
		return
	}
	last := c.failures[len(c.failures)-1]
	t.Logf("%d of %d requests failed, the last one %s after the fault: %v",
		len(c.failures), c.requests, last.sent.wall.Sub(fault.wall).Round(100*time.Millisecond), last.err)
}

// timestamp is a point in time, together with the total time that this machine's processes had spent waiting for a CPU by then.
type moment struct {
	wall    time.Time
	starved time.Duration
}

var cpuPressure = regexp.MustCompile(`^some .* total=(\d+)`)

func thisMoment() moment {
	m := moment{wall: time.Now()}
	text, _ := os.ReadFile("/proc/pressure/cpu") // if the kernel lacks this file, cpuWait stays 0
	if match := cpuPressure.FindStringSubmatch(strings.TrimSpace(string(text))); match != nil {
		microseconds, _ := strconv.ParseInt(match[1], 10, 64) // the pattern admits only digits
		m.starved = time.Duration(microseconds) * time.Microsecond
	}
	return m
}

// since returns the time since an earlier timestamp, minus the time in which processes waited for a CPU.
// A time limit is therefore exact on an idle machine, but does not fail the test on an overloaded machine.
func (m moment) after(earlier moment) time.Duration {
	return m.wall.Sub(earlier.wall) - (m.starved - earlier.starved)
}
