// Command idle is `make bench-idle`: the CPU time and the wake-ups of the four units of a host that shares a VIP with another one and gets
// no request. Hosts are network namespaces with the real binary and a real nginx (test/kit/viplab). See docs/performance.md.
//
// With -memory it is `make bench-memory`: the memory of the same four units for a usual site.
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
	headgate string
	settle   time.Duration // between the start and the first window
	window   time.Duration
	windows  int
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
