package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/bench/edge"
	"headgate/bench/stage"
)

const scrapedHosts = 3000

// scrapeCost implements `make bench-scrape`. It compares the CPU time of a Prometheus scrape in this build ("ours") and in release 1.2
// ("theirs"), and checks that both report the same series. opts.release is the binary of 1.2.
func scrapeCost(ctx context.Context, opts options, results *scenarioResults) error {
	results.budgets = map[string]float64{"cpu_previous": 1.05, "ingress_nginx_cpu_previous": 1.05}
	results.notes = []string{
		fmt.Sprintf("%d hosts and %d Services that have had requests; CPU time of daemon and nginx, with gzip", scrapedHosts, scrapedHosts/2),
		"the peer is " + stage.Versions(ctx, []string{opts.release, "version"}),
	}
	return errors.Join(
		compareScrapes(ctx, opts, edge.Config{}, func(ours, theirs time.Duration) {
			results.addComparison("cpu", "CPU time of a scrape", "previous", ours, theirs)
		}),
		compareScrapes(ctx, opts, edge.Config{IngressNginxMetrics: true}, func(ours, theirs time.Duration) {
			results.addComparison("ingress_nginx_cpu", "with metrics.ingressNginx", "previous", ours, theirs)
		}),
	)
}

func compareScrapes(ctx context.Context, opts options, config edge.Config, record func(ours, theirs time.Duration)) error {
	starterFor := func(binary string) proxyStarter {
		return func(ctx context.Context, target side) (runningProxy, error) {
			target.opts.binary = binary
			proxy, err := startHeadgateWith(ctx, target, config)
			if err != nil {
				return proxy, err
			}
			// Stop the background scrapes, which would be counted too. Then send one request to each host, to create its series.
			proxy.gateway.Scraper.Pause()
			return proxy, keepAliveLoad().runSteps(ctx, target, scrapedHosts)
		}
	}
	r := row{
		site: site{hostCount: scrapedHosts, upstreamCount: scrapedHosts / 2, endpointCount: 2},
		base: starterFor(opts.release), candidate: starterFor(opts.binary),
	}
	return r.withProxies(ctx, opts, func(release, ours side) error {
		if err := stage.Wait(ctx, 2*time.Second); err != nil { // a worker publishes its counts once a second
			return err
		}
		for round := range 1 + opts.pairs {
			theirText, theirCPU, theirErr := timedScrape(ctx, release)
			ourText, ourCPU, ourErr := timedScrape(ctx, ours)
			if err := errors.Join(theirErr, ourErr); err != nil {
				return err
			}
			if round > 0 { // Round 0 is not recorded. It warms up, and checks that both versions report the same series.
				record(ourCPU, theirCPU)
			} else if err := checkSameSeries(parseSeries(ourText), parseSeries(theirText)); err != nil {
				return err
			}
		}
		return nil
	})
}

func timedScrape(ctx context.Context, target side) (text []byte, cpu time.Duration, err error) {
	pids, err := target.proxy.allPIDs(ctx)
	if err != nil {
		return nil, 0, err
	}
	cpu, err = cpuDuring(pids, func() (err error) {
		text, err = target.proxy.gateway.Scraper.Scrape(ctx)
		return err
	})
	if counted := bytes.Count(text, []byte("\nheadgate_proxy_requests_total{")); err == nil && counted < scrapedHosts {
		err = fmt.Errorf("the scrape of the %s has only %d of %d hosts", target.name, counted, scrapedHosts)
	}
	return text, cpu, err
}

// durationMetric matches the metrics whose values depend on how long the requests took.
var durationMetric = regexp.MustCompile(`_seconds_(bucket|sum)$`)

// Values that depend on request durations are replaced by 0, because they differ between runs.
func parseSeries(text []byte) map[string]float64 {
	all := map[string]float64{}
	for line := range strings.Lines(string(text)) {
		// A line has the form: name{label="a",other="b"} 12
		name, rest, _ := strings.Cut(line, "{")
		labels, number, _ := strings.Cut(rest, "} ")
		if !strings.Contains(labels, `ingress="`) && !strings.Contains(labels, `upstream="`) {
			continue
		}
		var value float64
		if !durationMetric.MatchString(name) || strings.Contains(labels, "+Inf") { // The +Inf bucket counts all requests, however slow.
			value, _ = strconv.ParseFloat(strings.TrimSpace(number), 64) // A malformed number gives 0 and shows up as a mismatch.
		}
		all[fmt.Sprint(name, slices.Sorted(strings.SplitSeq(labels, ",")))] = value
	}
	return all
}

func checkSameSeries(ours, theirs map[string]float64) error {
	for series, want := range theirs {
		if got, found := ours[series]; !found || got != want {
			return fmt.Errorf("the series %s is %v in the release, but %v here (present: %t)", series, want, got, found)
		}
	}
	if len(ours) != len(theirs) {
		return fmt.Errorf("routes and upstreams have %d series here, but %d in the release", len(ours), len(theirs))
	}
	return nil
}
