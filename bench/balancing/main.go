// Command balancing implements `make bench-balancing`. It measures the latency of requests to uneven pods with headgate's algorithms,
// beside those of HAProxy and Traefik. See docs/performance.md.
//
// The pods sleep instead of computing. So all cases and algorithms run at the same time, each with pods of its own.
package main

import (
	"flag"
	"os"

	"headgate/bench/stage"
)

type options struct {
	headgate string
	only     string // the keys of the cases, separated by commas; "" means all
	seeds    int
	workers  int // of each proxy
	hosts    int // how many headgates share the requests
	// timeScale multiplies all durations of the cases, so it keeps the load and the number of requests.
	timeScale float64
}

func main() {
	opts := options{seeds: 4, workers: 4, hosts: 1, timeScale: 1}
	if stage.Quick() {
		opts.seeds, opts.timeScale = 1, 0.25
	}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-balancing", CorePolicy: stage.ShareAllCores,
		Binaries: []stage.Binary{stage.Headgate(&opts.headgate)},
		Flags: func(flags *flag.FlagSet) {
			flags.StringVar(&opts.only, "only", "", "run only the cases with these `keys`, separated by commas")
			flags.IntVar(&opts.seeds, "seeds", opts.seeds, "`number` of different sequences of arrivals")
			flags.IntVar(&opts.workers, "workers", opts.workers, "`number` of workers or threads of each proxy")
			flags.IntVar(&opts.hosts, "hosts", opts.hosts, "`number` of active edge hosts; the other proxies always run once")
		},
		Run: stage.MeasureAndReport(&opts, measure, report),
	}.Main())
}
