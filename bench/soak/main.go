// Command soak implements `make bench-soak`. Two gateway hosts serve mixed traffic for 30 minutes. Meanwhile, endpoints, routes and
// certificates change, nginx reloads, and the virtual IP (VIP) moves between the hosts. The benchmark counts failed requests, and
// measures the memory growth of each process. See docs/development/benchmarks.md.
package main

import (
	"context"
	"flag"
	"os"
	"testing"
	"time"

	"headgate/bench/stage"
)

type options struct {
	headgate, testcluster string
	duration              time.Duration
	load                  float64 // multiplies the rates of all clients
	moves, reloads        int     // VIP moves and nginx reloads per window
}

// Every window has the same number of moves and reloads, so their means of memory are comparable.
func (o options) window() time.Duration { return o.duration / windows }

func main() {
	opts := options{duration: 30 * time.Minute, load: 1, moves: 6, reloads: 5}
	if stage.Quick() {
		opts.duration = 18 * time.Second
		opts.moves = 1
		opts.reloads = 1
	}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-soak", CorePolicy: stage.ShareAllCores,
		Binaries: []stage.Binary{stage.Headgate(&opts.headgate), stage.Testcluster(&opts.testcluster)},
		Flags: func(flags *flag.FlagSet) {
			flags.DurationVar(&opts.duration, "for", opts.duration, "`time` under load")
			flags.Float64Var(&opts.load, "load", opts.load, "`factor` for the rates of all clients")
		},
		Run: stage.MeasureAndReport(&opts, measure, report),
	}.Main())
}

func measure(ctx context.Context, s *stage.Stage, opts options) (*measurements, error) {
	results := &measurements{events: map[string]int{}}
	err := stage.RunWithTB(ctx, func(t testing.TB) { soak(t, s, opts, results) }) //nolint:contextcheck // the helpers use t.Context()
	return results, err
}
