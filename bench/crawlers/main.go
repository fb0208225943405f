// Command crawlers implements `make bench-crawlers`. It measures what people get from a site while crawlers ask for three times its
// capacity, behind headgate and behind HAProxy. See docs/performance.md.
//
// The pods sleep instead of computing. So several sites run at the same time, each with one kind of crawler behind one contender.
package main

import (
	"flag"
	"os"
	"time"

	"headgate/bench/stage"
)

type options struct {
	headgate, plugin string
	only             string // the keys of the kinds, separated by commas; "" means all
	seeds            int
	parallel         int // how many sites run at once; each takes about a tenth of a core
	// period is how long people keep arriving, for each seed.
	period time.Duration
}

func main() {
	opts := options{seeds: 3, parallel: 9, period: 20 * time.Second}
	if stage.Quick() {
		opts.only, opts.seeds, opts.period = "six_eager,swarm", 1, 15*time.Second
	}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-crawlers", CorePolicy: stage.ShareAllCores,
		Binaries: []stage.Binary{
			stage.Headgate(&opts.headgate),
			{Flag: "plugin", Default: "examples/plugins/crowd.lua", Usage: "the `file` of the plugin crowd", Path: &opts.plugin},
		},
		Flags: func(flags *flag.FlagSet) {
			flags.StringVar(&opts.only, "only", opts.only, "run only the kinds of crawlers with these `keys`, separated by commas")
			flags.IntVar(&opts.seeds, "seeds", opts.seeds, "`number` of different sequences of arrivals")
			flags.IntVar(&opts.parallel, "parallel", opts.parallel, "`number` of sites that run at the same time")
			flags.DurationVar(&opts.period, "for", opts.period, "`time` during which people arrive, for each seed")
		},
		Run: stage.MeasureAndReport(&opts, measure, report),
	}.Main())
}
