package main

import (
	"runtime"
	"slices"
	"testing"
	"time"

	"headgate/bench/cluster"
	"headgate/bench/stage"
	"headgate/test/kit/product"
)

type measurements struct {
	clients []*clientStats
	events  map[string]int // how often each event happened
	memory  []growth
	// inventories are those of the host that keeps its workers, after each third of the run.
	inventories []inventory
	// workers has the workers of that host, after each half of the run.
	workers [][]workerParts
}

type event struct {
	name     string // "" omits the event from the report
	interval time.Duration
	until    time.Duration             // 0 means until the end of the run
	run      func(t testing.TB, n int) // n counts the earlier runs

	completedRuns int
}

func (e *event) nextRunAt() time.Duration { return time.Duration(e.completedRuns+1) * e.interval }

func soak(t testing.TB, s *stage.Stage, opts options, results *measurements) {
	// Keep this OS thread alive, because the API server is terminated when the thread that started it exits. Go ends any thread that a
	// helper has moved into another network namespace. Locking the thread keeps such helpers off it.
	runtime.LockOSThread()
	api, err := cluster.Start(t.Context(), s, cluster.Config{Binary: opts.testcluster, Priority: stage.NormalPriority})
	product.Must(t, err)
	site := newSite(t, api)
	gateways := startPair(t, opts.headgate, api)
	clients := startClients(t, gateways, site, opts.load)
	memory := newSamples()
	steadyHost, reloadedHost := gateways.hosts[0], gateways.hosts[1] // After the warm-up, only the second host is reloaded.

	const memorySamplesPerWindow = 50
	sampleMemory := func(t testing.TB, _ int) { memory.take(t, gateways.hosts) }
	takeInventory := func(t testing.TB, _ int) {
		results.inventories = append(results.inventories, steadyHost.takeInventory(t))
	}
	probeWorkers := func(t testing.TB, _ int) { results.workers = append(results.workers, steadyHost.probeWorkers(t)) }
	renewAndAwaitCertificate := func(t testing.TB, n int) { gateways.awaitCertificate(t, site.renewCertificate(t, n)) }

	// Two events reload nginx:
	//   - new_profiles adds a route with a new combination of proxy settings, which reloads both hosts. It happens only four times, in the
	//     first tenth of the run, because the workers of steadyHost must live long enough to show a leak.
	//   - new_settings changes the configuration file of reloadedHost, and reloads only that host.
	runEvents(t, opts.duration, results.events, []*event{
		{name: "endpoint_changes", interval: time.Second, run: site.replacePod},
		{name: "route_changes", interval: 2 * time.Second, run: site.replacePreview},
		{interval: 2 * time.Second, run: func(t testing.TB, _ int) { steadyHost.provokeRefusal(t, site) }},
		{interval: opts.duration / 3, run: takeInventory},
		{interval: opts.duration / 2, run: probeWorkers},
		{name: "renewals", interval: 10 * time.Second, run: renewAndAwaitCertificate},
		{name: "new_profiles", interval: opts.duration / 40, until: opts.duration / 10, run: site.addProfile},
		{name: "new_settings", interval: opts.window() / time.Duration(opts.reloads), run: reloadedHost.reconfigure},
		{name: "moves", interval: opts.window() / time.Duration(opts.moves), run: gateways.moveVIP},
		{name: "scrapes", interval: 15 * time.Second, run: gateways.scrape},
		{interval: max(opts.window()/memorySamplesPerWindow, time.Second/2), run: sampleMemory},
	})
	results.clients = clients.stop()
	results.memory = memory.growth(opts.window())
	results.events["reloads"] = steadyHost.reloads(t) + reloadedHost.reloads(t)
}

func runEvents(t testing.TB, duration time.Duration, counts map[string]int, events []*event) {
	isFinished := func(e *event) bool {
		pastOwnEnd := e.until > 0 && e.nextRunAt() > e.until
		return pastOwnEnd || e.nextRunAt() > duration
	}
	began := time.Now()
	for {
		events = slices.DeleteFunc(events, isFinished)
		if len(events) == 0 {
			return
		}
		next := slices.MinFunc(events, func(a, b *event) int { return int(a.nextRunAt() - b.nextRunAt()) })
		product.Must(t, stage.Wait(t.Context(), next.nextRunAt()-time.Since(began)))
		next.run(t, next.completedRuns)
		next.completedRuns++
		if next.name != "" {
			counts[next.name]++
		}
	}
}
