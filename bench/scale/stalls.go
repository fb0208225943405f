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
// site is the benchmark's Kubernetes API server, and churn changes the endpoints of its Services at a fixed rate. Watch runs the
// function that it is given, and records the worker's stalls until that function returns.
func measureStallsDuringChurn(ctx context.Context, gateway *edge.Gateway, site *growingCluster, _ options, results *measurements) error {
	return results.churnStalls.Watch(ctx, gateway, func() error { return site.churn(ctx) })
}

// measureStallsUnderLoad measures for how long a busy nginx worker is blocked in three phases: while objects change, while metrics are
// scraped, and while the daemon sends the whole configuration again. It returns an error if any request fails.
func measureStallsUnderLoad(ctx context.Context, gateway *edge.Gateway, site *growingCluster, opts options, results *measurements) error {
	requests := load.Start(ctx, load.Config{
		Address: httpAddress, Rate: requestsPerSecond, Workers: 4,
		URL: func(n int64) string { return "http://" + ingressName(int(n)%site.ingressCount) + ".test/api" },
	})
	// The three phases run one after the other. A phase that fails does not stop the later ones.
	err := errors.Join(
		results.changeStalls.Watch(ctx, gateway, func() error {
			// Add and delete an Ingress, change the path of another, and then change endpoints. measureIngressChanges has changed the Ingresses 0 to
			// opts.changes-1, so this changes the next one.
			return errors.Join(addAndDeleteIngress(ctx, gateway, site, results), changeIngressPath(ctx, site, opts.changes), site.churn(ctx))
		}),
		results.scrapeStalls.Watch(ctx, gateway, func() error {
			_, err := gateway.Scraper.Scrape(ctx)
			return err
		}),
		results.pushStalls.Watch(ctx, gateway, func() error {
			// A new default timeout affects every host, so the restarted daemon has to push all of them.
			return errors.Join(gateway.Configure("upstreams: {readTimeout: 61s}"), restartDaemon(ctx, gateway, results),
				stage.Wait(ctx, 2*time.Second))
		}),
	)
	if sent := requests.Stop(); err == nil && sent.Failed > 0 {
		return fmt.Errorf("%d of %d requests failed; the first: %s", sent.Failed, sent.Requests, sent.FirstFailure)
	}
	return err
}
