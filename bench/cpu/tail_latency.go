package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"runtime"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/bench/figure"
	headload "headgate/bench/load"
	"headgate/bench/stage"
)

const (
	endpointChangeInterval = 100 * time.Millisecond
	// A round is short, so that a stall of the machine spoils little. The rounds of one sample together include one scrape.
	tailRoundTime   = 500 * time.Millisecond
	roundsPerSample = int(headload.ScrapeInterval / tailRoundTime)
	// maxDiscardedInARow keeps a waiting proxy's connections within their idle timeout.
	maxDiscardedInARow = 50
	// A request costs several times more when everything sleeps in between, so the rate stays far below the lab's capacity.
	capacityDivisor = 8
	saturatedMedian = 2 * time.Millisecond
)

type tailLab struct {
	haproxy, control, headgate *scheduledClient
	watchers                   stallWatchers
	rate, changes              int
	kept, discarded            int
	// afterRest holds the latencies of the current sample's first requests to each endpoint, after a proxy has waited for its turn.
	afterRest map[*scheduledClient][]time.Duration
}

// tailLatency implements `make bench-tail-latency`. Only headgate is scraped and gets changes of endpoints.
func tailLatency(ctx context.Context, opts options, results *scenarioResults) error {
	results.budgets = map[string]float64{"p99_haproxy": 1.2, "p999_haproxy": 1.5, "p999_control": 1.5}
	results.notes = []string{
		"200 hosts, responses of 1 KiB, one worker; the peer is a static HAProxy, and the control a copy of it",
		fmt.Sprintf("the proxies take rounds of %s on one core, at 1/%d of the capacity of the whole lab", tailRoundTime, capacityDivisor),
		"each round begins with requests that do not count, because a proxy may have closed its connections to the pods while it waited",
		fmt.Sprintf("a round is discarded and repeated if a real-time process on any core wakes up %s late", shortestStall),
		fmt.Sprintf("a sample has %d rounds of each proxy, and one scrape; latency counts from when a request was due", roundsPerSample),
	}
	runtime.GOMAXPROCS(max(2, runtime.NumCPU())) // Otherwise writing a manifest would block the clients.
	r := row{site: site{hostCount: 200, upstreamCount: 50, endpointCount: 4}, base: startHAProxy, candidate: startHeadgate}
	return r.withProxies(ctx, opts, func(baseline, ours side) (err error) {
		control := baseline
		control.name, control.address = "control", fmt.Sprint("127.0.0.1:", firstPort+2)
		if control.proxy, err = startHAProxy(ctx, control); err != nil {
			return err
		}
		ours.proxy.gateway.Scraper.Pause()
		lab := &tailLab{haproxy: newScheduledClient(baseline), control: newScheduledClient(control), headgate: newScheduledClient(ours)}
		if lab.watchers, err = startStallWatchers(ctx, ours.stage); err != nil {
			return err
		}
		err = lab.chooseRate(ctx)
		results.add("rate", "requests a second", float64(lab.rate))
		for sample := 0; sample < opts.pairs && err == nil; sample++ {
			err = lab.takeSample(ctx, results)
		}
		results.add("rounds", "rounds in all", float64(lab.kept+lab.discarded))
		results.add("discarded_rounds", "  discarded for a stall of the machine", float64(lab.discarded))
		for _, c := range lab.clients() {
			c.close()
			results.failed += int(c.failed.Load())
		}
		return err
	})
}

func (lab *tailLab) clients() []*scheduledClient {
	return []*scheduledClient{lab.haproxy, lab.control, lab.headgate}
}

// chooseRate measures the capacity with the real clients and backend, which may be slower than any proxy.
func (lab *tailLab) chooseRate(ctx context.Context) error {
	const requests = 10_000
	lab.rate = math.MaxInt
	for _, c := range lab.clients() {
		_, warmUpErr := measureCost(ctx, keepAliveLoad(), c.target) // also pins the proxy to its core
		start := time.Now()
		_, err := c.send(ctx, requests, 0)
		if err := errors.Join(warmUpErr, err); err != nil {
			return err
		}
		lab.rate = min(lab.rate, int(requests/time.Since(start).Seconds()/capacityDivisor))
	}
	return nil
}

func (lab *tailLab) takeSample(ctx context.Context, results *scenarioResults) error {
	gateway := lab.headgate.target.proxy.gateway
	before, beforeErr := gateway.Status(ctx)
	latencies, attempts := map[*scheduledClient][]time.Duration{}, map[*scheduledClient]int{}
	lab.afterRest = map[*scheduledClient][]time.Duration{}
	for round := range roundsPerSample {
		for _, c := range lab.clients() {
			discardedBefore := lab.discarded
			measured, err := lab.roundWithoutStall(ctx, c, round)
			if err != nil {
				return err
			}
			latencies[c] = append(latencies[c], measured...)
			attempts[c] += 1 + lab.discarded - discardedBefore
		}
	}
	ours, theirs := latencies[lab.headgate], latencies[lab.haproxy]
	if median := figure.Percentile(theirs, 0.5); median > saturatedMedian {
		return fmt.Errorf("the lab does not sustain %d requests a second: HAProxy's median is %s; use an idle machine", lab.rate, median)
	}
	after, afterErr := gateway.Status(ctx)
	seconds := float64(attempts[lab.headgate]) * tailRoundTime.Seconds()
	results.add("pushes_per_second", "pushed endpoint changes a second", float64(after.Pushes-before.Pushes)/seconds)
	results.addComparison("p50", "median", "haproxy", figure.Percentile(ours, 0.5), figure.Percentile(theirs, 0.5))
	results.addComparison("p99", "p99", "haproxy", figure.Percentile(ours, 0.99), figure.Percentile(theirs, 0.99))
	results.addComparison("p999", "p99.9", "haproxy", figure.Percentile(ours, 0.999), figure.Percentile(theirs, 0.999))
	results.addComparison("cold_p50", "median of the first request to a pod after a rest", "haproxy",
		figure.Percentile(lab.afterRest[lab.headgate], 0.5), figure.Percentile(lab.afterRest[lab.haproxy], 0.5))
	results.add("p999_control", "  the control / the peer",
		float64(figure.Percentile(latencies[lab.control], 0.999))/float64(figure.Percentile(theirs, 0.999)))
	return errors.Join(beforeErr, afterErr)
}

func (lab *tailLab) roundWithoutStall(ctx context.Context, c *scheduledClient, round int) ([]time.Duration, error) {
	if err := lab.giveCoreTo(ctx, c); err != nil {
		return nil, err
	}
	interval := time.Second / time.Duration(lab.rate)
	endpoints := c.target.site.upstreamCount * c.target.site.endpointCount
	for attempt := range maxDiscardedInARow {
		runtime.GC()
		// The requests visit the endpoints in turn. The second pass reaches those that a change of endpoints has made the first one skip.
		warmUp, err := c.send(ctx, 2*endpoints, interval)
		if err != nil {
			return nil, err
		}
		if attempt == 0 {
			lab.afterRest[c] = append(lab.afterRest[c], warmUp[:endpoints]...)
		}
		stallsBefore := lab.watchers.latest()
		var disturbances errgroup.Group
		disturbances.Go(func() error { return lab.changeEndpoints(ctx, c.target) })
		if c == lab.headgate && round == 0 {
			disturbances.Go(func() error { return c.target.proxy.gateway.Scraper.Discard(ctx) })
		}
		latencies, err := c.send(ctx, int(tailRoundTime/interval), interval)
		if err := errors.Join(err, disturbances.Wait()); err != nil {
			return nil, err
		}
		if lab.watchers.latest() == stallsBefore {
			lab.kept++
			return latencies, nil
		}
		lab.discarded++
	}
	return nil, fmt.Errorf("the machine has stalled in %d rounds in a row; use a quieter one\n%s", maxDiscardedInARow, lab.watchers.latest())
}

// giveCoreTo keeps the timers of the waiting proxies from delaying the measured one.
func (lab *tailLab) giveCoreTo(ctx context.Context, measured *scheduledClient) error {
	for _, c := range lab.clients() {
		priority := stage.IdlePriority
		if c == measured {
			priority = stage.HighPriority
		}
		pids, err := c.target.proxy.measuredPIDs(ctx)
		for _, pid := range pids {
			err = errors.Join(err, stage.SetPriority(pid, priority))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// changeEndpoints moves an extra endpoint from one Service to the next. HAProxy ignores the files, but its clients then suffer the same
// writes as headgate's.
func (lab *tailLab) changeEndpoints(ctx context.Context, target side) error {
	_, err := target.stage.Folder(target.name + "/manifests")
	start := time.Now()
	for due := time.Duration(0); due < tailRoundTime && err == nil; due += endpointChangeInterval {
		lab.changes++
		service := lab.changes % target.site.upstreamCount
		slice := target.site.serviceObjects(service)[1]
		slice["metadata"].(object)["name"] = "extra"
		unusedIP := target.site.endpointIP(target.site.upstreamCount, service)
		slice["endpoints"] = []object{{"addresses": []string{unusedIP}}}
		text, encodeErr := json.Marshal(slice)
		err = errors.Join(encodeErr, stage.Wait(ctx, due-time.Since(start)), target.replaceManifest("extra.json", text))
	}
	return err
}
