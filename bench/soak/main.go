// Command soak is `make bench-soak`: a pair of hosts serves mixed load for 30 minutes, while endpoints, routes and certificates change,
// nginx is reloaded and the VIP moves. It counts failed requests, and measures how much the memory of each process grows.
// See docs/further-measurements.md.
package main

import (
	"context"
	"flag"
	"os"
	"testing"
	"time"

	"headgate/bench/stage"
)

// plan is how much is measured.
type plan struct {
	headgate, testcluster string
	lasts                 time.Duration
	load                  float64 // multiplies the rates of all clients
	moves, reloads        int     // in a span
}

// span is what memory is averaged over, at the beginning and at the end of the last two thirds. Moves and reloads repeat with it, so both
// averages see the same events.
func (p plan) span() time.Duration { return p.lasts / 6 }

func main() {
	p := plan{lasts: 30 * time.Minute, load: 1, moves: 6, reloads: 5}
	if stage.Quick() {
		p.lasts, p.moves, p.reloads = 18*time.Second, 1, 1
	}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-soak", Division: stage.AllShared, Binaries: []stage.Binary{stage.Headgate(&p.headgate), stage.Testcluster(&p.testcluster)},
		Flags: func(flags *flag.FlagSet) {
			flags.DurationVar(&p.lasts, "for", p.lasts, "`time` under load")
			flags.Float64Var(&p.load, "load", p.load, "`factor` for the rates of all clients")
		},
		Run: stage.Told(&p, measure, report),
	}.Main())
}

func measure(ctx context.Context, s *stage.Stage, p plan) (*figures, error) {
	f := &figures{events: map[string]int{}}
	err := stage.Within(ctx, func(t testing.TB) { soak(t, s, p, f) }) //nolint:contextcheck // that of t
	return f, err
}
