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

// figures is what a run has measured.
type figures struct {
	clients []*tally
	events  map[string]int
	memory  []growth
}

// event is something that happens regularly.
type event struct {
	name  string // "" is not reported
	every time.Duration
	until time.Duration // 0 means to the end
	do    func(t testing.TB, n int)

	done int
}

func (e *event) due() time.Duration { return time.Duration(e.done+1) * e.every }

func soak(t testing.TB, s *stage.Stage, p plan, f *figures) {
	// The API server ends with the thread that starts it, and entering a network namespace uses up any thread that is free.
	runtime.LockOSThread()
	api, err := cluster.Start(t.Context(), s, cluster.Config{Binary: p.testcluster, Rank: stage.Beside})
	product.Must(t, err)
	site := newSite(t, api)
	pair := startPair(t, p.headgate, api)
	clients := startClients(t, pair, site, p.load)
	memory := newSamples()
	steady, reloaded := pair.hosts[0], pair.hosts[1]

	// Only the second host is reloaded to the end. The workers of the first must live long enough to show a leak.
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

// play runs the events one at a time, each when it is due, and counts them.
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
