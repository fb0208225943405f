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
// fixed budgets. The part "tenfold" checks that no cost grows faster than the number of routes.

// noBudget is the budget of a metric that has no target.
const noBudget = 0

// row is one metric in the report's table, which has a column for each cluster size.
type row struct {
	name, key string // title in the table; JSON key for the value at the largest size
	value     func(measurements) float64
	budget    float64 // highest acceptable value at the largest size
}

func mib(bytes int64) float64 { return figure.Round(float64(bytes)/(1<<20), 1) }

func ms(d time.Duration) float64 { return figure.Round(figure.Milliseconds(d), 1) }

// costRows returns the metrics that grow with the number of routes, with the budgets for the part "usual" (50,000 routes).
// Each row is {title, JSON key, value, budget}. Of a worker's memory, only the worker uses PrivateBytes. Zones is nginx's shared memory,
// and Common is the libraries and the pages inherited from the master.
func costRows() []row {
	return []row{
		{"daemon, MiB", "daemon_rss_mib", func(f measurements) float64 { return mib(f.daemonRSS) }, noBudget},
		{"without its binary, MiB", "daemon_anonymous_mib", func(f measurements) float64 { return mib(f.daemonAnonymous) }, 220},
		{"shared, MiB", "proxy_shared_mib", func(f measurements) float64 { return mib(f.worker.Zones + f.worker.Common) }, 64},
		{"of it nginx's zones, MiB", "proxy_zones_mib", func(f measurements) float64 { return mib(f.worker.Zones) }, noBudget},
		{"worker, MiB", "worker_rss_mib", func(f measurements) float64 { return mib(f.worker.PrivateBytes) }, 55},
		{"first load, ms", "first_load_ms", func(f measurements) float64 { return ms(f.firstLoad) }, noBudget},
		{"its push, ms", "push_ms", func(f measurements) float64 { return ms(f.push) }, noBudget},
		{"build, ms", "build_ms", func(f measurements) float64 { return ms(f.build) }, noBudget},
		{"cold start, ms", "cold_start_ms", func(f measurements) float64 { return ms(f.coldStart) }, 1000},
		{"changed Ingress, CPU ms", "delta_cpu_ms", func(f measurements) float64 { return ms(f.ingressChangeCPU) }, 20},
		{"changed endpoint, CPU ms", "endpoint_cpu_ms", func(f measurements) float64 {
			return figure.Milliseconds(f.endpointChangeCPU)
		}, noBudget},
	}
}

// stallRow returns a row for the longest time that an nginx worker's event loop was blocked.
func stallRow(name, key string, value func(measurements) float64) row {
	rounded := func(f measurements) float64 { return figure.Round(value(f), 1) }
	return row{name: name + ", CPU ms", key: key, value: rounded, budget: noBudget}
}

func usualRows() []row {
	return append(costRows(),
		row{"worker with 500 hosts, MiB", "worker_500_mib", func(f measurements) float64 { return mib(f.workerWithFewHosts.PrivateBytes) }, 35},
		stallRow("stall", "stall_ms", func(f measurements) float64 { return f.churnStalls.CPUMs }),
	)
}

// tenfoldRows returns the rows for the part "tenfold", which compares two sizes. Each cost may grow at most in proportion to the routes.
func tenfoldRows(all []measurements) []row {
	rows := costRows()
	for i := range rows {
		rows[i].budget = noBudget
		if len(all) > 1 {
			small, large := all[0], all[1]
			rows[i].budget = figure.Round(rows[i].value(small)*float64(large.routes)/float64(small.routes), 1)
		}
	}
	return append(rows,
		stallRow("stall in the first load", "load_stall_ms", func(f measurements) float64 { return f.firstLoadStalls.CPUMs }),
		stallRow("stall in changes", "change_stall_ms", func(f measurements) float64 { return f.changeStalls.CPUMs }),
		stallRow("stall in a scrape", "scrape_stall_ms", func(f measurements) float64 { return f.scrapeStalls.CPUMs }),
		stallRow("stall in a full push", "push_stall_ms", func(f measurements) float64 { return f.pushStalls.CPUMs }),
		stallRow("longest stall", "stall_ms", func(f measurements) float64 {
			return max(f.firstLoadStalls.CPUMs, f.changeStalls.CPUMs, f.scrapeStalls.CPUMs, f.pushStalls.CPUMs)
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
	// result becomes the JSON on the last line. It has each metric's value at the largest size.
	result := map[string]float64{}
	record := func(prefix string, rows []row, sizes []measurements) {
		for _, r := range rows {
			if len(sizes) > 0 {
				result[prefix+r.key] = r.value(sizes[len(sizes)-1])
			}
		}
	}
	usual := slices.DeleteFunc(usualRows(), func(r row) bool { return opts.memoryOnly && !strings.HasSuffix(r.key, "_mib") })
	record("", usual, all.usual)
	record("tenfold_", tenfoldRows(all.tenfold), all.tenfold)
	if len(all.tenfold) > 1 {
		for _, r := range costRows() {
			result["tenfold_growth"] = max(result["tenfold_growth"], growth(r, all.tenfold))
		}
	}
	return errors.Join(
		heading.Write(out), writeTable(out, usualPart, usual, all.usual),
		writeTable(out, tenfoldPart, tenfoldRows(all.tenfold), all.tenfold),
		figure.Result(out, result),
	)
}

// growth returns a metric's value at the largest size divided by its value at the smallest size.
func growth(r row, sizes []measurements) float64 {
	return figure.Round(r.value(sizes[len(sizes)-1])/r.value(sizes[0]), 1)
}

func writeTable(out io.Writer, partName string, rows []row, sizes []measurements) error {
	if len(sizes) == 0 {
		return nil
	}
	var table figure.Table
	addRow := func(r row, budgetCell string) {
		cells := []string{r.name}
		for _, f := range sizes {
			cells = append(cells, fmt.Sprint(r.value(f)))
		}
		table.Row(append(cells, fmt.Sprintf("× %.1f", growth(r, sizes)), budgetCell)...)
	}
	// The first three rows describe the sizes, and serve as the table's header.
	addRow(row{name: partName + ": routes", value: func(f measurements) float64 { return float64(f.routes) }}, "budget")
	addRow(row{name: "endpoints", value: func(f measurements) float64 { return float64(f.endpoints) }}, "")
	addRow(row{name: "certificates", value: func(f measurements) float64 { return float64(f.certificates) }}, "")
	for _, r := range rows {
		switch {
		case r.budget == noBudget:
			addRow(r, "")
		case r.value(sizes[len(sizes)-1]) > r.budget:
			addRow(r, fmt.Sprint(r.budget, ", missed"))
		default:
			addRow(r, fmt.Sprint(r.budget))
		}
	}
	table.Row()
	return table.Write(out)
}
