// Package nodeprobe tests with TCP connections whether this host can reach the pods of each node (Prober) and of each Service (Services).
// It tests the network path and not the application, so one response from any pod is enough, even a reset.
//
// Probing happens in rounds. A round makes one connection attempt to each of a few addresses behind a path.
package nodeprobe

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"headgate/gateway/reach"
	"headgate/internal/wakeup"
)

// Config sets the timing of a Prober. Zero fields get their defaults.
type Config struct {
	// Changed is called when the result of Results has changed. It must not block.
	Changed func()
	// Interval is the time between two rounds for the same path. The default is 10 s.
	Interval time.Duration
	// Timeout limits one connection attempt. The default is 2 s, which allows for one lost SYN.
	Timeout time.Duration
	// Rise and Fall are the numbers of consecutive rounds that mark a path as up and as down. The defaults are 2 and 3.
	Rise, Fall int
}

const (
	// maxConcurrentRounds is high enough to probe a thousand unresponsive nodes within four timeouts.
	maxConcurrentRounds = 256
	// stragglerGrace is how long a round waits for its remaining attempts after one has connected.
	stragglerGrace = 200 * time.Millisecond
)

// Prober periodically tests the network paths to nodes. A key identifies one such path, for example the path to the pods of node-1.
// The key's targets are a few addresses behind that path, such as the pod 10.244.1.7:8080. A round succeeds if any target responds.
//
// A Prober is safe for concurrent use.
type Prober struct {
	config  Config
	connect func(context.Context, netip.AddrPort, time.Duration) (outcome reach.Outcome, roundTrip time.Duration)
	wake    chan struct{} // capacity 1: the queue has grown, or a round has ended

	mu      sync.Mutex // guards the fields below, and all entries
	entries map[reach.ProbeKey]*entry
	queue   []*entry // entries whose next round is due
	running int
	results map[reach.ProbeKey]reach.Probe // cached result of Results; nil after a change
}

type entry struct {
	verdict
	targets        []netip.AddrPort // nil: the key was removed
	timer          *time.Timer
	busy           bool // queued or in a round, instead of waiting for timer
	rerunRequested bool // another round was requested while it was busy
}

// New makes a Prober without keys.
func New(c Config) *Prober {
	return &Prober{config: c.withDefaults(), connect: connect, wake: make(chan struct{}, 1), entries: map[reach.ProbeKey]*entry{}}
}

func (c Config) withDefaults() Config {
	c.Interval = cmp.Or(c.Interval, 10*time.Second)
	c.Timeout = cmp.Or(c.Timeout, 2*time.Second)
	c.Rise = cmp.Or(c.Rise, 2)
	c.Fall = cmp.Or(c.Fall, 3)
	if c.Changed == nil {
		c.Changed = func() {}
	}
	return c
}

// Set replaces the keys and their targets. A new key is probed at once. A key whose targets have changed keeps its verdict, and is
// probed at once unless it is up. A key without targets is removed.
func (p *Prober) Set(targetsByKey map[reach.ProbeKey][]netip.AddrPort) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for key, e := range p.entries {
		if len(targetsByKey[key]) == 0 {
			e.stopTimer()
			e.targets = nil // marks the entry as removed, in case a round is in progress
			p.results = nil
			delete(p.entries, key)
		}
	}
	for key, targets := range targetsByKey {
		targets = targets[:min(len(targets), reach.MaxProbeTargets)]
		if len(targets) == 0 {
			continue
		}
		e := p.entries[key]
		if e != nil && slices.Equal(e.targets, targets) {
			continue
		}
		if e == nil {
			e = &entry{}
			p.entries[key] = e
		}
		e.targets = slices.Clone(targets)
		if !e.Up {
			p.enqueue(e)
		}
	}
}

func (p *Prober) Recheck(keys ...reach.ProbeKey) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, key := range keys {
		if e := p.entries[key]; e != nil {
			e.backoff = 0 // If the path is still down, start again with the shortest delay.
			p.enqueue(e)
		}
	}
}

// Results returns the verdicts of all keys that have been probed. The returned map is immutable.
func (p *Prober) Results() map[reach.ProbeKey]reach.Probe {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.results == nil {
		p.results = make(map[reach.ProbeKey]reach.Probe, len(p.entries))
		for key, e := range p.entries {
			if e.known {
				p.results[key] = e.Probe
			}
		}
	}
	return p.results
}

func (p *Prober) Run(ctx context.Context) error {
	var rounds sync.WaitGroup
	defer rounds.Wait()
	for ctx.Err() == nil {
		if e, targets := p.dequeue(); e != nil {
			rounds.Go(func() {
				attempts, roundTrip := p.runRound(ctx, targets)
				changed := p.finishRound(e, attempts, roundTrip)
				if changed {
					p.config.Changed()
				}
			})
			continue
		}
		select {
		case <-ctx.Done():
		case <-p.wake:
		}
	}
	return nil
}

func (e *entry) stopTimer() {
	if e.timer != nil {
		e.timer.Stop()
	}
}

// The caller must hold p.mu.
func (p *Prober) enqueue(e *entry) {
	if e.busy {
		e.rerunRequested = true
		return
	}
	e.rerunRequested = false
	e.stopTimer()
	e.busy = true
	p.queue = append(p.queue, e)
	p.wakeRun()
}

func (p *Prober) wakeRun() { wakeup.Send(p.wake) }

func (p *Prober) dequeue() (*entry, []netip.AddrPort) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.queue) == 0 || p.running == maxConcurrentRounds {
		return nil, nil
	}
	e := p.queue[0]
	p.queue = p.queue[1:]
	e.rerunRequested = false // A request that has arrived while the entry was queued is served by this round.
	p.running++
	return e, e.targets
}

// runRound connects to all targets in parallel, and returns the conclusive attempts. The result is nil if the whole round is inconclusive.
// roundTrip is the shortest one, or 0 if none was measured.
func (p *Prober) runRound(ctx context.Context, targets []netip.AddrPort) (_ []reach.Attempt, roundTrip time.Duration) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	attempts := make([]reach.Attempt, len(targets))
	roundTrips := make([]time.Duration, len(targets))
	var wg sync.WaitGroup
	for i, target := range targets {
		wg.Go(func() {
			attempts[i].Target = target
			attempts[i].Outcome, roundTrips[i] = p.connect(ctx, target, p.config.Timeout)
			if attempts[i].Outcome == reach.ProbeConnected {
				time.AfterFunc(stragglerGrace, cancel)
			}
		})
	}
	wg.Wait()
	attempts = slices.DeleteFunc(attempts, func(a reach.Attempt) bool { return a.Outcome == inconclusive })
	someWereInconclusive := len(attempts) < len(targets)
	if someWereInconclusive && !slices.ContainsFunc(attempts, succeeded) {
		return nil, 0 // The target of an inconclusive attempt might have responded, so the round must not count as a failure.
	}
	if measured := slices.DeleteFunc(roundTrips, func(d time.Duration) bool { return d == 0 }); len(measured) > 0 {
		roundTrip = slices.Min(measured)
	}
	return attempts, roundTrip
}

func (p *Prober) finishRound(e *entry, attempts []reach.Attempt, roundTrip time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.running--
	p.wakeRun()
	if e.targets == nil {
		return false
	}
	before := e.verdict.Probe
	wait := e.recordRound(attempts, p.config)
	e.recordRoundTrip(roundTrip)
	e.busy = false
	if e.rerunRequested {
		wait = 0
	}
	e.timer = time.AfterFunc(wait, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.enqueue(e)
	})
	if before.Up == e.Up && before.IsDistant == e.IsDistant && slices.Equal(before.Attempts, e.Attempts) {
		return false
	}
	p.results = nil
	return true
}
