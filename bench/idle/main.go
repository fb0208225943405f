// Command idle implements `make bench-idle`. It measures the CPU time and wake-ups of headgate's four systemd units when there is no
// traffic. Two hosts share a virtual IP. Each is a network namespace with the real headgate and nginx (test/kit/viplab).
// See docs/performance.md.
//
// With -memory, it implements `make bench-memory`, which measures the memory of the same units with a typical set of routes.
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
	headgate    string
	afterBurst  time.Duration // how long after a burst the memory is read; 0 means no burst
	later       time.Duration // when the memory is read again; 0 means never
	settle      time.Duration // time to wait before the first measurement
	window      time.Duration // duration of one measurement
	windowCount int
	memory      bool
}

func main() {
	opts := options{settle: 30 * time.Second, window: 15 * time.Second, windowCount: 5, later: 5 * time.Minute, afterBurst: time.Minute}
	if stage.Quick() {
		opts.settle, opts.window, opts.windowCount = 4*time.Second, 4*time.Second, 3
		opts.later, opts.afterBurst = 0, 0
	}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-idle", CorePolicy: stage.ShareAllCores, Binaries: []stage.Binary{stage.Headgate(&opts.headgate)},
		Flags: func(flags *flag.FlagSet) {
			flags.DurationVar(&opts.window, "window", opts.window, "`time` of one measurement")
			flags.BoolVar(&opts.memory, "memory", false, "measure the memory for a usual site instead")
			flags.DurationVar(&opts.later, "later", opts.later, "`time` after which the memory is read again")
			flags.DurationVar(&opts.afterBurst, "after-burst", opts.afterBurst, "`time` between a burst of connections and the next reading")
			flags.IntVar(&opts.windowCount, "windows", opts.windowCount, "`number` of measurements")
		},
		Run: func(ctx context.Context, s *stage.Stage, out io.Writer) error {
			if opts.memory {
				return reportMemory(ctx, out, opts)
			}
			measureThenReport := stage.MeasureAndReport(&opts, measure, report)
			return measureThenReport(ctx, s, out)
		},
	}.Main())
}
