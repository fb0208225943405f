package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"headgate/bench/edge"
	"headgate/bench/load"
	"headgate/bench/stage"
)

// requestsPerSecond is the request rate of measureStallsUnderLoad. The requests go to all hostnames round-robin.
const requestsPerSecond = 1000

// measureStallsDuringChurn measures for how long endpoint changes block the event loop of an idle nginx worker.
func watchChurn(ctx context.Context, g *edge.Gateway, site *bed, _ plan, f *figures) error {
	return f.churning.Watch(ctx, g, func() error { return site.churn(ctx) })
}

// measureStallsUnderLoad measures for how long a busy nginx worker is blocked in three phases: while objects change, while metrics are
// scraped, and while the daemon sends the whole configuration again. It returns an error if any request fails.
func underLoad(ctx context.Context, g *edge.Gateway, site *bed, p plan, f *figures) error {
	requests := load.Start(ctx, load.Config{
		Address: httpAddress, Rate: requestsPerSecond, Workers: 4,
		URL: func(n int64) string { return "http://" + host(int(n)%site.ingresses) + ".test/api" },
	})
	err := errors.Join(
		f.changing.Watch(ctx, g, func() error {
			return errors.Join(comeAndGo(ctx, g, site, f), change(ctx, site, p.changes), site.churn(ctx))
		}),
		f.scraping.Watch(ctx, g, func() error {
			_, err := g.Scraper.Scrape(ctx)
			return err
		}),
		f.pushing.Watch(ctx, g, func() error {
			// A new default timeout affects every host, so the restarted daemon has to push all of them.
			return errors.Join(g.Configure("upstreams: {readTimeout: 61s}"), restart(ctx, g, f), stage.Wait(ctx, 2*time.Second))
		}),
	)
	if sent := requests.Stop(); err == nil && sent.Failed > 0 {
		return fmt.Errorf("%d of %d requests failed; the first: %s", sent.Failed, sent.Requests, sent.First)
	}
	return err
}
