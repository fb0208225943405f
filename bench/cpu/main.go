// Command cpu is `make bench-cpu`: what a request costs the proxy's worker, through headgate and, side by side, through static nginx or
// HAProxy doing the same work. See docs/performance.md; rows.go has the table.
//
// A pair is two workers on one core under load at the same time, so that both meet the same noise; the figure is the ratio of their CPU
// times per request. Load, backend and daemons have the other cores. With -instructions, callgrind counts instead, which no other work
// of the machine can disturb.
//
// With -scenario, the same proxies and sites serve three more benchmarks; see scenario.go.
package main

import (
	"context"
	"flag"
	"io"
	"os"
	"time"

	"headgate/bench/stage"
)

// plan is how much is measured.
type plan struct {
	binary, nginx string
	only          string // keys of rows, separated by commas; "" for all
	quick         bool
	// scenario names a benchmark that runs in place of the table, or is "".
	scenario string
	// release is the binary that the scenario "scrape" compares with.
	release string
	// workers is the number of nginx workers in the scenario "failover-storm".
	workers int
	// starts says how often the proxies of a row are started anew. Where a process lies in memory, and what LuaJIT happens to compile, makes
	// it up to 3 % faster or slower for its whole life: no number of pairs averages that out.
	starts int
	pairs  int // after each start
	// features compares headgate with and without annotations, instead of with other proxies.
	features bool
	// gateway compares HTTPRoutes with Ingresses.
	gateway bool
	// instructions counts instructions in every row, instead of taking CPU time.
	instructions bool
	keep         string // a folder for the profiles of callgrind, or ""
	// connections of one side. Few leave the clients and the backend asleep between two requests, and each write
	// of the worker then pays for waking a process on another core: a cost of this arrangement that falls on the
	// slower side more often, not a cost of the proxy.
	connections int
	seconds     int           // of a pair
	fixed       time.Duration // at a fixed rate, after the pairs
}

func main() {
	p := plan{quick: stage.Quick(), connections: 64, starts: 1, pairs: 5, seconds: 1, fixed: 20 * time.Second}
	if p.quick {
		p.pairs, p.fixed = 1, 2*time.Second
	}
	nginx := stage.Binary{Flag: "nginx", Default: "/usr/sbin/nginx", Usage: "the `binary` of nginx or OpenResty, for both sides", Path: &p.nginx}
	release := stage.Binary{Flag: "release", Default: "bin/headgate-0.4", Usage: "the `binary` of release 0.4", Path: &p.release}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-cpu", Division: stage.LastCoreApart, Binaries: []stage.Binary{stage.Headgate(&p.binary), nginx, release},
		Flags: func(flags *flag.FlagSet) {
			flags.StringVar(&p.only, "only", "", "run only some rows: their `keys` in RESULT, separated by commas; KEY? may be missing")
			flags.StringVar(&p.scenario, "scenario", "", "run another `benchmark` in place of the table: failover-storm, scrape or tail-latency")
			flags.IntVar(&p.workers, "workers", 8, "`number` of nginx workers in the scenario failover-storm")
			flags.BoolVar(&p.features, "features", false, "measure what annotations cost, against headgate without them")
			flags.BoolVar(&p.gateway, "gateway", false, "measure HTTPRoutes against Ingresses")
			flags.BoolVar(&p.instructions, "instructions", false, "count instructions in user space with callgrind, instead of CPU time")
			flags.StringVar(&p.keep, "keep", "", "keep the profiles of callgrind in this `folder`")
			flags.IntVar(&p.pairs, "pairs", p.pairs, "pairs of each row after each start")
			flags.IntVar(&p.seconds, "seconds", p.seconds, "length of a pair")
			flags.IntVar(&p.starts, "starts", p.starts, "how often the proxies of a row are started anew: many for differences below 3 %")
			flags.IntVar(&p.connections, "connections", p.connections, "connections of one side")
			flags.DurationVar(&p.fixed, "latency", p.fixed, "how long latency is measured after the row metrics_1; 0 leaves it out")
		},
		Prepare: func(ctx context.Context) error { return downloadHAProxy3(ctx, p) },
		Run: func(ctx context.Context, _ *stage.Stage, out io.Writer) error {
			if p.scenario != "" {
				return runScenario(ctx, p, out)
			}
			outcomes, err := measure(ctx, p)
			if err != nil {
				return err
			}
			return report(ctx, out, p, outcomes)
		},
	}.Main())
}
