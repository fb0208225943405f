// Command cpu implements `make bench-cpu`. It compares headgate's CPU time per request with that of a hand-configured ("static") nginx or
// HAProxy that does the same work. See docs/performance.md.
//
// In one measurement, called a pair, both proxies ("sides") run under load on the same core at the same time, so that noise affects
// them equally. The result is the ratio of their CPU times per request. Clients, backend and daemons use the other cores.
// With -instructions, callgrind counts instructions instead, which is independent of other load on the machine.
package main

import (
	"context"
	"flag"
	"io"
	"os"
	"time"

	"headgate/bench/stage"
)

type options struct {
	binary, nginx string // paths of the headgate and nginx binaries
	only          string // the rows to run, such as "metrics_1,caddy_1?", or "" for all; "?" skips a row that cannot run here
	quick         bool
	unusable      map[string]string // why an optional program is left out
	// scenario names a benchmark that runs in place of the table, or is "".
	scenario string
	// release is the path of an older headgate binary, the baseline of the scenario "scrape".
	release string
	// workers is the number of nginx workers in the scenario "failover-storm".
	workers int
	// starts is how many times the proxies are started for each row. Memory layout and LuaJIT's choice of traces can make a process up to
	// 3% faster or slower for its whole lifetime, so only restarts can average that out.
	starts int
	pairs  int // the number of measurements after each start; each measures both proxies
	// compareFeatures compares headgate with and without annotations, instead of with other proxies.
	compareFeatures bool
	// compareGatewayAPI compares HTTPRoutes with Ingresses.
	compareGatewayAPI bool
	// instructions makes every row count instructions instead of measuring CPU time.
	instructions bool
	profileDir   string // a folder for the profiles of callgrind, or ""
	// connections is the number of client connections per proxy. With too few, clients and backend sleep between requests, and the proxy
	// pays for waking them up on every write. That cost comes from the setup, and hits the slower proxy harder.
	connections     int
	seconds         int           // duration of one pair
	latencyDuration time.Duration // duration of the final latency test at a fixed request rate
}

func main() {
	if os.Getenv(watchedCoreVariable) != "" {
		os.Exit(watchCore()) //nolint:forbidigo // main exits
	}
	opts := options{quick: stage.Quick(), connections: 64, starts: 3, pairs: 3, seconds: 1, latencyDuration: 20 * time.Second}
	if opts.quick {
		opts.starts, opts.pairs, opts.latencyDuration = 1, 1, 2*time.Second
	}
	nginx := stage.Binary{
		Flag: "nginx", Default: "/usr/sbin/nginx", Usage: "the `binary` of nginx or OpenResty, for both sides", Path: &opts.nginx,
	}
	release := stage.Binary{Flag: "release", Default: "bin/headgate-1.2", Usage: "the `binary` of release 1.2", Path: &opts.release}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-cpu", CorePolicy: stage.ReserveLastCore, Binaries: []stage.Binary{stage.Headgate(&opts.binary), nginx, release},
		Flags: func(flags *flag.FlagSet) {
			flags.StringVar(&opts.only, "only", "", "run only some rows: their `keys` in RESULT, separated by commas; KEY? may be missing")
			flags.StringVar(&opts.scenario, "scenario", "", "run another `benchmark` in place of the table: failover-storm, scrape or tail-latency")
			flags.IntVar(&opts.workers, "workers", 8, "`number` of nginx workers in the scenario failover-storm")
			flags.BoolVar(&opts.compareFeatures, "features", false, "measure what annotations cost, against headgate without them")
			flags.BoolVar(&opts.compareGatewayAPI, "gateway", false, "measure HTTPRoutes against Ingresses")
			flags.BoolVar(&opts.instructions, "instructions", false, "count instructions in user space with callgrind, instead of CPU time")
			flags.StringVar(&opts.profileDir, "keep", "", "keep the profiles of callgrind in this `folder`")
			flags.IntVar(&opts.pairs, "pairs", opts.pairs, "pairs of each row after each start")
			flags.IntVar(&opts.seconds, "seconds", opts.seconds, "length of a pair")
			flags.IntVar(&opts.starts, "starts", opts.starts, "how often the proxies of a row are started anew: a single start can be off by 4 %")
			flags.IntVar(&opts.connections, "connections", opts.connections, "connections of one side")
			flags.DurationVar(&opts.latencyDuration, "latency", opts.latencyDuration,
				"how long latency is measured after the row metrics_1; 0 leaves it out")
		},
		// Prepare runs before the harness isolates the benchmark's network, so it can still download files.
		Prepare: func(ctx context.Context) error { return downloadHAProxy3(ctx, opts) },
		Run: func(ctx context.Context, _ *stage.Stage, out io.Writer) error {
			if opts.scenario != "" {
				return runScenario(ctx, opts, out)
			}
			opts.unusable = unusablePrograms(ctx)
			outcomes, err := measure(ctx, opts)
			if err != nil {
				return err
			}
			return report(ctx, out, opts, outcomes)
		},
	}.Main())
}
