// Package load is the load generator of benchmarks and tests: it sends HTTP requests at a steady rate and records the
// result of each. Start is for measuring latency, StartClients for finding failed requests.
package load

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"headgate/bench/figure"
)

// Config says what to send.
type Config struct {
	// Address is where every connection goes, "address:port"; TLSAddress is the same for https URLs.
	Address, TLSAddress string
	// Rate is requests a second, > 0.
	Rate float64
	// Workers is how many requests can be under way at a time; 0 means 64. More are sent late, and charged.
	Workers int
	// Timeout of one request; 0 means 10 s.
	Timeout time.Duration
	// ConnectTimeout limits the part of it that is spent on connecting; 0 means no limit of its own.
	ConnectTimeout time.Duration
	// Dial opens the connections, such as from another network namespace; nil means a net.Dialer with ConnectTimeout.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// Wrap may change the transport of a client of Start or StartClients, and returns what sends its requests; nil is fine.
	Wrap func(*http.Transport) http.RoundTripper
	// URL returns that of the n-th request, without a port. Its host name is never resolved.
	URL func(n int64) string
	// Good reports whether an answer is right; nil means status 200.
	Good func(Answer) bool
	// Heard gets each answer as it comes, from many goroutines; nil is fine.
	Heard func(Answer)
}

// Answer is what a client saw of one request.
type Answer struct {
	URL        string
	Fresh      bool // sent by a client that opens a connection for each request
	Sent, Came time.Time
	Status     int
	Body       string // at most its first 4 KiB
	Err        error  // no answer, or a broken one
}

// String describes the answer, for messages.
func (a Answer) String() string {
	if a.Err != nil {
		return a.Err.Error()
	}
	return fmt.Sprintf("%s: %d %.80q", a.URL, a.Status, a.Body)
}

const (
	defaultWorkers = 64
	defaultTimeout = 10 * time.Second
	maxBody        = 4096
)

// Generator sends until it is stopped.
type Generator struct {
	config Config
	start  time.Time
	next   atomic.Int64

	cancel context.CancelFunc
	done   sync.WaitGroup

	mu  sync.Mutex // guards all below
	now *Segment
}

// Segment is a stretch of the schedule.
type Segment struct {
	Requests, Failed int
	// First is the first answer that was not good.
	First string
	// Failures are all such answers.
	Failures []Answer
	// latencies of good answers, from when they were due, and when those came.
	latencies []time.Duration
	came      []time.Time
}

func newGenerator(c Config, cancel context.CancelFunc) *Generator {
	if c.Workers == 0 {
		c.Workers = defaultWorkers
	}
	if c.Good == nil {
		c.Good = func(a Answer) bool { return a.Status == http.StatusOK }
	}
	return &Generator{config: c, cancel: cancel, start: time.Now(), now: &Segment{}}
}

// Start begins to send on a fixed schedule. A request is due whether or not the ones before it were answered, and its latency
// counts from then: a proxy that stalls is charged for all that had to wait (no coordinated omission). Requests that are
// in flight at Stop are not counted. Stop must be called.
func Start(ctx context.Context, c Config) *Generator {
	ctx, cancel := context.WithCancel(ctx)
	g := newGenerator(c, cancel)
	pool := g.config.transport()
	// One pool for all hosts: connections belong to clients, not to host names.
	client := g.config.client(hostInHeader{pool})
	if c.Wrap != nil {
		client.Transport = c.Wrap(pool)
	}
	for range g.config.Workers {
		g.done.Go(func() {
			defer pool.CloseIdleConnections()
			g.work(ctx, client)
		})
	}
	return g
}

// hostInHeader sends every request to one address, with its own Host header.
type hostInHeader struct{ http.RoundTripper }

func (h hostInHeader) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Host, r.URL.Host = r.URL.Host, "edge"
	return h.RoundTripper.RoundTrip(r) //nolint:wrapcheck // the client does
}

func (g *Generator) work(ctx context.Context, client *http.Client) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		n := g.next.Add(1) - 1
		due := g.start.Add(time.Duration(float64(n) / g.config.Rate * float64(time.Second)))
		timer.Reset(time.Until(due))
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		}
		a := Get(ctx, client, g.config.URL(n))
		if ctx.Err() != nil {
			return
		}
		g.note(a, due)
	}
}

func (g *Generator) note(a Answer, due time.Time) {
	if g.config.Heard != nil {
		defer g.config.Heard(a)
	}
	good := a.Err == nil && g.config.Good(a)
	g.mu.Lock()
	defer g.mu.Unlock()
	s := g.now
	s.Requests++
	if !good {
		s.Failed++
		s.Failures = append(s.Failures, a)
		if s.First == "" {
			s.First = a.String()
		}
		return
	}
	s.latencies = append(s.latencies, a.Came.Sub(due))
	s.came = append(s.came, a.Came)
}

// Cut ends a segment, begins the next, and gives the one that ended. An answer belongs to the segment in which it came.
func (g *Generator) Cut() *Segment {
	g.mu.Lock()
	defer g.mu.Unlock()
	s := g.now
	g.now = &Segment{}
	return s
}

// Stop ends the sending, waits, and gives the last segment.
func (g *Generator) Stop() *Segment {
	g.cancel()
	g.done.Wait()
	return g.Cut()
}

// Add joins another segment to this one.
func (s *Segment) Add(o *Segment) {
	s.Requests += o.Requests
	s.Failed += o.Failed
	s.Failures = append(s.Failures, o.Failures...)
	if s.First == "" {
		s.First = o.First
	}
	s.latencies = append(s.latencies, o.latencies...)
	s.came = append(s.came, o.came...)
}

// Latency is a percentile (q 0–1) of the good answers, from when they were due.
func (s *Segment) Latency(q float64) time.Duration { return figure.Percentile(s.latencies, q) }

// Gap is the longest time between two good answers that followed each other.
func (s *Segment) Gap() time.Duration {
	came := slices.SortedFunc(slices.Values(s.came), time.Time.Compare)
	var longest time.Duration
	for i := 1; i < len(came); i++ {
		longest = max(longest, came[i].Sub(came[i-1]))
	}
	return longest
}
