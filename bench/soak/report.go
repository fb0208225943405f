package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"headgate/bench/figure"
	"headgate/bench/stage"
)

type result struct {
	Minutes  float64        `json:"minutes"`
	Requests int            `json:"requests"`
	Failed   int            `json:"failed"`
	Events   map[string]int `json:"events"` // how often each kind of change was made during the run
	// Growth is the memory growth of each process, and MaxGrowth is the highest of these values.
	MaxGrowth   float64            `json:"memory_growth_percent"`
	Growth      map[string]float64 `json:"growth_percent"`
	Inventories []inventory        `json:"inventories"`
}

func report(ctx context.Context, out io.Writer, opts options, results *measurements) error {
	const mebibyte = 1 << 20
	heading := figure.Heading{
		Command: stage.Command("bench-soak"), Machine: stage.Machine(),
		Versions: stage.Versions(ctx, []string{opts.headgate, "version"}, []string{"nginx", "-v"}),
		Notes: []string{
			fmt.Sprintf("%s of load; a client repeats a request only if its kept connection was closed before any answer", opts.duration),
			"memory: resident without files, as the mean of the window that ends at each time",
			fmt.Sprintf("growth: from the first window after a warm-up of %s to the last; only host b is reloaded in that time",
				warmUpWindows*opts.window()),
		},
	}
	summary := result{Minutes: figure.Round(opts.duration.Minutes(), 1), Events: results.events, Growth: map[string]float64{}}
	var clients, events, memory, kept figure.Table
	clients.Row("clients", "requests", "failed (budget 0)")
	for _, stats := range results.clients {
		clients.Row(stats.name, fmt.Sprint(stats.requests), fmt.Sprint(stats.failed))
		summary.Requests += stats.requests
		summary.Failed += stats.failed
	}
	events.Row("event", "times")
	for _, name := range slices.Sorted(maps.Keys(results.events)) {
		events.Row(name, fmt.Sprint(results.events[name]))
	}
	header := []string{"MiB"}
	for i := range windows {
		header = append(header, (time.Duration(i+1) * opts.window()).String())
	}
	growthPeriod := (windows - 1 - warmUpWindows) * opts.window()
	memory.Row(append(header, fmt.Sprintf("growth %% in %s (budget 2 in 15m)", growthPeriod), "replaced")...)
	for _, g := range results.memory {
		percent := figure.Round(g.percent(), 2)
		timesReplaced := g.pidCount - 1
		cells := []string{g.process}
		for _, bytes := range g.bytes {
			cells = append(cells, fmt.Sprintf("%.2f", bytes/mebibyte))
		}
		memory.Row(append(cells, fmt.Sprintf("%+.2f", percent), fmt.Sprint(timesReplaced))...)
		summary.Growth[g.process] = percent
		summary.MaxGrowth = max(summary.MaxGrowth, percent)
	}
	summary.Inventories = results.inventories
	kept.Row("kept by host a", "after a third", "after two thirds", "at the end", "growth")
	first, second, last := results.inventories[0], results.inventories[1], results.inventories[2]
	for _, name := range slices.Sorted(maps.Keys(last)) {
		kept.Row(name, fmt.Sprint(first[name]), fmt.Sprint(second[name]), fmt.Sprint(last[name]), fmt.Sprintf("%+.0f", last[name]-first[name]))
	}
	errs := []error{heading.Write(out)}
	for _, table := range []*figure.Table{&clients, &events, &memory, &kept} {
		table.Row()
		errs = append(errs, table.Write(out))
	}
	return errors.Join(append(errs, figure.Result(out, summary))...)
}
