// Package compare sends the same requests to two gateways of any product, and reports how their responses differ. The requests are
// derived from Ingresses and routes, or from an access log. It connects only to the two given addresses, follows no redirects, and
// keeps query and cookie values out of its report. It implements `headgate compare`.
package compare

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"
)

// Options configures a comparison. Old, New, Rate and Timeout are required.
type Options struct {
	Old, New Address
	// OldCluster and NewCluster select two clusters behind one headgate. Set both or neither.
	OldCluster, NewCluster string
	// Rate is the maximum number of requests per second, for both gateways together.
	Rate float64
	// Timeout limits each request, including reading the body.
	Timeout time.Duration
	// Header is added to each request.
	Header http.Header
	Ignore Ignore
	// Progress is called at the start and after each comparison, by one goroutine at a time.
	Progress func(done, total int)
}

// ErrNoCommonScheme means that the addresses and the requests have neither http nor https in common.
var ErrNoCommonScheme = errors.New("the two addresses and the requests have no scheme in common; give both ports, as in 192.0.2.10:30080,30443")

const (
	// workers is the maximum number of concurrent requests.
	workers = 8
	// maxRechecks is how often a request is repeated if a difference may be random.
	rechecks = 3
)

// Run compares the gateways. If ctx ends early, the report covers the requests so far. Any error other than ErrNoCommonScheme means
// that a gateway accepts no connections.
func Run(ctx context.Context, p *Plan, o Options) (Report, error) {
	schemes := p.commonSchemes(o.Old, o.New)
	if len(schemes) == 0 {
		return Report{}, ErrNoCommonScheme
	}
	requests := slices.DeleteFunc(slices.Clone(p.requests), func(q request) bool { return !slices.Contains(schemes, q.scheme) })
	if o.Progress != nil {
		o.Progress(0, len(requests))
	}
	r := run{Options: o, before: connect(ctx, o.Old, schemes, o.Timeout), after: connect(ctx, o.New, schemes, o.Timeout)}
	defer r.before.close()
	defer r.after.close()
	if len(r.before.transports) == 0 {
		return Report{}, fmt.Errorf("the old gateway does not answer: %w", r.before.closed[schemes[0]])
	}
	if len(r.after.transports) == 0 {
		return Report{}, fmt.Errorf("the new gateway does not answer: %w", r.after.closed[schemes[0]])
	}
	r.before.cluster, r.after.cluster = o.OldCluster, o.NewCluster
	if o.NewCluster != "" {
		p.Note("old is cluster %s, and new is cluster %s", o.OldCluster, o.NewCluster)
	} else if o.Old == o.New {
		p.Note("both addresses are the same, so this proves nothing")
	}
	verdicts := r.all(ctx, requests)
	report := summarize(requests, verdicts, o.Ignore)
	if o.NewCluster != "" {
		report.Untested = untestedObjects(requests, verdicts)
	}
	if left := len(requests) - report.Requests; left > 0 {
		p.Note("interrupted; requests that were not compared: %d", left)
	}
	report.Notes = append([]string{}, p.notes...)
	return report, nil
}

func (p *Plan) commonSchemes(a, b Address) (schemes []string) {
	for _, scheme := range []string{plain, secure} {
		switch {
		case !slices.ContainsFunc(p.requests, func(r request) bool { return r.scheme == scheme }):
		case a.port(scheme) == 0 || b.port(scheme) == 0:
			p.Note("%s is not compared, because an address has no port for it", scheme)
		default:
			schemes = append(schemes, scheme)
		}
	}
	return schemes
}

type run struct {
	Options
	before, after *gateway
	turns         <-chan time.Time // each request waits for a tick, which enforces the rate
}

// compareAll returns a verdict for each request. The verdict is nil if ctx ended before the request was done.
func (r *run) all(ctx context.Context, requests []request) []*verdict {
	ticker := time.NewTicker(time.Duration(float64(time.Second) / r.Rate))
	defer ticker.Stop()
	r.turns = ticker.C
	verdicts := make([]*verdict, len(requests))
	next := make(chan int)
	var (
		group sync.WaitGroup
		mu    sync.Mutex // guards done and the calls of Progress
		done  int
	)
	for range workers {
		group.Go(func() {
			for i := range next {
				v := r.one(ctx, requests[i])
				v.unselected = r.NewCluster != "" && v.status != 0 && !r.selectsCluster(ctx, requests[i], v.status)
				if ctx.Err() != nil {
					continue
				}
				verdicts[i] = &v
				mu.Lock()
				if done++; r.Progress != nil {
					r.Progress(done, len(requests))
				}
				mu.Unlock()
			}
		})
	}
	for i := 0; i < len(requests) && ctx.Err() == nil; i++ {
		next <- i
	}
	close(next)
	group.Wait()
	return verdicts
}

// compareOne sends a request to the old gateway, the new one, and the old one again. Anything that differs between the old gateway's
// own responses, such as a timestamp, counts as noise.
func (r *run) one(ctx context.Context, q request) verdict {
	olds := []answer{r.ask(ctx, r.before, q)}
	var news []answer
	for round := 0; ; round++ {
		news = append(news, r.ask(ctx, r.after, q))
		olds = append(olds, r.ask(ctx, r.before, q))
		v := judge(olds, news)
		// Recheck only an uncertain difference that is not ignored, and only for methods without side effects.
		if !v.doubtful || round == rechecks || q.method != http.MethodGet && q.method != http.MethodHead ||
			!slices.ContainsFunc(v.findings, func(f finding) bool { return !r.Ignore.has(f.aspect) }) {
			return v
		}
	}
}

func (r *run) ask(ctx context.Context, g *gateway, q request) answer {
	if err := g.closed[q.scheme]; err != nil {
		return answer{failure: failure(err)} // Do not retry a closed port: behind a firewall, every attempt would wait for the timeout.
	}
	select {
	case <-r.turns:
		return g.ask(ctx, q, r.Header)
	case <-ctx.Done():
		return answer{failure: "interrupted"}
	}
}
