package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"headgate/bench/figure"
	"headgate/bench/stage"
)

// A scenario compares headgate with a peer in a situation other than steady load. Each has its own make target, such as bench-scrape.
type scenario func(context.Context, plan, *findings) error

func runScenario(ctx context.Context, p plan, out io.Writer) error {
	run := map[string]scenario{"failover-storm": failoverStorm, "scrape": scrapeCost, "tail-latency": tailLatency}[p.scenario]
	if run == nil {
		return fmt.Errorf("there is no scenario %q; choose failover-storm, scrape or tail-latency", p.scenario)
	}
	var f findings
	if err := run(ctx, p, &f); err != nil {
		return err
	}
	title := figure.Heading{
		Command: stage.Command("bench-" + p.scenario), Machine: stage.Machine(), Notes: f.notes,
		Versions: stage.Versions(ctx, []string{p.binary, "version"}, []string{p.nginx, "-v"}, []string{"haproxy", "-v"}),
	}
	return errors.Join(title.Write(out), f.write(out))
}

// findings collects the figures of a scenario's rounds.
type findings struct {
	notes   []string
	budgets map[string]float64 // the upper limit of a median, by key
	figures []finding
	failed  int // requests, in all rounds together
}

type finding struct {
	key, what string
	values    []float64
}

// add records the value of one round.
func (f *findings) add(key, what string, value float64) {
	i := slices.IndexFunc(f.figures, func(known finding) bool { return known.key == key })
	if i < 0 {
		i = len(f.figures)
		f.figures = append(f.figures, finding{key: key, what: what})
	}
	f.figures[i].values = append(f.figures[i].values, value)
}

// compare records two times, and headgate's divided by the peer's. For the name "cpu" and the peer "haproxy", the keys are cpu_ms,
// haproxy_cpu_ms and cpu_haproxy.
func (f *findings) compare(name, what, peer string, ours, theirs time.Duration) {
	f.add(name+"_ms", what+", ms", figure.Milliseconds(ours))
	f.add(peer+"_"+name+"_ms", "  the peer, ms", figure.Milliseconds(theirs))
	f.add(name+"_"+peer, "  headgate / the peer", float64(ours)/float64(theirs))
}

// write prints the table, and the RESULT line with the medians. The key "range" has the lowest and highest values.
func (f *findings) write(out io.Writer) error {
	var lines figure.Table
	lines.Row("key", "", "min", "median", "max", "budget")
	ranges := object{}
	medians := object{"failed": f.failed, "range": ranges}
	for _, each := range f.figures {
		spread := figure.SpreadOf(each.values).Rounded(3)
		verdict := ""
		if budget, has := f.budgets[each.key]; has {
			verdict = fmt.Sprint(budget)
			if spread.Median > budget {
				verdict += " MISSED"
			}
			ranges[each.key] = spread
		}
		lines.Row(each.key, each.what, fmt.Sprint(spread.Min), fmt.Sprint(spread.Median), fmt.Sprint(spread.Max), verdict)
		medians[each.key] = spread.Median
	}
	lines.Row("failed", "failed requests in all rounds", "", fmt.Sprint(f.failed), "", "0")
	lines.Row()
	return errors.Join(lines.Write(out), figure.Result(out, medians))
}

// with starts the backend and both proxies of the row, calls use, and stops them.
func (r row) with(ctx context.Context, p plan, use func(peer, ours side) error) error {
	s, err := stage.New()
	if err != nil {
		return err
	}
	sides, err := r.start(ctx, s, p)
	if err == nil {
		err = use(sides[0], sides[1])
	}
	return errors.Join(err, s.Close())
}

// cpuDuring returns the CPU time that some processes use together while work runs.
func cpuDuring(pids []int, work func() error) (time.Duration, error) {
	before, err := cpuTimes(pids)
	if err != nil {
		return 0, err
	}
	if err := work(); err != nil {
		return 0, err
	}
	after, err := cpuTimes(pids)
	if err != nil {
		return 0, err
	}
	return costBetween(served{requests: 1}, before, after).cpu, nil
}
