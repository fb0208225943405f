package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/bench/figure"
	headload "headgate/bench/load"
	"headgate/bench/stage"
)

const (
	endpointChangesPerSecond = 10
	// tailRoundTime equals the interval of Prometheus scrapes, so that each round includes one scrape.
	tailRoundTime = headload.ScrapeInterval
)

// tailLatency implements `make bench-tail-latency`. It compares the latency percentiles of headgate with those of HAProxy. Only headgate is
// disturbed during the measurement, by scrapes of its metrics and by changes of endpoints. The target (budget) for its p99.9 is at most
// twice HAProxy's value.
func tailLatency(ctx context.Context, opts options, results *scenarioResults) error {
	results.budgets = map[string]float64{"p999_haproxy": 2}
	results.notes = []string{
		"200 hosts, responses of 1 KiB, one worker; the peer is a static HAProxy",
		fmt.Sprintf("the proxies take turns of %s on one core, at half the capacity of the slower one", tailRoundTime),
		"latency counts from when a request was due; each turn of headgate has one scrape",
	}
	// A row is a comparison of two proxies, its sides. Both serve the same site, which is a generated set of hosts and backends.
	r := row{site: site{hostCount: 200, upstreamCount: 50, endpointCount: 4}, base: startHAProxy, candidate: startHeadgate}
	return r.withProxies(ctx, opts, func(baseline, ours side) error {
		rate, err := halfCapacity(ctx, baseline, ours)
		results.add("rate", "requests a second", float64(rate))
		for round := 0; round < opts.pairs && err == nil; round++ { // The flag -pairs gives the number of rounds.
			err = tailRound(ctx, results, baseline, ours, rate)
		}
		return err
	})
}

// halfCapacity returns the request rate per second at which the slower proxy uses half a core.
// As a side effect, it warms up both proxies and pins them to the measured core.
func halfCapacity(ctx context.Context, sides ...side) (int, error) {
	var maxCPUPerRequest time.Duration
	for _, target := range sides {
		_, warmUpErr := measureCost(ctx, keepAliveLoad(), target)
		c, err := measureCost(ctx, keepAliveLoad(), target)
		if err := errors.Join(warmUpErr, err); err != nil {
			return 0, err
		}
		maxCPUPerRequest = max(maxCPUPerRequest, c.cpu)
	}
	return int(time.Second / maxCPUPerRequest / 2), nil
}

// tailRound measures HAProxy for one round. It then measures headgate while endpoints change, and records the percentiles of both.
func tailRound(ctx context.Context, results *scenarioResults, haproxy, headgate side, rate int) error {
	resume := headgate.proxy.gateway.Scraper.Pause() // Scraping headgate now would take CPU time from HAProxy.
	haproxyLatencies := sendOnSchedule(ctx, haproxy, rate, results)
	resume()

	before, beforeErr := headgate.proxy.gateway.Status(ctx)
	var changes errgroup.Group
	changes.Go(func() error { return changeEndpoints(ctx, headgate) })
	latencies := sendOnSchedule(ctx, headgate, rate, results)
	changesErr := changes.Wait()
	after, afterErr := headgate.proxy.gateway.Status(ctx)

	results.add("pushes_per_second", "pushed endpoint changes a second", float64(after.Pushes-before.Pushes)/tailRoundTime.Seconds())
	// addComparison takes a metric's key and title, the baseline's name, and both durations. It also records their ratio, under a key such as
	// p999_haproxy.
	results.addComparison("p50", "median", "haproxy", figure.Percentile(latencies, 0.5), figure.Percentile(haproxyLatencies, 0.5))
	results.addComparison("p99", "p99", "haproxy", figure.Percentile(latencies, 0.99), figure.Percentile(haproxyLatencies, 0.99))
	results.addComparison("p999", "p99.9", "haproxy", figure.Percentile(latencies, 0.999), figure.Percentile(haproxyLatencies, 0.999))
	return errors.Join(beforeErr, changesErr, afterErr)
}

// changeEndpoints keeps moving an extra endpoint from one Service to the next until the round is over.
func changeEndpoints(ctx context.Context, target side) error {
	const interval = time.Second / endpointChangesPerSecond
	start := time.Now()
	for i := range int(tailRoundTime / interval) {
		// Give one Service a second EndpointSlice, with a single endpoint. The new slice is always named "extra", so each write also takes it
		// away from the previous Service.
		serviceAndSlice := target.site.serviceObjects(i % target.site.upstreamCount)
		slice := serviceAndSlice[1] // The Service's normal EndpointSlice serves as a template.
		slice["metadata"].(object)["name"] = "extra"
		unusedUpstream := target.site.upstreamCount // one past the last index, so no Service has the IPs of this upstream
		unusedIP := target.site.endpointIP(unusedUpstream, i)
		slice["endpoints"] = []object{{"addresses": []string{unusedIP}}}
		text, err := json.Marshal(slice)
		due := start.Add(time.Duration(i) * interval)
		waitErr := stage.Wait(ctx, time.Until(due))
		writeErr := target.replaceManifest("extra.json", text)
		if err := errors.Join(err, waitErr, writeErr); err != nil {
			return err
		}
	}
	return nil
}

// sendOnSchedule sends requests at a fixed rate for one round. It returns their latencies, measured from each request's scheduled
// time, and adds failures to results. It does not use bench/load, whose generator is too slow to reach this rate on one core.
func sendOnSchedule(ctx context.Context, target side, rate int, results *scenarioResults) []time.Duration {
	latencies := make([]time.Duration, rate*int(tailRoundTime/time.Second))
	runtime.GC()
	previousGCPercent := debug.SetGCPercent(-1) // Turn off the GC until the end, because its pauses would count as latency.
	defer debug.SetGCPercent(previousGCPercent)
	var next, failed atomic.Int64
	// The clients share one schedule. Whichever client is free takes the next request number, starting at 0.
	takeRequest := func() int { return int(next.Add(1) - 1) }
	var clients sync.WaitGroup
	start := time.Now()
	for range target.connections() {
		clients.Go(func() {
			var conn keepAliveConn
			defer conn.close()
			for n := takeRequest(); n < len(latencies); n = takeRequest() {
				due := start.Add(time.Duration(n) * time.Second / time.Duration(rate))
				if stage.Wait(ctx, time.Until(due)) != nil {
					return
				}
				if conn.get(ctx, target.address, target.site.hostname(n%target.site.hostCount)) != nil {
					failed.Add(1)
				}
				latencies[n] = time.Since(due)
			}
		})
	}
	clients.Wait()
	results.failed += int(failed.Load())
	return latencies
}

// keepAliveConn is an HTTP/1.1 connection that is opened on first use, and reopened after the server has closed it.
type keepAliveConn struct {
	conn      net.Conn
	responses *bufio.Reader
}

func (k *keepAliveConn) get(ctx context.Context, address, host string) (err error) {
	if k.conn == nil {
		if k.conn, err = new(net.Dialer).DialContext(ctx, "tcp", address); err != nil {
			return err
		}
		_ = k.conn.SetDeadline(time.Now().Add(waitTimeout))
		k.responses = bufio.NewReader(k.conn)
	}
	reusable, err := getOnConn(k.conn, k.responses, host)
	if !reusable {
		k.close()
	}
	return err
}

func (k *keepAliveConn) close() {
	if k.conn != nil {
		_ = k.conn.Close()
		k.conn = nil
	}
}
