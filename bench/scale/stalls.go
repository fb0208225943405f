package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"headgate/bench/edge"
	"headgate/bench/load"
	"headgate/bench/stage"
)

// requestsPerSecond is the load of underLoad. It goes to one host after the other.
const requestsPerSecond = 1000

// stalls are the longest turns of a worker's event loop.
type stalls struct {
	CPUMs float64 `json:"maxCpuMs"`
	Turns int     `json:"turns"`
}

// watch has the worker watch itself while work runs, from the moment that it answers. The watches overlap, so that no turn falls between two.
func (s *stalls) watch(ctx context.Context, g *edge.Gateway, work func() error) error {
	const window, retry = 400 * time.Millisecond, 2 * time.Millisecond
	working, done := context.WithCancel(ctx)
	var mu sync.Mutex // guards s
	var watchers sync.WaitGroup
	for _, first := range []time.Duration{window, window / 2} {
		watchers.Go(func() {
			for length := first; working.Err() == nil; {
				var seen stalls
				if g.Control(ctx, fmt.Sprintf("/v1/stalls?ms=%d", length.Milliseconds()), &seen) != nil {
					_ = stage.Wait(working, retry) // the loop ends with it
					continue
				}
				mu.Lock()
				*s = stalls{max(s.CPUMs, seen.CPUMs), s.Turns + seen.Turns}
				mu.Unlock()
				length = window
			}
		})
	}
	err := work()
	done()
	watchers.Wait()
	if err == nil && s.Turns == 0 {
		return errors.New("the worker has not reported its stalls")
	}
	return err
}

// watchChurn watches a worker without requests while endpoints change.
func watchChurn(ctx context.Context, g *edge.Gateway, site *bed, _ plan, f *figures) error {
	return f.churning.watch(ctx, g, func() error { return site.churn(ctx) })
}

// underLoad watches a worker that serves requests: while objects change, while metrics are scraped, and while a restarted daemon pushes
// every host again. No request may fail.
func underLoad(ctx context.Context, g *edge.Gateway, site *bed, p plan, f *figures) error {
	requests := load.Start(ctx, load.Config{
		Address: httpAddress, Rate: requestsPerSecond, Workers: 4,
		URL: func(n int64) string { return "http://" + host(int(n)%site.ingresses) + ".test/api" },
	})
	err := errors.Join(
		f.changing.watch(ctx, g, func() error {
			return errors.Join(comeAndGo(ctx, g, site, f), change(ctx, site, p.changes), site.churn(ctx))
		}),
		f.scraping.watch(ctx, g, func() error {
			_, err := scrape(ctx)
			return err
		}),
		f.pushing.watch(ctx, g, func() error {
			return errors.Join(g.Configure("upstreams: {readTimeout: 61s}"), restart(ctx, g, f), stage.Wait(ctx, 2*time.Second))
		}),
	)
	if sent := requests.Stop(); err == nil && sent.Failed > 0 {
		return fmt.Errorf("%d of %d requests failed; the first: %s", sent.Failed, sent.Requests, sent.First)
	}
	return err
}
