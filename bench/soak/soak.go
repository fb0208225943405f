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

// measurements holds the results of a soak test.
type figures struct {
	clients []*tally
	events  map[string]int // how often each event happened
	memory  []growth
}

// event is an action that the soak test repeats at a fixed interval.
type event struct {
	name  string // "" omits the event from the report
	every time.Duration
	until time.Duration             // 0 means until the end of the run
	do    func(t testing.TB, n int) // n counts the earlier runs

	done int
}

// due returns the time of the next run, relative to the start.
func (e *event) due() time.Duration { return time.Duration(e.done+1) * e.every }

// soak sends traffic through two gateway hosts while it keeps changing their configuration, and records failures and memory growth.
func soak(t testing.TB, s *stage.Stage, p plan, f *figures) {
	// The API server is terminated when the thread that started it exits, and Go discards threads that have entered another network
	// namespace. Lock this thread, so that it is never used for that.
	runtime.LockOSThread()
	api, err := cluster.Start(t.Context(), s, cluster.Config{Binary: p.testcluster, Rank: stage.Beside})
	product.Must(t, err)
	site := newSite(t, api)
	pair := startPair(t, p.headgate, api)
	clients := startClients(t, pair, site, p.load)
	memory := newSamples()
	steady, reloaded := pair.hosts[0], pair.hosts[1]

	// new_profiles reloads nginx on both hosts, so it stops early. After that, only the second host is reloaded, because the workers of
	// the first host must live long enough to show a leak.
	play(t, p.lasts, f.events, []*event{
		{name: "endpoint_changes", every: time.Second, do: site.replacePod},
		{name: "route_changes", every: 2 * time.Second, do: site.replacePreview},
		{name: "renewals", every: 10 * time.Second, do: func(t testing.TB, n int) { pair.awaitCertificate(t, site.renew(t, n)) }},
		{name: "new_profiles", every: p.lasts / 40, until: p.lasts / 10, do: site.addProfile},
		{name: "new_settings", every: p.span() / time.Duration(p.reloads), do: reloaded.reconfigure},
		{name: "moves", every: p.span() / time.Duration(p.moves), do: pair.move},
		{name: "scrapes", every: 15 * time.Second, do: pair.scrape},
		{every: max(p.span()/50, time.Second/2), do: func(t testing.TB, _ int) { memory.take(t, pair.hosts) }},
	})
	f.clients = clients.stop()
	f.memory = memory.growth(p.lasts/3, p.lasts, p.span())
	f.events["reloads"] = steady.reloads(t) + reloaded.reloads(t)
}

// runEvents runs the events sequentially, each at its scheduled time, and counts them by name.
func play(t testing.TB, lasts time.Duration, counts map[string]int, events []*event) {
	for began := time.Now(); ; {
		events = slices.DeleteFunc(events, func(e *event) bool { return e.due() > lasts || e.until > 0 && e.due() > e.until })
		if len(events) == 0 {
			return
		}
		next := slices.MinFunc(events, func(a, b *event) int { return int(a.due() - b.due()) })
		product.Must(t, stage.Wait(t.Context(), next.due()-time.Since(began)))
		next.do(t, next.done)
		next.done++
		if next.name != "" {
			counts[next.name]++
		}
	}
}
