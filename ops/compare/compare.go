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
	// OldCluster and NewCluster compare two Kubernetes clusters behind one headgate. A request header then tells headgate which cluster to
	// use. Set both or neither.
	OldCluster, NewCluster string
	// Rate is the maximum number of requests per second, for both gateways together.
	Rate float64
	// Timeout limits each request, including reading the body.
	Timeout time.Duration
	Header  http.Header
	Ignore  Ignore
	// Progress is called at the start and after each comparison, by one goroutine at a time.
	Progress func(done, total int)
}

// ErrNoCommonScheme means that the addresses and the requests have neither http nor https in common.
var ErrNoCommonScheme = errors.New(
	"the two addresses and the requests have no scheme in common; give both ports, as in 192.0.2.10:30080,30443")

const (
	maxConcurrentRequests = 8
	// maxRechecks is how often a request is repeated if a difference may be random.
	maxRechecks = 3
)

// Run compares the gateways. If ctx ends early, the report covers the requests so far. Any error other than ErrNoCommonScheme means that a
// gateway accepts no connections.
func Run(ctx context.Context, plan *Plan, o Options) (Report, error) {
	schemes := plan.commonSchemes(o.Old, o.New)
	if len(schemes) == 0 {
		return Report{}, ErrNoCommonScheme
	}
	requests := slices.DeleteFunc(slices.Clone(plan.requests.Values()), func(r request) bool { return !slices.Contains(schemes, r.scheme) })
	if o.Progress != nil {
		o.Progress(0, len(requests))
	}
	r := runner{Options: o, oldGateway: connect(ctx, o.Old, schemes, o.Timeout), newGateway: connect(ctx, o.New, schemes, o.Timeout)}
	defer r.oldGateway.close()
	defer r.newGateway.close()
	if len(r.oldGateway.transports) == 0 {
		return Report{}, fmt.Errorf("the old gateway does not answer: %w", r.oldGateway.dialErrors[schemes[0]])
	}
	if len(r.newGateway.transports) == 0 {
		return Report{}, fmt.Errorf("the new gateway does not answer: %w", r.newGateway.dialErrors[schemes[0]])
	}
	r.oldGateway.cluster, r.newGateway.cluster = o.OldCluster, o.NewCluster
	if o.NewCluster != "" {
		plan.Note("old is cluster %s, and new is cluster %s", o.OldCluster, o.NewCluster)
	} else if o.Old == o.New {
		plan.Note("both addresses are the same, so the gateway is compared with itself")
	}
	verdicts := r.compareAll(ctx, requests)
	report := summarize(requests, verdicts, o.Ignore)
	if o.NewCluster != "" {
		report.Untested = untestedObjects(requests, verdicts)
	}
	if notCompared := len(requests) - report.Requests; notCompared > 0 {
		plan.Note("interrupted; requests that were not compared: %d", notCompared)
	}
	report.Notes = append([]string{}, plan.Notes()...)
	return report, nil
}

func (p *Plan) commonSchemes(a, b Address) (schemes []string) {
	for _, scheme := range []string{schemeHTTP, schemeHTTPS} {
		switch {
		case !slices.ContainsFunc(p.requests.Values(), func(r request) bool { return r.scheme == scheme }):
		case a.port(scheme) == 0 || b.port(scheme) == 0:
			p.Note("%s is not compared, because one of the two addresses has no port for that scheme", scheme)
		default:
			schemes = append(schemes, scheme)
		}
	}
	return schemes
}

type runner struct {
	Options
	oldGateway, newGateway *gateway
	ticks                  <-chan time.Time // each request waits for a tick, which enforces the rate
}

// The verdict is nil if ctx ended before the request was done.
func (r *runner) compareAll(ctx context.Context, requests []request) []*verdict {
	ticker := time.NewTicker(time.Duration(float64(time.Second) / r.Rate))
	defer ticker.Stop()
	r.ticks = ticker.C
	verdicts := make([]*verdict, len(requests))
	next := make(chan int)
	var (
		group sync.WaitGroup
		mu    sync.Mutex // guards done and the calls of Progress
		done  int
	)
	for range maxConcurrentRequests {
		group.Go(func() {
			for i := range next {
				v := r.compareOne(ctx, requests[i])
				// When two clusters are compared, equal responses prove nothing if the gateway has ignored the requested cluster, for
				// example because it has responded from its cache.
				newGatewayResponded := v.status != 0
				if r.NewCluster != "" && newGatewayResponded {
					v.clusterHadNoEffect = !r.selectsCluster(ctx, requests[i], v.status)
				}
				if ctx.Err() != nil {
					continue // The comparison was interrupted, so drop its verdict. The loop ends when next is closed.
				}
				verdicts[i] = &v
				mu.Lock()
				done++
				if r.Progress != nil {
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

// compareOne sends a request to the old gateway, the new one, and the old one again. Anything that differs between the old gateway's own
// responses, such as a timestamp, counts as noise.
//
// A difference between the gateways may also be random, for example if the pods of a Service respond differently.
func (r *runner) compareOne(ctx context.Context, req request) verdict {
	oldResponses := []responseSummary{r.send(ctx, r.oldGateway, req)}
	var newResponses []responseSummary
	for round := 0; ; round++ {
		newResponses = append(newResponses, r.send(ctx, r.newGateway, req))
		oldResponses = append(oldResponses, r.send(ctx, r.oldGateway, req))
		v := compareResponses(oldResponses, newResponses)
		if !v.needsRecheck || round == maxRechecks {
			return v
		}
		// Do not repeat a request that may have side effects, or whose differences the user ignores anyway.
		safeMethod := req.method == http.MethodGet || req.method == http.MethodHead
		hasRelevantFinding := slices.ContainsFunc(v.findings, func(f finding) bool { return !r.Ignore.accepts(f.aspect) })
		if !safeMethod || !hasRelevantFinding {
			return v
		}
	}
}

func (r *runner) send(ctx context.Context, g *gateway, req request) responseSummary {
	if err := g.dialErrors[req.scheme]; err != nil {
		// Do not retry a closed port: behind a firewall, every attempt would wait for the timeout.
		return responseSummary{failure: describeFailure(err)}
	}
	select {
	case <-r.ticks:
		return g.send(ctx, req, r.Header)
	case <-ctx.Done():
		return responseSummary{failure: "interrupted"}
	}
}
