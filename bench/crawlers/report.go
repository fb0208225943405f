package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"headgate/bench/figure"
	"headgate/bench/stage"
)

// outcome holds the figures of one contender against one kind, over all seeds.
type outcome struct {
	Pages           int     `json:"pages"`
	PagesPercent    float64 `json:"pages_percent"`
	ProgramsPercent float64 `json:"programs_percent"`
	// Returning and New are the medians of all pages, and the spreads are those of the seeds' own medians.
	Returning        float64       `json:"returning_s"`
	New              float64       `json:"new_s"`
	ReturningBySeed  figure.Spread `json:"returning_by_seed_s"`
	NewBySeed        figure.Spread `json:"new_by_seed_s"`
	CrawledPerSecond float64       `json:"crawled_per_second"`
}

type result struct {
	Seeds    int                           `json:"seeds"`
	Seconds  float64                       `json:"seconds"`
	MaxLagMs float64                       `json:"max_lag_ms"`
	Kinds    map[string]map[string]outcome `json:"kinds"` // by the keys of the kind and the contender
}

func summarize(sites []*site) outcome {
	byRole, mediansByRole := map[role][]attempt{}, map[role][]float64{}
	var crawled float64
	for _, s := range sites {
		for who, attempts := range s.attempts {
			byRole[who] = append(byRole[who], attempts...)
			mediansByRole[who] = append(mediansByRole[who], medianSeconds(attempts))
		}
		crawled += s.crawledPerSecond / float64(len(sites))
	}
	pages := slices.Concat(byRole[returning], byRole[newcomer])
	return outcome{
		Pages: len(pages), PagesPercent: servedPercent(pages), ProgramsPercent: servedPercent(byRole[program]),
		Returning: medianSeconds(byRole[returning]), ReturningBySeed: figure.SpreadOf(mediansByRole[returning]).Rounded(3),
		New: medianSeconds(byRole[newcomer]), NewBySeed: figure.SpreadOf(mediansByRole[newcomer]).Rounded(3),
		CrawledPerSecond: figure.Round(crawled, 1),
	}
}

func medianSeconds(attempts []attempt) float64 {
	var seconds []float64
	for _, a := range attempts {
		seconds = append(seconds, a.took.Seconds())
	}
	return figure.Round(figure.SpreadOf(seconds).Median, 3)
}

func servedPercent(attempts []attempt) float64 {
	served := slices.DeleteFunc(slices.Clone(attempts), func(a attempt) bool { return !a.served })
	return figure.Round(100*float64(len(served))/float64(max(len(attempts), 1)), 1)
}

// judge returns the cells of a kind's row in the table of budgets.
func judge(remedy, haproxy outcome) []string {
	cell := func(value float64, isMet bool) string {
		if isMet {
			return fmt.Sprintf("%.2f", value)
		}
		return fmt.Sprintf("%.2f, MISSED", value)
	}
	return []string{
		cell(remedy.PagesPercent, remedy.PagesPercent >= 99), cell(remedy.ProgramsPercent, remedy.ProgramsPercent == 100),
		cell(remedy.Returning/haproxy.Returning, remedy.Returning <= haproxy.Returning), cell(remedy.New/haproxy.New, remedy.New <= haproxy.New),
	}
}

func report(ctx context.Context, out io.Writer, opts options, sites []*site) error {
	selected, err := selectKinds(opts.only)
	if err != nil {
		return err
	}
	summary := result{Seeds: opts.seeds, Seconds: opts.period.Seconds(), Kinds: map[string]map[string]outcome{}}
	var maxLag time.Duration
	groups := map[[2]string][]*site{}
	for _, s := range sites {
		key := [2]string{s.kind.key, s.contender}
		groups[key] = append(groups[key], s)
		maxLag = max(maxLag, s.maxLag)
	}
	summary.MaxLagMs = figure.Milliseconds(maxLag)

	var table, budgets figure.Table
	table.Row("crawlers", "contender", "pages %", "programs %", "returning s (seeds: min, median, max)", "new s", "crawled pages/s")
	budgets.Row("\nthe remedy for", "pages % (at least 99)", "programs % (100)", "returning, HAProxy = 1 (at most 1)", "new (at most 1)")
	seconds := func(median float64, bySeed figure.Spread) string {
		return fmt.Sprintf("%.2f (%.2f, %.2f, %.2f)", median, bySeed.Min, bySeed.Median, bySeed.Max)
	}
	for _, k := range selected {
		outcomes := map[string]outcome{}
		for _, c := range contenders() {
			o := summarize(groups[[2]string{k.key, c.key}])
			outcomes[c.key] = o
			table.Row(k.key, c.key, fmt.Sprint(o.PagesPercent), fmt.Sprint(o.ProgramsPercent),
				seconds(o.Returning, o.ReturningBySeed), seconds(o.New, o.NewBySeed), fmt.Sprint(o.CrawledPerSecond))
		}
		summary.Kinds[k.key] = outcomes
		if !k.wins {
			budgets.Row(append([]string{k.key}, judge(outcomes["remedy"], outcomes["haproxy"])...)...)
		}
	}
	heading := figure.Heading{
		Command: stage.Command("bench-crawlers"), Machine: stage.Machine(),
		Versions: stage.Versions(ctx, []string{opts.headgate, "version"}, []string{"nginx", "-v"}, []string{"haproxy", "-v"}),
		Notes: []string{
			fmt.Sprintf("%d seeds of %s; the pods serve %.0f pages a second, and the crawlers ask for %.0f; a visit began at most %.0f ms late",
				opts.seeds, opts.period, capacity, crawlerPagesPerSecond, summary.MaxLagMs),
			fmt.Sprintf("times are medians, in which a page that failed or took longer counts with %s", patience),
		},
	}
	for _, part := range []interface{ Write(io.Writer) error }{heading, &table, &budgets} {
		if err := part.Write(out); err != nil {
			return err
		}
	}
	return figure.Result(out, summary)
}
