package main

import (
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"headgate/bench/stage"
	"headgate/test/kit/flood"
)

const (
	queued       = "queued" // the name of the application
	podLimit     = 4
	podWork      = 20 * time.Millisecond
	queueClients = 100
)

// slowPod is a backend that records the most requests that it has had at once.
type slowPod struct {
	address string

	mu           sync.Mutex
	active, peak int
}

func newSlowPod(t testing.TB, ip string) *slowPod {
	p := &slowPod{}
	p.address = flood.Serve(t, ip, func(_ http.ResponseWriter, r *http.Request) {
		p.addActive(1)
		defer p.addActive(-1)
		_ = stage.Wait(r.Context(), podWork)
	})
	return p
}

func (p *slowPod) addActive(change int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.active += change
	p.peak = max(p.peak, p.active)
}

type queueRow struct {
	Proxy   string `json:"proxy"`
	Workers int    `json:"workers"`
	Served  int    `json:"served"`
	Fewest  int    `json:"fewest_per_client"`
	Most    int    `json:"most_per_client"`
	Peak    int    `json:"pod_peak"`
}

// measureQueue lets each client ask again as soon as it has a response. A first-come, first-served queue gives all the same number.
func (b *bench) measureQueue(t testing.TB) queueRow {
	served := make([]int, queueClients)
	var sent atomic.Int64
	var clients sync.WaitGroup
	for i := range served {
		clients.Go(func() {
			session := b.client().NewSession()
			defer session.Close()
			for sent.Add(1) <= int64(b.plan.queuedRequests) {
				if session.Get(t.Context(), queued) == nil {
					served[i]++
				}
			}
		})
	}
	clients.Wait()
	b.pod.mu.Lock()
	defer b.pod.mu.Unlock()
	row := queueRow{Proxy: b.proxy, Workers: b.workers, Fewest: slices.Min(served), Most: slices.Max(served), Peak: b.pod.peak}
	for _, count := range served {
		row.Served += count
	}
	return row
}
