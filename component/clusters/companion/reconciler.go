// Package companion maintains the companion Services of one cluster. If a gateway host cannot reach the pods of a Service directly, it
// gets a companion: a NodePort Service with the same selector. The package never changes a Service that lacks snapshot.CompanionLabel.
//
// The gateway hosts elect a leader through a Lease. The leader writes at once, and only the leader removes unneeded ports. Hosts can
// differ in which pods they reach, so every other host checks its own needs a moment later, and adds any missing ports.
package companion

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"k8s.io/client-go/kubernetes"

	"headgate/gateway/snapshot"
	"headgate/internal/retry"
	"headgate/internal/wakeup"
	"headgate/sync/status/kubestatus"
)

const (
	defaultHeadStart = 2 * time.Second
	defaultLinger    = 5 * time.Minute
	// The delay after a failed write doubles from minRetryDelay to maxRetryDelay.
	minRetryDelay = 250 * time.Millisecond
	maxRetryDelay = 30 * time.Second
)

// Config configures a Reconciler. Only the durations are optional.
type Config struct {
	// Client returns nil while there is no connection to the cluster.
	Client func() kubernetes.Interface
	Lease  snapshot.Key
	// Identity is this host's name on the Lease.
	Identity string
	// Changed is called when Refusals has a new result. It must not block.
	Changed func()
	Logger  *slog.Logger
	// HeadStart is how long other hosts wait for the leader to make a change before they make it themselves. The default is 2 s.
	HeadStart time.Duration
	// Linger delays removals: an unneeded port is marked after this time, and removed after the same time again. The default is 5 minutes.
	Linger time.Duration
}

// Reconciler maintains the companions of one cluster. Its methods may be called from any goroutine, and only Run blocks.
type Reconciler struct {
	config   Config
	wake     chan struct{} // capacity 1: several changes wake Run once
	demands  atomic.Pointer[Demands]
	isLeader atomic.Bool
	upToDate atomic.Bool
	// interrupted is set when isLeader or upToDate has changed. The delays before a removal then start again.
	interrupted atomic.Bool
	refusals    atomic.Pointer[map[snapshot.Key]string]
	entries     map[snapshot.Key]*entry // owned by Run
}

// entry is the state of the work on one Service.
type entry struct {
	Demand               // the ports that this host needs for the Service
	due        time.Time // zero while there is nothing to do
	retryDelay time.Duration
	refusal    string            // why the last write was refused, for the user
	idle       map[Port]idlePort // the timers of the ports that wait for their removal
}

func (e *entry) schedule(at time.Time) {
	if e.due.IsZero() || at.Before(e.due) {
		e.due = at
	}
}

// New creates a Reconciler. Call Run to start it.
func New(config Config) *Reconciler {
	config.HeadStart = cmp.Or(config.HeadStart, defaultHeadStart)
	config.Linger = cmp.Or(config.Linger, defaultLinger)
	r := &Reconciler{config: config, wake: make(chan struct{}, 1), entries: map[snapshot.Key]*entry{}}
	r.demands.Store(&Demands{})
	r.refusals.Store(&map[snapshot.Key]string{})
	return r
}

// Want replaces the list of Services and ports for which this host needs companions.
func (k *Reconciler) Want(demands Demands) {
	k.demands.Store(&demands)
	wakeup.Send(k.wake)
}

// SetUpToDate says whether the demands are based on up-to-date objects. While they are not, no port is removed for being unneeded.
func (k *Reconciler) SetUpToDate(current bool) { k.setFlag(&k.upToDate, current) }

func (k *Reconciler) setFlag(flag *atomic.Bool, value bool) {
	before := flag.Swap(value)
	changed := before != value
	if changed {
		k.interrupted.Store(true)
		wakeup.Send(k.wake)
	}
}

// Refusals returns an error message with a fix for each Service whose needed companion cannot be written. Do not modify the result.
func (k *Reconciler) Refusals() map[snapshot.Key]string { return *k.refusals.Load() }

// Run works until ctx ends. The companions stay in the cluster afterwards.
func (k *Reconciler) Run(ctx context.Context) {
	election := kubestatus.Election{
		Client: k.config.Client, Lease: k.config.Lease, Identity: k.config.Identity,
		OnLeadershipChange: func(leads bool) { k.setFlag(&k.isLeader, leads) },
		OnError: func(err error) {
			k.config.Logger.Warn("the Lease cannot be used: unneeded companions are not removed", "lease", k.config.Lease.String(), "err", err)
		},
	}
	var electing sync.WaitGroup
	defer electing.Wait()
	electing.Go(func() { election.Run(ctx) })
	for ctx.Err() == nil {
		var due <-chan time.Time
		key, next := k.next()
		if next != nil {
			due = time.After(time.Until(next.due))
		}
		select {
		case <-ctx.Done():
		case <-k.wake:
			k.takeDemands()
		case <-due:
			k.attempt(ctx, key, next)
		}
		k.publishRefusals()
	}
}

// next returns the entry that is due first, or nil.
func (k *Reconciler) next() (key snapshot.Key, first *entry) {
	for candidate, e := range k.entries {
		if e.due.IsZero() {
			continue
		}
		if first == nil || e.due.Before(first.due) {
			key, first = candidate, e
		}
	}
	return key, first
}

// takeDemands schedules the Services for which something has changed.
func (k *Reconciler) takeDemands() {
	demands := *k.demands.Load()
	interrupted := k.interrupted.Swap(false)
	maps.DeleteFunc(k.entries, func(key snapshot.Key, _ *entry) bool {
		_, wanted := demands[key]
		return !wanted
	})
	for key, demand := range demands {
		e := k.entries[key]
		switch {
		case e == nil:
			e = &entry{}
			k.entries[key] = e
		case interrupted:
			e.idle = nil
		case e.equal(demand):
			continue
		}
		e.Demand = demand
		if k.isLeader.Load() {
			e.schedule(time.Now())
		} else if len(e.Needed) > 0 {
			e.schedule(time.Now().Add(k.config.HeadStart))
		}
	}
}

// attempt reconciles one Service, and schedules a retry if that fails.
func (k *Reconciler) attempt(ctx context.Context, key snapshot.Key, e *entry) {
	e.due = time.Time{}
	err := k.reconcile(ctx, key, e)
	if err == nil {
		e.retryDelay = 0
		e.refusal = ""
		return
	}
	e.retryDelay = retry.Backoff{Initial: minRetryDelay, Max: maxRetryDelay}.Next(e.retryDelay)
	e.due = time.Now().Add(e.retryDelay)
	refusal := explainRefusal(err) // "" if the error is no refusal
	if refusal == "" || refusal == e.refusal {
		k.config.Logger.Debug("companion Service not written yet", "service", key.String(), "err", err)
		return
	}
	e.refusal = refusal
	k.config.Logger.Warn("companion Service not written", "service", key.String(), "err", err)
}

func (k *Reconciler) publishRefusals() {
	refusals := map[snapshot.Key]string{}
	for key, e := range k.entries {
		if e.refusal != "" && len(e.Needed) > 0 {
			refusals[key] = e.refusal
		}
	}
	if !maps.Equal(refusals, k.Refusals()) {
		k.refusals.Store(&refusals)
		k.config.Changed()
	}
}
