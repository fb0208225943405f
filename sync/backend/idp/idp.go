// Package idp keeps the keys and endpoints of identity providers current, and keeps the last good ones on disk. It resolves no
// name: it connects only to peers of the model's upstreams, which have passed the deny-list. A server that discovery or a redirect
// names goes into the next snapshot, and the fetch waits for the build that finds its upstream.
//
// daemon runs the Keeper. The loop calls Want after a build, and puts Known into the next snapshot.
package idp

import (
	"context"
	"log/slog"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"headgate/gateway/filter/authenticate/provider"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/internal/retry"
	"headgate/internal/sorted"
	"headgate/internal/statefile"
	"headgate/internal/wakeup"
)

const (
	minRetry, maxRetry = time.Second, 30 * time.Second
	// keptUnused is how long keys outlive their policies. The first builds after a start may still lack a ConfigMap.
	keptUnused = 10 * time.Minute
)

// Keeper fetches each provider in a goroutine of its own, so a slow one delays no other. Its methods may be called from any goroutine.
type Keeper struct {
	file string
	log  *slog.Logger
	// These have capacity 1: they are signals.
	changed, wake, unsaved chan struct{}

	mu        sync.Mutex // guards the rest
	shared    []*model.Shared
	wanted    map[string]*provider.Fetch // nil before the first build
	upstreams sorted.List[*model.Upstream]
	built     chan struct{} // closed and replaced by each Want
	known     map[string]*snapshot.Provider
	sorted    []*snapshot.Provider // of known; nil after a change
}

// New reads the last good keys from a file. It fetches nothing before Run.
func New(file string, log *slog.Logger) *Keeper {
	k := &Keeper{
		file: file, log: log, known: map[string]*snapshot.Provider{}, built: make(chan struct{}),
		changed: make(chan struct{}, 1), wake: make(chan struct{}, 1), unsaved: make(chan struct{}, 1),
	}
	stored, err := statefile.Load(file, statefile.JSON[[]snapshot.Provider])
	if err != nil {
		log.Warn("last good keys of providers are lost", "err", err)
	}
	for _, p := range stored {
		k.known[p.ID] = &p
	}
	return k
}

// Want sets the providers to keep current, and the upstreams of the same build. It never blocks.
func (k *Keeper) Want(shared []*model.Shared, upstreams sorted.List[*model.Upstream]) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.upstreams = upstreams
	close(k.built)
	k.built = make(chan struct{})
	if k.wanted != nil && slices.Equal(shared, k.shared) {
		return
	}
	k.shared, k.wanted = shared, map[string]*provider.Fetch{}
	for _, s := range shared {
		fetch := s.Value.(provider.Provider).Fetch
		k.wanted[fetch.ID] = fetch
	}
	wakeup.Send(k.wake)
}

// Changed gets a value when Known has something new.
func (k *Keeper) Changed() <-chan struct{} { return k.changed }

// Known returns the providers, sorted by ID. One that has not changed keeps its pointer. The caller must not change them.
func (k *Keeper) Known() []*snapshot.Provider {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.sorted == nil {
		k.sorted = slices.SortedFunc(maps.Values(k.known), func(a, b *snapshot.Provider) int { return strings.Compare(a.ID, b.ID) })
	}
	return k.sorted
}

// Run fetches until ctx ends, and returns nil then.
func (k *Keeper) Run(ctx context.Context) error {
	defer func() {
		select {
		case <-k.unsaved:
			k.save()
		default:
		}
	}()
	var running sync.WaitGroup
	defer running.Wait()
	jobs := map[string]job{}
	unused := map[string]time.Time{}
	var sweep <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-k.unsaved:
			k.save()
			continue
		case <-k.wake:
		case <-sweep:
		}
		k.mu.Lock()
		wanted := k.wanted
		k.mu.Unlock()
		k.adopt(ctx, &running, jobs, wanted)
		if k.forget(wanted, unused); len(unused) > 0 {
			sweep = time.After(keptUnused)
		}
	}
}

// job is the goroutine of one provider.
type job struct {
	fetch *provider.Fetch
	stop  context.CancelFunc
	again chan struct{} // capacity 1: the fetch has changed, so a pause ends
}

func (k *Keeper) adopt(ctx context.Context, running *sync.WaitGroup, jobs map[string]job, wanted map[string]*provider.Fetch) {
	for id, j := range jobs {
		if wanted[id] == nil {
			j.stop()
			delete(jobs, id)
		}
	}
	for id, fetch := range wanted {
		j, exists := jobs[id]
		if !exists {
			own, stop := context.WithCancel(ctx)
			again := make(chan struct{}, 1)
			j = job{stop: stop, again: again}
			running.Go(func() { k.keep(own, id, again) })
		} else if mayHelp(j.fetch, fetch) {
			wakeup.Send(j.again)
		}
		j.fetch = fetch
		jobs[id] = j
	}
}

// mayHelp reports whether the authorities have changed, or whether a server that was refused is no longer. Any other change of the
// servers follows from a fetch, and must not cause the next one.
func mayHelp(before, after *provider.Fetch) bool {
	for origin, server := range before.Servers {
		if server.Refused != "" && after.Servers[origin].Upstream != "" {
			return true
		}
	}
	return !slices.Equal(before.CA, after.CA)
}

// forget drops the providers that no policy has named for a while. unused says since when.
func (k *Keeper) forget(wanted map[string]*provider.Fetch, unused map[string]time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for id, p := range k.known {
		switch since, noted := unused[id]; {
		case wanted[id] != nil:
			delete(unused, id)
		case p.Keys == nil || noted && time.Since(since) >= keptUnused:
			delete(k.known, id)
			delete(unused, id)
			if k.sorted = nil; p.Keys != nil {
				wakeup.Send(k.unsaved)
			}
		case !noted:
			unused[id] = time.Now()
		}
	}
}

// keep fetches one provider again and again.
func (k *Keeper) keep(ctx context.Context, id string, again <-chan struct{}) {
	retryDelay := minRetry
	for {
		k.mu.Lock()
		fetch := k.wanted[id]
		k.mu.Unlock()
		pause := minRetry
		if fetch != nil { // else this job is about to be stopped
			found, err := (&attempt{keeper: k, fetch: fetch}).run(ctx)
			if ctx.Err() != nil {
				return
			}
			k.record(fetch, found, err)
			if pause = found.lifetime; err == nil {
				retryDelay = minRetry
			} else {
				pause = retryDelay
				retryDelay = retry.Backoff{Initial: minRetry, Max: maxRetry}.Next(retryDelay)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-again:
		case <-time.After(pause - rand.N(pause/10)): // hosts and providers do not stay in step
		}
	}
}

func (k *Keeper) record(fetch *provider.Fetch, found result, err error) {
	before, after := k.update(fetch.ID, func(p *snapshot.Provider) {
		if p.Origins = found.origins; err != nil {
			p.Err = err.Error()
			return
		}
		if !slices.Equal(p.Keys, found.keys) {
			p.Keys, p.KeysSince = found.keys, time.Now().UnixNano()
		}
		p.Endpoints = found.endpoints
		p.Err = ""
	})
	renewed := !slices.Equal(before.Keys, after.Keys)
	switch {
	case after.Err != "" && before.Err == "":
		k.log.Warn("identity provider is unavailable", "issuer", fetch.Issuer, "err", err, "kept", len(after.Keys))
	case after.Err == "" && (before.Err != "" || renewed):
		k.log.Info("keys of identity provider fetched", "issuer", fetch.Issuer, "keys", len(after.Keys))
	}
	if renewed || !reflect.DeepEqual(before.Endpoints, after.Endpoints) {
		wakeup.Send(k.unsaved)
	}
}

// update replaces what is known of a provider by a changed copy.
func (k *Keeper) update(id string, change func(*snapshot.Provider)) (before, after snapshot.Provider) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if before.ID = id; k.known[id] != nil {
		before = *k.known[id]
	}
	after = before
	if change(&after); !reflect.DeepEqual(before, after) {
		k.known[id] = new(after)
		k.sorted = nil
		wakeup.Send(k.changed)
	}
	return before, after
}

func (k *Keeper) save() {
	stored := []snapshot.Provider{}
	for _, p := range k.Known() {
		if p.Keys != nil {
			stored = append(stored, snapshot.Provider{ID: p.ID, Endpoints: p.Endpoints, Keys: p.Keys, KeysSince: p.KeysSince})
		}
	}
	if err := statefile.Save(k.file, stored, 0o640); err != nil {
		k.log.Error("last good keys of providers not saved", "err", err)
	}
}
