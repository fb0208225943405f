package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"headgate/bench/figure"
	"headgate/bench/stage"
)

// result is the summary of the soak test, which is printed as JSON on the report's last line.
type result struct {
	Minutes  float64        `json:"minutes"`
	Requests int            `json:"requests"`
	Failed   int            `json:"failed"`
	Events   map[string]int `json:"events"`
	// Growth is the memory growth of each process, and MaxGrowth is the highest of these values.
	Most   float64            `json:"memory_growth_percent"`
	Growth map[string]float64 `json:"growth_percent"`
}

// report prints three tables: failed requests by kind of client, the changes that were made, and memory growth by process.
// A "budget" is the highest acceptable value.
func report(ctx context.Context, out io.Writer, p plan, f *figures) error {
	heading := figure.Heading{
		Command: stage.Command("bench-soak"), Machine: stage.Machine(),
		Versions: stage.Versions(ctx, []string{p.headgate, "version"}, []string{"nginx", "-v"}),
		Notes: []string{
			fmt.Sprintf("%s of load; a client repeats a request only if its kept connection was closed before any answer", p.lasts),
			fmt.Sprintf("memory: resident without files, mean of the first and of the last %s of the last %s; only host b is reloaded in that time", p.span(), p.lasts*2/3),
		},
	}
	r := result{Minutes: figure.Round(p.lasts.Minutes(), 1), Events: f.events, Growth: map[string]float64{}}
	var clients, events, memory figure.Table
	clients.Row("clients", "requests", "failed (budget 0)")
	for _, y := range f.clients {
		clients.Row(y.name, fmt.Sprint(y.requests), fmt.Sprint(y.failed))
		r.Requests, r.Failed = r.Requests+y.requests, r.Failed+y.failed
	}
	events.Row("event", "times")
	for _, name := range slices.Sorted(maps.Keys(f.events)) {
		events.Row(name, fmt.Sprint(f.events[name]))
	}
	memory.Row("process", "first MiB", "last MiB", "growth % (budget 2)", "replaced")
	for _, g := range f.memory {
		percent := figure.Round(g.percent(), 2)
		memory.Row(g.process, fmt.Sprintf("%.2f", g.before/(1<<20)), fmt.Sprintf("%.2f", g.after/(1<<20)), fmt.Sprintf("%+.2f", percent), fmt.Sprint(g.pids-1))
		r.Growth[g.process], r.Most = percent, max(r.Most, percent)
	}
	errs := []error{heading.Write(out)}
	for _, table := range []*figure.Table{&clients, &events, &memory} {
		table.Row()
		errs = append(errs, table.Write(out))
	}
	return errors.Join(append(errs, figure.Result(out, r))...)
}
