package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"headgate/bench/cluster"
	"headgate/bench/figure"
	"headgate/bench/stage"
)

// percentiles summarizes durations, in milliseconds.
type percentiles struct {
	P50 float64 `json:"p50"`
	P99 float64 `json:"p99"`
}

// result is printed as JSON on the report's last line. It has the times from an API write until all nginx workers serve the change,
// for the largest number of routes. Reloads and Errors are totals over all sizes.
type result struct {
	Routes   int         `json:"routes"`
	Endpoint percentiles `json:"endpoint_ms"`
	Ingress  percentiles `json:"ingress_ms"`
	Reloads  uint64      `json:"reloads"`
	Errors   int         `json:"errors"`

	// These two exclude the API server's own time: they start when it responds to the write.
	EndpointAfter percentiles `json:"endpoint_after_response_ms"`
	IngressAfter  percentiles `json:"ingress_after_response_ms"`
}

func of(times []time.Duration) percentiles {
	return percentiles{figure.Milliseconds(figure.Percentile(times, 0.5)), figure.Milliseconds(figure.Percentile(times, 0.99))}
}

// These are the targets in milliseconds, from the API server's response until all workers serve a change, for up to 10,000 routes.
const budgetP50, budgetP99 = 8, 50

func report(ctx context.Context, out io.Writer, p plan, all []figures) error {
	heading := figure.Heading{
		Command: stage.Command("bench-propagation"), Machine: stage.Machine(), Versions: stage.Versions(ctx, []string{p.headgate, "version"}, []string{"nginx", "-v"}),
		Notes: []string{
			"from before the write to a real kube-apiserver (with etcd, on this machine) until the last worker served it, asked every ms",
			fmt.Sprintf("%d events of each kind, one at a time; Ingresses of one host with %d paths, %d services with %d endpoints", p.events, cluster.PathsPerIngress, services, servicePeers),
			"errors: events that were not served or answered wrongly, and failures of steady requests beside them",
		},
	}
	if err := heading.Write(out); err != nil {
		return err
	}
	var table figure.Table
	table.Row("routes", "event", "min ms", "p50", "p99", "max", "API answer p50", "after it p50/p99", "budget", "events", "errors")
	r := result{}
	for _, f := range all {
		table.Row(row(f.routes, "endpoint change", f.endpoint)...)
		table.Row(row(f.routes, "new Ingress", f.ingress)...)
		r.Routes, r.Endpoint, r.Ingress = f.routes, of(f.endpoint.served), of(f.ingress.served)
		r.EndpointAfter = of(f.endpoint.afterResponse())
		r.IngressAfter = of(f.ingress.afterResponse())
		r.Reloads += f.reloads
		r.Errors += f.errors()
	}
	if err := table.Write(out); err != nil {
		return err
	}
	for _, f := range all {
		line := fmt.Sprintf("\n%d routes: %d reloads, %d steady requests of which %d failed", f.routes, f.reloads, f.requests, f.failed)
		if f.first != nil {
			line += fmt.Sprintf("; first error: %v", f.first)
		}
		if _, err := io.WriteString(out, line); err != nil {
			return err //nolint:wrapcheck // a write error needs no context
		}
	}
	if _, err := io.WriteString(out, "\n\n"); err != nil {
		return err //nolint:wrapcheck // a write error needs no context
	}
	return figure.Result(out, r)
}

func row(routes int, kind string, s series) []string {
	return rowWithin(routes, kind, s, budgetP50, budgetP99)
}

// afterResponse returns how long each event took once the API server had responded to its write.
func (s series) afterResponse() []time.Duration {
	times := make([]time.Duration, len(s.served))
	for i := range s.served {
		times[i] = s.served[i] - s.api[i]
	}
	return times
}

// tableRowWithBudget formats the timings of one kind of change, and adds "MISSED" if they exceed a target.
func rowWithin(routes int, kind string, s series, p50, p99 float64) []string {
	p, after := of(s.served), of(s.afterResponse())
	limit := fmt.Sprintf("%g / %g", p50, p99)
	if after.P50 > p50 || after.P99 > p99 {
		limit += " MISSED"
	}
	number := func(ms float64) string { return fmt.Sprintf("%.1f", ms) }
	return []string{
		fmt.Sprint(routes), kind, number(figure.Milliseconds(figure.Percentile(s.served, 0))), number(p.P50), number(p.P99),
		number(figure.Milliseconds(figure.Percentile(s.served, 1))), number(of(s.api).P50), number(after.P50) + " / " + number(after.P99), limit,
		fmt.Sprint(len(s.served) + s.errors), fmt.Sprint(s.errors),
	}
}
