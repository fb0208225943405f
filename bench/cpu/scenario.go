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

// scenario is a benchmark that compares headgate with a baseline in a situation other than steady load. The baseline is HAProxy or an
// older headgate, and the output calls it "the peer". Each scenario has its own make target, such as bench-scrape.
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

// scenarioResults collects the measurements from all rounds of a scenario.
type findings struct {
	notes   []string
	budgets map[string]float64 // the highest acceptable median, by metric key
	figures []finding
	failed  int // number of failed requests in all rounds
}

// scenarioMetric is a measured quantity, with one value per round.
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

// addComparison records three metrics: headgate's duration, the baseline's duration, and their ratio.
// For the name "cpu" and the baseline "haproxy", their keys are cpu_ms, haproxy_cpu_ms and cpu_haproxy.
func (f *findings) compare(name, what, peer string, ours, theirs time.Duration) {
	f.add(name+"_ms", what+", ms", figure.Milliseconds(ours))
	f.add(peer+"_"+name+"_ms", "  the peer, ms", figure.Milliseconds(theirs))
	f.add(name+"_"+peer, "  headgate / the peer", float64(ours)/float64(theirs))
}

// write prints a table, followed by the medians as JSON. The JSON key "range" has the minimum and maximum of each metric with a budget.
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

// withProxies starts the backend and both proxies of a comparison, calls use, and stops them again.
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

// cpuDuring returns the total CPU time that the processes use while work runs.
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
