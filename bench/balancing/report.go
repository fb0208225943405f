package main

import (
	"context"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"time"

	"headgate/bench/figure"
	"headgate/bench/stage"
)

// outcome holds the figures of one contender in one case. Latencies are in the seconds of the workload.
type outcome struct {
	// Mean and P99 are those of the requests of all seeds. BySeed is the spread of the seeds' own means.
	Mean          float64       `json:"mean_s"`
	P99           float64       `json:"p99_s"`
	BySeed        figure.Spread `json:"mean_by_seed_s"`
	FailedPercent float64       `json:"failed_percent"`
}

type result struct {
	Seeds        int                           `json:"seeds"`
	LagMs        float64                       `json:"lag_ms"`
	Cases        map[string]map[string]outcome `json:"cases"`  // by the keys of the case and the contender
	Ratios       map[string]float64            `json:"ratios"` // by the key of the budget
	NotInstalled []string                      `json:"not_installed,omitempty"`
}

// budget limits a figure of headgate's default algorithm, with the lowest figure of some rivals = 1.
type budget struct {
	key, workload string
	rivals        []string
	limit         float64
	figure        func(outcome) float64
}

func budgets() []budget {
	inTurn := []string{"haproxy_roundrobin", "traefik"}
	allPeers := []string{"haproxy_roundrobin", "haproxy_leastconn", "haproxy_random", "traefik"}
	mean := func(o outcome) float64 { return o.Mean }
	failed := func(o outcome) float64 { return o.FailedPercent }
	return []budget{
		{"slow", "slow", inTurn, 0.5, mean},
		{"cold", "cold", inTurn, 0.5, mean},
		{"uneven", "uneven", inTurn, 0.65, mean},
		{"uneven_leastconn", "uneven", []string{"haproxy_leastconn"}, 1.3, mean},
		{"websockets", "websockets", allPeers, 1.1, mean},
		{"doubled", "doubled", allPeers, 1.1, mean},
		{"rollout", "rollout", allPeers, 1.1, mean},
		{"failing", "failing", []string{"round_robin"}, 1.05, failed},
		{"flaky", "flaky", []string{"round_robin"}, 1.05, failed},
	}
}

func (b budget) ratio(outcomes map[string]outcome) float64 {
	best := math.Inf(1)
	for _, rival := range b.rivals {
		if o, wasMeasured := outcomes[rival]; wasMeasured {
			best = min(best, b.figure(o))
		}
	}
	return figure.Round(b.figure(outcomes["default"])/best, 3)
}

func meanOf(latencies []time.Duration) time.Duration {
	var sum time.Duration
	for _, latency := range latencies {
		sum += latency
	}
	return sum / time.Duration(max(len(latencies), 1))
}

// summarize combines the services of one case and contender, which differ only in their seeds.
func summarize(services []*service, scale clock) outcome {
	var latencies []time.Duration
	var means []float64
	var requests, failed int
	for _, s := range services {
		latencies, means = append(latencies, s.latencies...), append(means, scale.seconds(meanOf(s.latencies)))
		requests, failed = requests+s.requests, failed+s.failed
	}
	return outcome{
		Mean: figure.Round(scale.seconds(meanOf(latencies)), 3), P99: figure.Round(scale.seconds(figure.Percentile(latencies, 0.99)), 2),
		BySeed: figure.SpreadOf(means).Rounded(3), FailedPercent: figure.Round(100*float64(failed)/float64(requests), 2),
	}
}

func report(ctx context.Context, out io.Writer, opts options, m measurements) error {
	summary := result{
		Seeds: opts.seeds, LagMs: figure.Milliseconds(m.meanLag), NotInstalled: m.notInstalled,
		Cases: map[string]map[string]outcome{}, Ratios: map[string]float64{},
	}
	var table figure.Table
	table.Row("case", "algorithm", "mean s", "seeds: min", "median", "max", "p99 s", "failed %")
	number := func(value float64) string { return fmt.Sprintf("%.2f", value) }
	services := groupBy(m.services, func(s *service) [2]string { return [2]string{s.workload.key, s.contender.key} })
	for _, w := range m.workloads {
		summary.Cases[w.key] = map[string]outcome{}
		for _, c := range m.contenders {
			o := summarize(services[[2]string{w.key, c.key}], clock(opts.timeScale))
			summary.Cases[w.key][c.key] = o
			table.Row(w.title, c.key, number(o.Mean), number(o.BySeed.Min), number(o.BySeed.Median), number(o.BySeed.Max),
				number(o.P99), number(o.FailedPercent))
		}
	}
	var verdicts figure.Table
	verdicts.Row("\ncase", "the best of these = 1", "default", "budget")
	for _, b := range budgets() {
		if outcomes, wasRun := summary.Cases[b.workload]; wasRun {
			summary.Ratios[b.key] = b.ratio(outcomes)
			limit := number(b.limit)
			if summary.Ratios[b.key] > b.limit {
				limit += ", MISSED"
			}
			verdicts.Row(b.workload, fmt.Sprint(b.rivals), number(summary.Ratios[b.key]), limit)
		}
	}
	for _, part := range []interface{ Write(io.Writer) error }{heading(ctx, opts, m), &table, &verdicts} {
		if err := part.Write(out); err != nil {
			return err
		}
	}
	return figure.Result(out, summary)
}

func heading(ctx context.Context, opts options, m measurements) figure.Heading {
	notes := []string{fmt.Sprintf("%d seeds, %d edge hosts with %d workers; requests were sent %.2f ms late on average",
		opts.seeds, opts.hosts, opts.workers, figure.Milliseconds(m.meanLag))}
	versions := stage.Versions(ctx, []string{opts.headgate, "version"}, []string{"nginx", "-v"}, []string{"haproxy", "-v"})
	if slices.Contains(m.notInstalled, "traefik") {
		notes = append(notes, "traefik is not on the PATH, so it was not measured; see docs/development/benchmarks.md")
	} else {
		versions += ", traefik " + strings.TrimSpace(strings.TrimPrefix(stage.Versions(ctx, []string{"traefik", "version"}), "Version:"))
	}
	return figure.Heading{Command: stage.Command("bench-balancing"), Machine: stage.Machine(), Versions: versions, Notes: notes}
}
