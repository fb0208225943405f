// Package idp fetches and refreshes the signing keys and endpoints of identity providers, and stores the last good ones on disk.
//
// The package resolves no hostnames itself, so that a provider cannot direct it to a forbidden address.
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
	minRetryDelay, maxRetryDelay = time.Second, 30 * time.Second
	// unusedRetention is how long a provider's keys are kept after the last access policy has stopped using it. The policy may be missing
	// only briefly, for example while its ConfigMap has not been read after a restart.
	unusedRetention = 10 * time.Minute
)

// Cache holds the keys and endpoints of all identity providers. It refreshes each in a separate goroutine, so a slow provider delays
// no other. It is safe for concurrent use.
type Cache struct {
	file  string
	log   *slog.Logger
	saver statefile.Saver

	// These channels are wake-up signals with capacity 1.
	knownChanged  chan struct{}
	wantedChanged chan struct{}

	mu              sync.Mutex // guards the fields below
	lastProviders   []*model.Shared
	wanted          map[string]*provider.Fetch // each provider's settings by its ID; nil before the first build
	upstreams       sorted.List[*model.Upstream]
	nextBuild       chan struct{}                 // each Want closes and replaces it, to wake the fetches that wait for a build
	known           map[string]*snapshot.Provider // the fetched keys and endpoints by provider ID
	sortedProviders []*snapshot.Provider          // cached result of Known; nil after a change
}

// New reads the last good keys from a file. It fetches nothing before Run.
func New(file string, log *slog.Logger) *Cache {
	c := &Cache{
		file: file, log: log, known: map[string]*snapshot.Provider{}, nextBuild: make(chan struct{}),
		knownChanged: make(chan struct{}, 1), wantedChanged: make(chan struct{}, 1),
	}
	c.saver.OnFailure = func(err error) { log.Error("last good keys of providers not saved", "err", err) }
	stored, err := statefile.Load(file, statefile.JSON[[]snapshot.Provider])
	if err != nil {
		log.Warn("last good keys of providers are lost", "err", err)
	}
	for _, p := range stored {
		c.known[p.ID] = &p
	}
	return c
}

// Want sets the providers to refresh, and the upstreams through which they are reached. Both come from the same build.
// The Value of each element of providers must be a provider.Provider. Want never blocks.
func (c *Cache) Want(providers []*model.Shared, upstreams sorted.List[*model.Upstream]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.upstreams = upstreams
	close(c.nextBuild)
	c.nextBuild = make(chan struct{})
	if c.wanted != nil && slices.Equal(providers, c.lastProviders) {
		return
	}
	c.lastProviders = providers
	c.wanted = map[string]*provider.Fetch{}
	for _, s := range providers {
		settings := s.Value.(provider.Provider).Fetch
		c.wanted[settings.ID] = settings
	}
	wakeup.Send(c.wantedChanged)
}

func (c *Cache) Changed() <-chan struct{} { return c.knownChanged }

// Known returns the providers, sorted by ID. An unchanged provider keeps its pointer. The caller must not modify them.
func (c *Cache) Known() []*snapshot.Provider {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sortedProviders == nil {
		c.sortedProviders = slices.SortedFunc(maps.Values(c.known), func(a, b *snapshot.Provider) int { return strings.Compare(a.ID, b.ID) })
	}
	return c.sortedProviders
}

// Run refreshes the providers until ctx is cancelled. It then saves any pending changes and returns nil.
func (c *Cache) Run(ctx context.Context) error {
	defer c.saver.Start(ctx)()
	var running sync.WaitGroup
	defer running.Wait()
	jobs := map[string]refreshJob{}
	unusedSince := map[string]time.Time{}
	var evictionTimer <-chan time.Time
	applyWanted := func() {
		c.mu.Lock()
		wanted := c.wanted
		c.mu.Unlock()
		c.syncJobs(ctx, &running, jobs, wanted)
		c.evictUnused(wanted, unusedSince)
		if len(unusedSince) > 0 {
			evictionTimer = time.After(unusedRetention)
		}
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-c.wantedChanged:
			applyWanted()
		case <-evictionTimer:
			applyWanted()
		}
	}
}

type refreshJob struct {
	settings   *provider.Fetch
	stop       context.CancelFunc
	refreshNow chan struct{} // ends the wait for the next refresh; capacity 1
}

func (c *Cache) syncJobs(ctx context.Context, running *sync.WaitGroup, jobs map[string]refreshJob, wanted map[string]*provider.Fetch) {
	for id, job := range jobs {
		if wanted[id] == nil {
			job.stop()
			delete(jobs, id)
		}
	}
	for id, settings := range wanted {
		job, exists := jobs[id]
		if !exists {
			jobCtx, stop := context.WithCancel(ctx)
			refreshNow := make(chan struct{}, 1)
			job = refreshJob{stop: stop, refreshNow: refreshNow}
			running.Go(func() { c.refreshLoop(jobCtx, id, refreshNow) })
		} else if needsImmediateRefresh(job.settings, settings) {
			wakeup.Send(job.refreshNow)
		}
		job.settings = settings
		jobs[id] = job
	}
}

// A newly added server does not call for an immediate refresh. A running fetch has asked for that server, so starting another fetch could
// cause an endless loop.
func needsImmediateRefresh(before, after *provider.Fetch) bool {
	for origin, server := range before.Servers {
		wasRefused := server.RefusalReason != ""
		if wasRefused && after.Servers[origin].Upstream != "" { // Only an allowed server gets an upstream.
			return true
		}
	}
	return !slices.Equal(before.CA, after.CA)
}

func (c *Cache) evictUnused(wanted map[string]*provider.Fetch, unusedSince map[string]time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, p := range c.known {
		since, wasUnused := unusedSince[id]
		expired := wasUnused && time.Since(since) >= unusedRetention
		switch {
		case wanted[id] != nil:
			delete(unusedSince, id)
		case p.Keys == nil || expired:
			delete(c.known, id)
			delete(unusedSince, id)
			c.sortedProviders = nil
			if p.Keys != nil { // only providers with keys are in the file
				c.saver.Request(c.save)
			}
		case !wasUnused:
			unusedSince[id] = time.Now()
		}
	}
}

func (c *Cache) refreshLoop(ctx context.Context, id string, refreshNow <-chan struct{}) {
	retryDelay := minRetryDelay
	for {
		c.mu.Lock()
		settings := c.wanted[id]
		c.mu.Unlock()
		pause := minRetryDelay
		if settings != nil { // if it is nil, this job is about to be stopped
			attempt := &fetchAttempt{cache: c, settings: settings}
			fetched, err := attempt.run(ctx)
			if ctx.Err() != nil {
				return
			}
			c.recordResult(settings, fetched, err)
			if err == nil {
				pause = fetched.lifetime
				retryDelay = minRetryDelay
			} else {
				pause = retryDelay
				retryDelay = retry.Backoff{Initial: minRetryDelay, Max: maxRetryDelay}.Next(retryDelay)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-refreshNow:
		case <-time.After(pause - rand.N(pause/10)): // jitter, so that the fetches of different hosts and providers spread out
		}
	}
}

// A failed fetch keeps the previous keys and endpoints.
func (c *Cache) recordResult(settings *provider.Fetch, fetched fetchResult, err error) {
	before, after := c.update(settings.ID, func(p *snapshot.Provider) {
		p.Origins = fetched.origins
		if err != nil {
			p.Err = err.Error()
			return
		}
		if !slices.Equal(p.Keys, fetched.keys) {
			p.Keys = fetched.keys
			p.KeysSince = time.Now().UnixNano()
		}
		p.Endpoints = fetched.endpoints
		p.ExcessKeys = fetched.excessKeys
		p.Err = ""
	})
	keysChanged := !slices.Equal(before.Keys, after.Keys)
	hasStartedFailing := before.Err == "" && after.Err != ""
	hasRecovered := before.Err != "" && after.Err == ""
	switch {
	case hasStartedFailing:
		c.log.Warn("identity provider is unavailable", "issuer", settings.Issuer, "err", err, "kept", len(after.Keys))
	case hasRecovered || keysChanged:
		c.log.Info("keys of identity provider fetched", "issuer", settings.Issuer, "keys", len(after.Keys))
	}
	if keysChanged || !reflect.DeepEqual(before.Endpoints, after.Endpoints) {
		c.saver.Request(c.save)
	}
}

func (c *Cache) update(id string, change func(*snapshot.Provider)) (before, after snapshot.Provider) {
	c.mu.Lock()
	defer c.mu.Unlock()
	before.ID = id
	if c.known[id] != nil {
		before = *c.known[id]
	}
	after = before
	change(&after)
	if !reflect.DeepEqual(before, after) {
		c.known[id] = new(after)
		c.sortedProviders = nil
		wakeup.Send(c.knownChanged)
	}
	return before, after
}

func (c *Cache) save() error {
	stored := []snapshot.Provider{}
	for _, p := range c.Known() {
		if p.Keys != nil {
			stored = append(stored, snapshot.Provider{ID: p.ID, Endpoints: p.Endpoints, Keys: p.Keys, KeysSince: p.KeysSince})
		}
	}
	return statefile.Save(c.file, stored, 0o640)
}
