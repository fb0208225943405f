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

// instructionNoise is the expected variation in instructions per request between runs of the same headgate (median of three starts).
// It comes from LuaJIT's random hash seeds.
const startNoise = 200

// dropTolerance is the fraction of subrequests that may be missing at the backend, because they were still in flight when it was queried.
const inFlight = 0.01

// latencyRatios holds headgate's latency percentiles divided by plain nginx's, at a fixed request rate.
type latencyRatios struct {
	P50  float64 `json:"p50"`
	P99  float64 `json:"p99"`
	P999 float64 `json:"p999"`
}

// instructionCounts holds the instructions per request, as medians over all starts of the proxies.
type instructions struct {
	Base      float64 `json:"base"`
	Candidate float64 `json:"candidate"`
	Ratio     float64 `json:"ratio"`
}

// report prints up to three tables (CPU time, instructions, latency) and a JSON summary. Each row compares a candidate proxy with a
// baseline. In the column titles, "its" refers to the candidate, and "budget" is the highest acceptable median.
func report(ctx context.Context, out io.Writer, p plan, outcomes []outcome) error {
	base := "base"
	if p.features {
		base = "without"
	} else if p.gateway {
		base = "Ingress"
	}
	var timed, counted, delays figure.Table
	timed.Row("key", "CPU time", "ratio min", "median", "max", "budget", base+" µs", "its µs", base+" p50/p99 ms", "its p50/p99 ms",
		base+" MiB", "its MiB")
	counted.Row("key", "instructions", "min", "median", "max", "budget", base, "its")
	var tables []*figure.Table // Only tables that have rows are printed.
	add := func(t *figure.Table, cells ...string) {
		if t.Row(cells...); !slices.Contains(tables, t) {
			tables = append(tables, t)
		}
	}
	for _, o := range outcomes {
		s := o.spread()
		cells := []string{o.key, o.what, o.format(s.Min), o.format(s.Median), o.format(s.Max), o.verdict(p, outcomes)}
		if p.counts(o.row) {
			n := o.instructions()
			add(&counted, append(cells, fmt.Sprint(n.Base), fmt.Sprint(n.Candidate))...)
		} else {
			add(&timed, slices.Concat(cells, o.times(), []string{fmt.Sprint(o.memory[0] >> 20), fmt.Sprint(o.memory[1] >> 20)})...)
		}
	}
	for _, o := range outcomes {
		if o.latency == nil {
			continue
		}
		add(&delays, fmt.Sprintf("latency at %d requests a second on each side, from when a request was due", fixedRate), "static ms", "its ms", "ratio")
		for _, q := range []float64{50, 99, 99.9} {
			base, candidate, ratio := o.latency.at(q / 100)
			add(&delays, fmt.Sprint(o.what, ", p", q), fmt.Sprint(figure.Milliseconds(base)), fmt.Sprint(figure.Milliseconds(candidate)), fmt.Sprintf("%.2f", ratio))
		}
	}
	err := heading(ctx, p).Write(out)
	for _, t := range tables {
		err = errors.Join(err, t.Write(out))
		_, _ = fmt.Fprintln(out) // If this fails, the next write reports the error.
	}
	return errors.Join(err, figure.Result(out, result(p, outcomes)))
}

// jsonSummary returns the report's last line. A row that did not run is null, or is omitted if it needs an optional program.
// The rows of -features and -gateway are under "features", and all instruction counts are under "instructions".
func result(p plan, outcomes []outcome) object {
	r := object{"latency_1": nil}
	for _, row := range table(nil) {
		if row.program == "" {
			r[row.key] = nil
		}
	}
	if missing := slices.DeleteFunc(optionalPrograms(), installed); len(missing) > 0 {
		r["not_installed"] = missing
	}
	features, counts := object{}, object{}
	for _, o := range outcomes {
		if p.counts(o.row) {
			counts[o.key], r["instructions"] = o.instructions(), counts
		}
		switch {
		case p.instructions && o.unit == ratioOfCPU: // The row's key is reserved for CPU time, which was not measured.
		case p.features || p.gateway:
			features[o.key], r["features"] = o.spread(), features
		default:
			r[o.key] = o.spread()
		}
		if strings.HasPrefix(o.key, "site_") && !p.instructions {
			r[o.key+"_mib"] = object{"base": o.memory[0] >> 20, "candidate": o.memory[1] >> 20}
		}
		if o.site.workers > 1 {
			r[o.key+"_busy"] = object{"base": o.fewestBusy(0), "candidate": o.fewestBusy(1)}
		}
		if o.dropped > inFlight {
			r[o.key+"_dropped"] = figure.Round(o.dropped, 3)
		}
		if o.latency != nil {
			at := func(q float64) float64 {
				_, _, ratio := o.latency.at(q)
				return figure.Round(ratio, 2)
			}
			r["latency_1"] = latencyRatios{at(0.5), at(0.99), at(0.999)}
		}
	}
	return r
}

func heading(ctx context.Context, p plan) figure.Heading {
	h := figure.Heading{
		Command: stage.Command("bench-cpu"), Machine: stage.Machine(),
		Versions: stage.Versions(ctx, []string{p.binary, "version"}, []string{p.nginx, "-v"}, []string{"haproxy", "-v"}),
	}
	if p.runs(haproxy3Row) {
		if command, err := haproxy3Command(ctx); err == nil {
			h.Versions += ", " + stage.Versions(ctx, append(command, "-v"))
		}
	}
	if p.gateway {
		h.Command = stage.Command("bench-gateway")
	} else if !p.features {
		h.Notes = []string{"unless a row says otherwise: headgate as packaged / static nginx, 1 KiB answers, the same request headers at the backend, no access log"}
	}
	if p.instructions {
		h.Notes = append(h.Notes, fmt.Sprintf("instructions of the worker in user space per request, after each of %d starts; one request at a time, no periodic timers", p.starts))
		return h
	}
	measured, others, _ := stage.Cores() // This has already succeeded during the measurement.
	h.Notes = append(h.Notes,
		fmt.Sprintf("ratio: CPU time of the worker a request, of the pair that ran at the same time on core %d; load, backend and daemons on cores %v", measured, others),
		fmt.Sprintf("%d × %d pairs of %d s, %d connections a side; TLS 1.3 with ECDSA P-256", p.starts, p.pairs, p.seconds, p.connections),
		"latency is that of a closed loop at full load, both sides on one core; for the web site, that of a round of visits",
	)
	for _, program := range optionalPrograms() {
		if !installed(program) {
			h.Notes = append(h.Notes, program+" is not on the PATH and is not measured; conda-forge has a package of that name")
			continue
		}
		version := strings.TrimSpace(strings.TrimPrefix(stage.Versions(ctx, []string{program, "version"}), "Version:"))
		h.Versions += ", " + program + " " + version
		h.Notes = append(h.Notes, program+" sets fewer request headers than headgate; all its threads are counted")
	}
	return h
}

// spread returns the minimum, median and maximum of the row's metric: candidate/base, or the difference in instructions.
func (o outcome) spread() figure.Spread {
	var values []float64
	for _, s := range o.samples {
		values = append(values, float64(s[1].cpu)/float64(s[0].cpu))
	}
	for _, c := range o.counts {
		if o.unit == moreInstructions {
			values = append(values, figure.Round(c[1]-c[0], 0))
		} else {
			values = append(values, c[1]/c[0])
		}
	}
	return figure.SpreadOf(values).Rounded(3)
}

// minBusyWorkers returns the lowest number of busy workers in any sample. side is 0 for the base and 1 for the candidate.
func (o outcome) fewestBusy(side int) int {
	fewest := o.site.workers
	for _, s := range o.samples {
		fewest = min(fewest, s[side].busyWorkers)
	}
	return fewest
}

func (o outcome) format(value float64) string {
	if o.unit == moreInstructions {
		return fmt.Sprintf("%+.0f", value)
	}
	return fmt.Sprintf("%.3f", value)
}

// budgetCell formats the row's budget, with "MISSED" if the median exceeds it.
// If the row names another row as its twin, the budget is added to that row's median.
func (o outcome) verdict(p plan, all []outcome) string {
	limit := o.budget
	if i := slices.IndexFunc(all, func(twin outcome) bool { return twin.key == o.twin }); i >= 0 {
		limit = figure.Round(limit+all[i].spread().Median, 3)
	}
	text := o.format(limit)
	switch {
	case o.unit == moreInstructions:
		limit, text = startNoise, fmt.Sprintf("0 (noise: %d)", startNoise)
	case o.budget == 0, p.instructions && o.unit == ratioOfCPU:
		return "–"
	}
	if o.spread().Median > limit {
		text += " MISSED"
	}
	if o.dropped > inFlight {
		text += fmt.Sprintf(" NOT COMPARABLE: %.0f %% of the calls were dropped", 100*o.dropped)
	}
	return text
}

func (o outcome) instructions() instructions {
	var medians [2]float64
	for i := range medians {
		var values []float64
		for _, c := range o.counts {
			values = append(values, c[i])
		}
		medians[i] = figure.SpreadOf(values).Median
	}
	return instructions{figure.Round(medians[0], 0), figure.Round(medians[1], 0), figure.Round(medians[1]/medians[0], 3)}
}

// timeCells returns four table cells: the median CPU times of base and candidate, and then their median latencies.
func (o outcome) times() []string {
	var cpu, delays []string
	for i := range len(sample{}) {
		median := func(of func(cost) time.Duration) time.Duration {
			var values []time.Duration
			for _, s := range o.samples {
				values = append(values, of(s[i]))
			}
			return figure.Percentile(values, 0.5)
		}
		cpu = append(cpu, fmt.Sprintf("%.2f", median(func(c cost) time.Duration { return c.cpu }).Seconds()*1e6))
		delays = append(delays, fmt.Sprintf("%.2f / %.2f",
			figure.Milliseconds(median(func(c cost) time.Duration { return c.p50 })), figure.Milliseconds(median(func(c cost) time.Duration { return c.p99 }))))
	}
	return append(cpu, delays...)
}
