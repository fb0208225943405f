// Command cpu is `make bench-cpu`: what a request costs the proxy's worker in CPU time, and how long it takes,
// through headgate and, side by side, through plain nginx that does the same work with server blocks. See
// docs/performance.md.
//
// A pair is two workers on one core under load at the same time, so that both meet the same noise; the figure is
// the ratio of their CPU times per request. Load, backend and daemons have the other cores. All scenarios take
// turns, pair by pair, and one compares the base with a copy of itself: what it is off 1 is noise.
package main

import (
	"context"
	"errors"
	"flag"
	"io"
	"os"
	"time"

	"headgate/bench/stage"
)

// plan is how much is measured.
type plan struct {
	binary string
	only   string // keys of scenarios, separated by commas; "" for all
	// starts says how often all proxies are started anew. Where a process lies in memory, and what LuaJIT happens to compile, makes
	// it up to 3 % faster or slower for its whole life: no number of pairs averages that out.
	starts int
	pairs  int // after each start
	// features compares headgate with and without annotations, instead of with other proxies.
	features bool
	// gateway compares HTTPRoutes with Ingresses.
	gateway bool
	// connections of one side. Few leave the clients and the backend asleep between two requests, and each write
	// of the worker then pays for waking a process on another core: a cost of this arrangement that falls on the
	// slower side more often, not a cost of the proxy.
	connections int
	pair        time.Duration // whole seconds
	warm        time.Duration // whole seconds, before the first pair
	fixed       time.Duration // at a fixed rate, after the pairs
}

func main() {
	p := plan{connections: 64, starts: 1, pairs: 21, pair: 3 * time.Second, warm: 3 * time.Second, fixed: 30 * time.Second}
	if stage.Quick() {
		p.pairs, p.pair, p.warm, p.fixed = 2, time.Second, time.Second, 2*time.Second
	}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-cpu", Division: stage.LastCoreApart, Binaries: []stage.Binary{stage.Headgate(&p.binary)},
		Flags: func(flags *flag.FlagSet) {
			flags.StringVar(&p.only, "only", "", "run only some scenarios: their `keys` in RESULT, separated by commas")
			flags.BoolVar(&p.features, "features", false, "measure what annotations cost, against headgate without them")
			flags.BoolVar(&p.gateway, "gateway", false, "measure HTTPRoutes against Ingresses")
			flags.IntVar(&p.pairs, "pairs", p.pairs, "pairs of each scenario after each start")
			flags.IntVar(&p.starts, "starts", p.starts, "how often all proxies are started anew: many for differences below 3 %")
			flags.IntVar(&p.connections, "connections", p.connections, "connections of one side")
		},
		Run: func(ctx context.Context, s *stage.Stage, out io.Writer) error {
			if err := startBackend(ctx, s); err != nil {
				return err
			}
			var before []*match
			for range p.starts - 1 {
				var err error
				if before, err = playApart(ctx, p, before); err != nil {
					return err
				}
			}
			matches, err := play(ctx, s, p, before)
			if err != nil {
				return err
			}
			l, err := atFixedRate(ctx, matches, "metrics_1", p.fixed)
			if err != nil {
				return err
			}
			return report(ctx, out, p, matches, l)
		},
	}.Main())
}

// playApart is play on a stage of its own, whose proxies are gone afterwards.
func playApart(ctx context.Context, p plan, before []*match) ([]*match, error) {
	s, err := stage.New()
	if err != nil {
		return nil, err
	}
	matches, err := play(ctx, s, p, before)
	return matches, errors.Join(err, s.Close())
}

// play starts the proxies and adds pairs to those of the start before. All scenarios take turns, so that a slow drift of the machine
// meets each of them.
func play(ctx context.Context, s *stage.Stage, p plan, before []*match) ([]*match, error) {
	matches, err := setUp(ctx, s, p)
	if err != nil {
		return nil, err
	}
	for i, m := range before {
		matches[i].samples = m.samples
	}
	for _, m := range matches {
		warm := p.warm
		if m.site.hosts > 1000 {
			// Each host is to have been asked for: the first request decodes it.
			warm *= 3
		}
		if _, err := m.pair(ctx, warm); err != nil {
			return nil, err
		}
	}
	for range p.pairs {
		for _, m := range matches {
			sample, err := m.pair(ctx, p.pair)
			if err != nil {
				return nil, err
			}
			m.samples = append(m.samples, sample)
		}
	}
	return matches, nil
}
