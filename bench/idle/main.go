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

// options holds the settings of a benchmark run.
type plan struct {
	headgate string        // path of the binary
	settle   time.Duration // time to wait before the first measurement
	window   time.Duration // duration of one measurement
	windows  int           // number of measurements
	memory   bool
}

func main() {
	p := plan{settle: 30 * time.Second, window: 15 * time.Second, windows: 5}
	if stage.Quick() {
		p.settle, p.window, p.windows = 4*time.Second, 4*time.Second, 3
	}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-idle", Division: stage.AllShared, Binaries: []stage.Binary{stage.Headgate(&p.headgate)},
		Flags: func(flags *flag.FlagSet) {
			flags.DurationVar(&p.window, "window", p.window, "`time` of one measurement")
			flags.BoolVar(&p.memory, "memory", false, "measure the memory for a usual site instead")
			flags.IntVar(&p.windows, "windows", p.windows, "`number` of measurements")
		},
		Run: func(ctx context.Context, s *stage.Stage, out io.Writer) error {
			if p.memory {
				return reportMemory(ctx, out, p)
			}
			return stage.Told(&p, measure, report)(ctx, s, out)
		},
	}.Main())
}
