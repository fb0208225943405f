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
}

// tailSeries holds the rounds of one proxy in one sample.
type tailSeries struct {
	client *scheduledClient
	// changed is the side whose manifests change during the rounds.
	changed   side
	latencies []time.Duration
	// afterRest holds the latencies of the first requests to each endpoint, after the proxy has waited for its turn.
	afterRest []time.Duration
	// attempts and daemonCPU include the discarded rounds.
	attempts  int
	daemonCPU time.Duration
}

func (s *tailSeries) percentile(p float64) time.Duration { return figure.Percentile(s.latencies, p) }

func (s *tailSeries) daemonCPUPerRound() time.Duration {
	return s.daemonCPU / time.Duration(s.attempts)
}

// tailLatency implements `make bench-tail-latency`. Only headgate is scraped and gets changes of endpoints.
//
// The daemon shares the clients' core, so its work delays them whichever proxy they use. HAProxy is therefore measured by two methods:
// while the daemon is idle, and while the daemon gets the same changes as in headgate's rounds.
func tailLatency(ctx context.Context, opts options, results *scenarioResults) error {
	results.budgets = map[string]float64{
		"p99_haproxy": 1.2, "p999_haproxy": 1.5, "p99_busy_daemon": 1.2, "p999_busy_daemon": 1.5, "p999_control": 1.5,
	}
	results.notes = []string{
		"200 hosts, responses of 1 KiB, one worker; the peer is a static HAProxy, and the control a copy of it",
		"busy_daemon is that HAProxy while headgate's daemon gets its changes, on the clients' core",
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
	ours := &tailSeries{client: lab.headgate, changed: lab.headgate.target}
	theirs := &tailSeries{client: lab.haproxy, changed: lab.haproxy.target}
	control := &tailSeries{client: lab.control, changed: lab.control.target}
	busyDaemon := &tailSeries{client: lab.haproxy, changed: lab.headgate.target}
	for round := range roundsPerSample {
		// In this order, HAProxy rests before each of its two turns.
		for _, series := range []*tailSeries{theirs, control, busyDaemon, ours} {
			if err := lab.addRoundWithoutStall(ctx, series, round); err != nil {
				return err
			}
		}
	}
	if median := theirs.percentile(0.5); median > saturatedMedian {
		return fmt.Errorf("the lab does not sustain %d requests a second: HAProxy's median is %s; use an idle machine", lab.rate, median)
	}
	after, afterErr := gateway.Status(ctx)
	seconds := float64(ours.attempts+busyDaemon.attempts) * tailRoundTime.Seconds()
	pushesPerSecond := float64(after.Pushes-before.Pushes) / seconds
	results.add("pushes_per_second", "pushed endpoint changes a second", pushesPerSecond)
	results.add("daemon_ms_per_change", "the daemon's CPU time for a change, ms",
		figure.Milliseconds(busyDaemon.daemonCPUPerRound()-control.daemonCPUPerRound())/(pushesPerSecond*tailRoundTime.Seconds()))
	results.addComparison("p50", "median", "haproxy", ours.percentile(0.5), theirs.percentile(0.5))
	results.add("busy_daemon_p50_ms", "  the peer beside the busy daemon, ms", figure.Milliseconds(busyDaemon.percentile(0.5)))
	for _, tail := range []struct {
		key, title string
		percentile float64
	}{{"p99", "p99", 0.99}, {"p999", "p99.9", 0.999}} {
		headgate, beside := ours.percentile(tail.percentile), busyDaemon.percentile(tail.percentile)
		results.addComparison(tail.key, tail.title, "haproxy", headgate, theirs.percentile(tail.percentile))
		results.add("busy_daemon_"+tail.key+"_ms", "  the peer beside the busy daemon, ms", figure.Milliseconds(beside))
		results.add(tail.key+"_busy_daemon", "  headgate / that", float64(headgate)/float64(beside))
	}
	results.addComparison("cold_p50", "median of the first request to a pod after a rest", "haproxy",
		figure.Percentile(ours.afterRest, 0.5), figure.Percentile(theirs.afterRest, 0.5))
	results.add("p999_control", "p99.9 of the control / the peer", float64(control.percentile(0.999))/float64(theirs.percentile(0.999)))
	return errors.Join(beforeErr, afterErr)
}

func (lab *tailLab) addRoundWithoutStall(ctx context.Context, series *tailSeries, round int) error {
	c, gateway := series.client, lab.headgate.target.proxy.gateway
	if err := lab.giveCoreTo(ctx, c); err != nil {
		return err
	}
	interval := time.Second / time.Duration(lab.rate)
	endpoints := c.target.site.upstreamCount * c.target.site.endpointCount
	for attempt := range maxDiscardedInARow {
		runtime.GC()
		// The requests visit the endpoints in turn. The second pass reaches those that a change of endpoints has made the first one skip.
		warmUp, err := c.send(ctx, 2*endpoints, interval)
		if err != nil {
			return err
		}
		if attempt == 0 {
			series.afterRest = append(series.afterRest, warmUp[:endpoints]...)
		}
		stallsBefore := lab.watchers.latest()
		var latencies []time.Duration
		daemonCPU, err := cpuDuring([]int{gateway.PID()}, func() (err error) {
			var disturbances errgroup.Group
			disturbances.Go(func() error { return lab.changeEndpoints(ctx, series.changed) })
			if c == lab.headgate && round == 0 {
				disturbances.Go(func() error { return gateway.Scraper.Discard(ctx) })
			}
			latencies, err = c.send(ctx, int(tailRoundTime/interval), interval)
			return errors.Join(err, disturbances.Wait())
		})
		if err != nil {
			return err
		}
		series.attempts++
		series.daemonCPU += daemonCPU
		if lab.watchers.latest() == stallsBefore {
			lab.kept++
			series.latencies = append(series.latencies, latencies...)
			return nil
		}
		lab.discarded++
	}
	return fmt.Errorf("the machine has stalled in %d rounds in a row; use a quieter one\n%s", maxDiscardedInARow, lab.watchers.latest())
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
