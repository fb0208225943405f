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
	// Growth is the memory growth of each process, and MaxGrowth is the highest of these values. For the workers of host a, it leaves out
	// the traces and the cells of adaptive, which Workers has.
	MaxGrowth   float64            `json:"memory_growth_percent"`
	Growth      map[string]float64 `json:"growth_percent"`
	Inventories []inventory        `json:"inventories"`
	Workers     [][]workerParts    `json:"workers"`
}

const mebibyte = 1 << 20

func report(ctx context.Context, out io.Writer, opts options, results *measurements) error {
	heading := figure.Heading{
		Command: stage.Command("bench-soak"), Machine: stage.Machine(),
		Versions: stage.Versions(ctx, []string{opts.headgate, "version"}, []string{"nginx", "-v"}),
		Notes: []string{
			fmt.Sprintf("%s of load; a client repeats a request only if its kept connection was closed before any answer", opts.duration),
			"memory: resident without files, as the mean of the window that ends at each time",
			fmt.Sprintf("growth: from the first window after a warm-up of %s to the last; only host b is reloaded in that time",
				warmUpWindows*opts.window()),
			"the workers of host a are judged by their parts, in the second half of the run; each reading discards their traces",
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
		if slices.ContainsFunc(results.workers[0], func(w workerParts) bool { return w.Worker == g.process }) {
			memory.Row(append(cells, "see below", fmt.Sprint(timesReplaced))...)
			continue
		}
		memory.Row(append(cells, fmt.Sprintf("%+.2f", percent), fmt.Sprint(timesReplaced))...)
		summary.Growth[g.process] = percent
		summary.MaxGrowth = max(summary.MaxGrowth, percent)
	}
	workers := summary.addWorkers(results.workers)
	summary.Inventories = results.inventories
	kept.Row("kept by host a", "after a third", "after two thirds", "at the end", "growth")
	first, second, last := results.inventories[0], results.inventories[1], results.inventories[2]
	for _, name := range slices.Sorted(maps.Keys(last)) {
		kept.Row(name, fmt.Sprint(first[name]), fmt.Sprint(second[name]), fmt.Sprint(last[name]), fmt.Sprintf("%+.0f", last[name]-first[name]))
	}
	errs := []error{heading.Write(out)}
	for _, table := range []*figure.Table{&clients, &events, &memory, workers, &kept} {
		table.Row()
		errs = append(errs, table.Write(out))
	}
	return errors.Join(append(errs, figure.Result(out, summary))...)
}

func (r *result) addWorkers(halves [][]workerParts) *figure.Table {
	r.Workers = halves
	var table figure.Table
	table.Row("MiB at half time and at the end", "Lua heap", "C heap", "other shared", "their growth % (budget 2 in 15m)",
		"bounded: traces", "their number", "cells of adaptive")
	for i, last := range halves[1] {
		first := halves[0][i]
		both := func(before, after float64) string { return fmt.Sprintf("%.2f, %.2f", before/mebibyte, after/mebibyte) }
		percent := figure.Round(100*(last.judgedBytes()/first.judgedBytes()-1), 2)
		table.Row(last.Worker, both(first.LuaBytes, last.LuaBytes), both(first.CBytes, last.CBytes), both(first.SharedBytes, last.SharedBytes),
			fmt.Sprintf("%+.2f", percent),
			both(first.TraceBytes, last.TraceBytes), fmt.Sprintf("%d, %d", first.Traces, last.Traces), both(first.CellBytes, last.CellBytes))
		r.Growth[last.Worker] = percent
		r.MaxGrowth = max(r.MaxGrowth, percent)
	}
	return &table
}
