package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"headgate/bench/figure"
	"headgate/bench/stage"
)

// The benchmark has two parts, and measures each at several cluster sizes, smallest first. The part "usual" compares the costs with
// fixed targets, called budgets. The part "tenfold" checks that no cost grows faster than the number of routes. Below, `columns` holds
// the measurements of one part, with one element for each cluster size.

const noBudget = 0

type row struct {
	name   string
	key    string // JSON key for the value at the largest size
	value  func(measurements) float64
	budget float64 // highest acceptable value at the largest size
}

func mib(bytes int64) float64 { return figure.Round(float64(bytes)/(1<<20), 1) }

func ms(d time.Duration) float64 { return figure.Round(figure.Milliseconds(d), 1) }

func costRows() []row { return append(memoryRows(), timeRows()...) }

func memoryRows() []row {
	daemonTotal := func(m measurements) float64 { return mib(m.daemonRSS) }
	daemonWithoutBinary := func(m measurements) float64 { return mib(m.daemonAnonymous) }
	// All workers share nginx's shared memory (Zones), and the libraries and pages that they inherit from the master (Common).
	sharedByWorkers := func(m measurements) float64 { return mib(m.worker.Zones + m.worker.Common) }
	sharedZones := func(m measurements) float64 { return mib(m.worker.Zones) }
	perWorker := func(m measurements) float64 { return mib(m.worker.PrivateBytes) }
	return []row{
		{name: "daemon, MiB", key: "daemon_rss_mib", value: daemonTotal},
		{name: "without its binary, MiB", key: "daemon_anonymous_mib", value: daemonWithoutBinary, budget: 220},
		{name: "shared, MiB", key: "proxy_shared_mib", value: sharedByWorkers, budget: 64},
		{name: "of it nginx's zones, MiB", key: "proxy_zones_mib", value: sharedZones},
		{name: "worker, MiB", key: "worker_rss_mib", value: perWorker, budget: 60},
	}
}

func timeRows() []row {
	ingressChangeCPU := func(m measurements) float64 { return ms(m.ingressChangeCPU) }
	endpointChangeCPU := func(m measurements) float64 { return figure.Milliseconds(m.endpointChangeCPU) }
	return []row{
		{name: "first load, ms", key: "first_load_ms", value: func(m measurements) float64 { return ms(m.firstLoad) }},
		{name: "its push, ms", key: "push_ms", value: func(m measurements) float64 { return ms(m.push) }},
		{name: "build, ms", key: "build_ms", value: func(m measurements) float64 { return ms(m.build) }},
		{name: "cold start, ms", key: "cold_start_ms", value: func(m measurements) float64 { return ms(m.coldStart) }, budget: 1000},
		{name: "changed Ingress, CPU ms", key: "delta_cpu_ms", value: ingressChangeCPU, budget: 20},
		{name: "changed endpoint, CPU ms", key: "endpoint_cpu_ms", value: endpointChangeCPU},
	}
}

func stallRow(name, key string, value func(measurements) float64) row {
	rounded := func(m measurements) float64 { return figure.Round(value(m), 1) }
	return row{name: name + ", CPU ms", key: key, value: rounded, budget: noBudget}
}

func usualRows() []row {
	workerWithFewHosts := func(m measurements) float64 { return mib(m.workerWithFewHosts.PrivateBytes) }
	return append(costRows(),
		row{name: "worker with 500 hosts, MiB", key: "worker_500_mib", value: workerWithFewHosts, budget: 35},
		stallRow("stall", "stall_ms", func(m measurements) float64 { return m.churnStalls.CPUMs }),
	)
}

// proportionalBudget returns the budget for the larger of two clusters. There is no budget if only one cluster size was measured.
func proportionalBudget(r row, columns []measurements) float64 {
	if len(columns) < 2 {
		return noBudget
	}
	small, large := columns[0], columns[1]
	return figure.Round(r.value(small)*float64(large.routes)/float64(small.routes), 1)
}

// tenfoldRows returns the rows for the part "tenfold", where proportional budgets replace the fixed ones.
func tenfoldRows(columns []measurements) []row {
	rows := costRows()
	for i, r := range rows {
		rows[i].budget = proportionalBudget(r, columns)
	}
	return append(rows,
		stallRow("stall in the first load", "load_stall_ms", func(m measurements) float64 { return m.firstLoadStalls.CPUMs }),
		stallRow("stall in changes", "change_stall_ms", func(m measurements) float64 { return m.changeStalls.CPUMs }),
		stallRow("stall in a scrape", "scrape_stall_ms", func(m measurements) float64 { return m.scrapeStalls.CPUMs }),
		stallRow("stall in a full push", "push_stall_ms", func(m measurements) float64 { return m.pushStalls.CPUMs }),
		stallRow("longest stall", "stall_ms", func(m measurements) float64 {
			return max(m.firstLoadStalls.CPUMs, m.changeStalls.CPUMs, m.scrapeStalls.CPUMs, m.pushStalls.CPUMs)
		}),
	)
}

func report(ctx context.Context, out io.Writer, opts options, all allResults) error {
	heading := figure.Heading{
		Command: stage.Command("bench-scale"), Machine: stage.Machine(),
		Versions: stage.Versions(ctx, []string{opts.headgate, "version"}, []string{"nginx", "-v"}),
		Notes: []string{
			"a gateway with one worker at each size, over a real API server on the same cores; Ingresses of one host with five paths",
			"worker: pages that no other process has (what one more worker costs), once every host was asked for and every certificate was shown",
			"the metrics are scraped every 5 s, except while the CPU time of changes is taken; memory is read right after three more scrapes",
			"shared: what of the worker's resident memory others have, too: nginx's zones, libraries, and what all workers have from the master",
			"build: the first of a restarted daemon; changed: CPU time of the whole daemon for one change, with client-go",
			"cold start: daemon and proxy killed, API server stopped; from the start of the daemon to the first answer",
			fmt.Sprintf("stall: most CPU time of the worker between two turns of its event loop, in %s with %d changed upstreams a second",
				churnTime, changesPerSecond),
			fmt.Sprintf("tenfold: changes, scrape and full push meet %d requests a second; no cost may grow faster than the routes",
				requestsPerSecond),
			"budgets are for 50,000 routes of the usual site, and 100,000 of the tenfold one",
		},
	}
	usualTableRows, tenfoldTableRows := usualRows(), tenfoldRows(all.tenfold)
	if opts.memoryOnly {
		isNotAboutMemory := func(r row) bool { return !strings.HasSuffix(r.key, "_mib") }
		usualTableRows = slices.DeleteFunc(usualTableRows, isNotAboutMemory)
	}
	summary := map[string]float64{}
	addToSummary(summary, "", usualTableRows, all.usual)
	addToSummary(summary, "tenfold_", tenfoldTableRows, all.tenfold)
	if len(all.tenfold) > 1 {
		summary["tenfold_growth"] = highestGrowth(all.tenfold)
	}
	return errors.Join(
		heading.Write(out),
		writeTable(out, usualPart, usualTableRows, all.usual),
		writeTable(out, tenfoldPart, tenfoldTableRows, all.tenfold),
		figure.Result(out, summary),
	)
}

func addToSummary(summary map[string]float64, keyPrefix string, rows []row, columns []measurements) {
	if len(columns) == 0 {
		return
	}
	largest := columns[len(columns)-1]
	for _, r := range rows {
		summary[keyPrefix+r.key] = r.value(largest)
	}
}

func highestGrowth(columns []measurements) float64 {
	highest := 0.0
	for _, r := range costRows() {
		highest = max(highest, growth(r, columns))
	}
	return highest
}

func growth(r row, columns []measurements) float64 {
	return figure.Round(r.value(columns[len(columns)-1])/r.value(columns[0]), 1)
}

func writeTable(out io.Writer, partName string, rows []row, columns []measurements) error {
	if len(columns) == 0 {
		return nil
	}
	var table figure.Table
	addRow := func(r row, budgetCell string) {
		cells := []string{r.name}
		for _, m := range columns {
			cells = append(cells, fmt.Sprint(r.value(m)))
		}
		table.Row(append(cells, fmt.Sprintf("× %.1f", growth(r, columns)), budgetCell)...)
	}
	// The first three rows describe the sizes, and serve as the table's header.
	addRow(row{name: partName + ": routes", value: func(m measurements) float64 { return float64(m.routes) }}, "budget")
	addRow(row{name: "endpoints", value: func(m measurements) float64 { return float64(m.endpoints) }}, "")
	addRow(row{name: "certificates", value: func(m measurements) float64 { return float64(m.certificates) }}, "")
	for _, r := range rows {
		switch {
		case r.budget == noBudget:
			addRow(r, "")
		case r.value(columns[len(columns)-1]) > r.budget:
			addRow(r, fmt.Sprint(r.budget, ", missed"))
		default:
			addRow(r, fmt.Sprint(r.budget))
		}
	}
	table.Row()
	return table.Write(out)
}
