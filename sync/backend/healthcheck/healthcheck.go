// Package healthcheck runs active health checks of backend endpoints (peers) over HTTP, HTTPS or TCP. For each peer that is down, it
// reports a "verdict". It checks only addresses that the routing model permits, and follows no redirects.
//
// The package does not steer traffic itself.
//
// The code uses these terms:
//   - A spec (the type compose.Check) is the input for one upstream: its peers, and its health check settings.
//   - A policy is the validated form of such settings, for example "GET /healthz every 10 s".
//   - A probe applies a policy to one peer, such as 10.244.1.7:8080, again and again. Upstreams with the same peer and policy share it.
//   - A check is one run of a probe: a single request or connection attempt.
package healthcheck

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
	"headgate/internal/wakeup"
)

const (
	defaultConcurrency = 512
	// maxFirstDelay limits the delay before the first check of a new peer, however long its interval is.
	maxFirstDelay = 10 * time.Second
	// inconclusiveRetryDelay is the longest delay before an inconclusive check, whose failure may be this host's fault, is repeated.
	inconclusiveRetryDelay = time.Second
	// A stall is a time in which this process did not run. After a stall of more than longStall, the overdue checks are spread out again.
	longStall = time.Second
	// jitter is the fraction by which an interval varies, so that checks drift apart.
	jitter = 0.05
)

// Config configures a Checker. The zero value is valid.
type Config struct {
	// Concurrency limits the concurrent checks of one namespace; the default is 512. All namespaces together may run twice as many. Each
	// running check takes one "slot", and checks beyond the limit are delayed.
	Concurrency int
	// Logger gets a line when a peer goes down or comes up; nil discards it.
	Logger *slog.Logger
	// Probe, if set, replaces the built-in HTTP or TCP check. It returns nil for a healthy peer, and must enforce its own timeout.
	Probe func(context.Context, netip.AddrPort) error
}

// Checker checks the wanted peers. Its methods may be called from any goroutine.
type Checker struct {
	concurrency int
	log         *slog.Logger
	runCheck    func(ctx context.Context, address netip.AddrPort, p *policy) error

	changed           chan struct{} // capacity 1, so signals coalesce
	wantedChanged     chan struct{} // tells Run that wanted has changed; capacity 1
	publishedVerdicts atomic.Pointer[[]snapshot.Verdict]
	delayedNamespaces atomic.Pointer[[]string]
	stats             atomic.Pointer[Stats]

	mu       sync.Mutex // guards the fields below
	wanted   sorted.List[*compose.Check]
	probesOf map[model.UpstreamID][]*probe // The slices are replaced, and never modified.
}

// Stats are the statistics of a Checker.
type Stats struct {
	// Up, Down and Unknown count the checked peers. A peer counts once if several upstreams check it with the same settings.
	Up, Down, Unknown int
	// Running counts the checks in progress. Late is the delay of the most overdue check.
	Running int
	Late    time.Duration
	// Succeeded, Failed and Inconclusive count checks since the start. A check is inconclusive if it failed while this process was
	// stalled, or because this host lacked resources.
	Succeeded, Failed, Inconclusive uint64
	WentDown, CameUp                uint64
}

// New makes a Checker. Checks begin with Run.
func New(config Config) *Checker {
	c := &Checker{
		concurrency: config.Concurrency, log: config.Logger, runCheck: newCheckClient().check,
		changed: make(chan struct{}, 1), wantedChanged: make(chan struct{}, 1), probesOf: map[model.UpstreamID][]*probe{},
	}
	if config.Probe != nil {
		c.runCheck = func(ctx context.Context, address netip.AddrPort, _ *policy) error {
			err := config.Probe(ctx, address)
			if ctx.Err() != nil {
				return errShutdown
			}
			return StableError(err)
		}
	}
	if c.concurrency <= 0 {
		c.concurrency = defaultConcurrency
	}
	if c.log == nil {
		c.log = slog.New(slog.DiscardHandler)
	}
	c.publishedVerdicts.Store(&[]snapshot.Verdict{})
	c.delayedNamespaces.Store(&[]string{})
	c.stats.Store(&Stats{})
	return c
}

// SetChecks replaces the specs. Peers that remain keep their state. It never blocks. The caller must not modify specs afterwards.
func (c *Checker) SetChecks(specs sorted.List[*compose.Check]) {
	c.mu.Lock()
	c.wanted = specs
	c.mu.Unlock()
	wakeup.Send(c.wantedChanged)
}

func (c *Checker) Changed() <-chan struct{} { return c.changed }

// Verdicts lists the peers that are down, sorted by upstream and address. All others are healthy or not checked yet. The same slice is
// returned until a verdict changes, and the caller must not modify it.
func (c *Checker) Verdicts() []snapshot.Verdict { return *c.publishedVerdicts.Load() }

// Passing returns the addresses of an upstream's peers whose latest check has succeeded. Routing does not depend on them, so Changed
// ignores them.
func (c *Checker) Passing(id model.UpstreamID) map[string]bool {
	c.mu.Lock()
	probes := c.probesOf[id]
	c.mu.Unlock()
	passing := map[string]bool{}
	for _, p := range probes {
		if p.passes.Load() {
			passing[p.address.String()] = true
		}
	}
	return passing
}

func (c *Checker) publishProbes(id model.UpstreamID, probes []*probe) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(probes) == 0 {
		delete(c.probesOf, id)
	} else {
		c.probesOf[id] = probes
	}
}

func (c *Checker) Stats() Stats { return *c.stats.Load() }

type outcome struct {
	probe             *probe
	failure           error
	stallTotalAtStart time.Duration // the sum of all stalls when the check started; if it has grown since, the check was stalled
}

// scheduler holds the state of Run, and is accessed only by its goroutine.
type scheduler struct {
	*Checker
	applied         sorted.List[*compose.Check] // the value of wanted from which the probes were made
	probes          map[probeKey]*probe
	upstreams       map[model.UpstreamID]*checkedUpstream
	queue           queue              // the probes that wait for their next check, ordered by due time
	tenants         map[string]*tenant // by namespace; a tenant counts the running checks, and queues those over the limit
	stalls          stallDetector
	running         int
	results         chan outcome
	currentStats    Stats
	verdictsChanged bool
	changeLog       changeLog
	shortageLogged  bool
	tasks           sync.WaitGroup

	delayedAt map[string]time.Time // by namespace: the last time that its checks were late because of its concurrency limit
}

type checkedUpstream struct {
	spec   compose.Check
	policy *policy // nil if the settings are invalid
	probes []*probe
}

// Run checks until ctx ends, and then returns nil without waiting for timeouts. It must run at most once.
func (c *Checker) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	sched := &scheduler{
		Checker: c, probes: map[probeKey]*probe{}, upstreams: map[model.UpstreamID]*checkedUpstream{}, results: make(chan outcome),
		tenants: map[string]*tenant{}, changeLog: changeLog{log: c.log}, delayedAt: map[string]time.Time{},
	}
	defer sched.tasks.Wait() // runs after cancel, which aborts the checks in progress
	defer cancel()
	ticker := time.NewTicker(tickInterval)
	defer ticker.Stop()
	for {
		if len(sched.probes) == 0 {
			ticker.Stop() // avoid wakeups while there is nothing to check
			sched.stalls.pause()
			sched.publishStats(time.Now()) // There will be no more ticks, so publish that no check is running any more.
		} else {
			sched.startDueChecks(ctx)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-c.wantedChanged:
			sched.applyWantedSpecs(ticker)
		case <-ticker.C:
			sched.tick()
		case done := <-sched.results:
			sched.releaseSlot(done.probe, time.Now())
			sched.handleOutcome(done)
		}
	}
}

func (sched *scheduler) tick() {
	now := time.Now()
	if missed := sched.stalls.observe(now); missed > longStall {
		sched.log.Debug("this process did not run", "for", missed)
		sched.spreadOverdueChecks(now)
	}
	sched.changeLog.flushIfWindowEnded(now)
	sched.publishDelayed(now)
	if sched.verdictsChanged {
		sched.publishVerdicts()
	}
	sched.publishStats(now)
}

func (sched *scheduler) publishStats(now time.Time) {
	s := sched.currentStats
	s.Running = sched.running
	if due := sched.earliestDue(); !due.IsZero() {
		s.Late = max(0, now.Sub(due))
	}
	sched.stats.Store(&s)
}

// spreadOverdueChecks reschedules the checks that became due during a stall, so that they do not all start at once.
func (sched *scheduler) spreadOverdueChecks(now time.Time) {
	for p := sched.queue.popDue(now); p != nil; p = sched.queue.popDue(now) {
		// Add 1 ns, so that the probe is no longer due and this loop does not pop it again.
		p.due = now.Add(time.Nanosecond + randomDelay(min(p.policy.Interval, maxFirstDelay)))
		sched.queue.add(p)
	}
}

func (sched *scheduler) startDueChecks(ctx context.Context) {
	now := time.Now()
	for sched.running < sched.totalSlots() {
		p := sched.queue.popDue(now)
		if p == nil {
			return
		}
		if !sched.acquireSlot(p) {
			continue
		}
		stallTotalAtStart := sched.stalls.total
		sched.tasks.Go(func() {
			failure := sched.runCheck(ctx, p.address, p.policy)
			select {
			case sched.results <- outcome{p, failure, stallTotalAtStart}:
			case <-ctx.Done():
			}
		})
	}
}

func (sched *scheduler) handleOutcome(done outcome) {
	p := done.probe
	if len(p.upstreams) == 0 || errors.Is(done.failure, errShutdown) {
		return // the probe was removed while it ran, or the checker is stopping
	}
	now := time.Now()
	sched.stalls.observe(now) // A stall may have ended just now, before the next tick could record it.
	if done.failure != nil && sched.isInconclusive(done) {
		sched.currentStats.Inconclusive++
		p.due = now.Add(randomDelay(min(inconclusiveRetryDelay, p.policy.Interval)))
		sched.queue.add(p)
		return
	}
	if done.failure == nil {
		sched.currentStats.Succeeded++
	} else {
		sched.currentStats.Failed++
	}
	sched.applyConclusiveResult(p, done.failure)
	p.due = now.Add(p.nextDelay())
	sched.queue.add(p)
}

func (sched *scheduler) isInconclusive(failed outcome) bool {
	return sched.stalls.mayExplainTimeout(failed.stallTotalAtStart, failed.probe.policy.Timeout) || sched.lacksResources(failed.failure)
}

// The delay after a probe's first check is random. With an interval of 60 s, the first checks of all peers still run within 10 s
// (maxFirstDelay), and later checks would stay bunched together. A random delay spreads them over the whole interval.
func (p *probe) nextDelay() time.Duration {
	if p.checkCount == 1 && p.policy.Interval > maxFirstDelay {
		return randomDelay(p.policy.Interval)
	}
	factor := 1 - jitter + 2*jitter*rand.Float64()
	return time.Duration(float64(p.policy.Interval) * factor)
}

func randomDelay(limit time.Duration) time.Duration {
	return time.Duration(rand.Int64N(int64(limit) + 1))
}

func (sched *scheduler) lacksResources(failure error) bool {
	if !errors.Is(failure, errNoResources) {
		return false
	}
	if !sched.shortageLogged {
		sched.shortageLogged = true
		sched.log.Warn("a health check could not be made: the verdicts stay as they are", "err", failure)
	}
	return true
}

func (sched *scheduler) applyConclusiveResult(p *probe, failure error) {
	sched.shortageLogged = false
	before := p.state
	changed := p.recordResult(failure)
	sched.adjustPeerCount(before, -1)
	sched.adjustPeerCount(p.state, 1)
	if !changed {
		return
	}
	sched.verdictsChanged = true
	if p.state == down {
		sched.currentStats.WentDown++
	} else {
		sched.currentStats.CameUp++
	}
	sched.changeLog.record(p)
}

func (sched *scheduler) adjustPeerCount(s state, delta int) {
	switch s {
	case up:
		sched.currentStats.Up += delta
	case down:
		sched.currentStats.Down += delta
	default:
		sched.currentStats.Unknown += delta
	}
}

func (sched *scheduler) applyWantedSpecs(ticker *time.Ticker) {
	sched.mu.Lock()
	wanted := sched.wanted
	sched.mu.Unlock()
	wasIdle := len(sched.probes) == 0
	var removed []model.UpstreamID
	for old, spec := range sched.applied.Changes(wanted) {
		if spec == nil {
			removed = append(removed, old.Upstream)
		} else {
			sched.applySpec(*spec)
		}
	}
	for _, id := range removed { // Remove upstreams last, so that a probe which moves to another upstream keeps its state.
		old := sched.upstreams[id]
		delete(sched.upstreams, id)
		sched.publishProbes(id, nil)
		sched.releaseProbes(id, old.probes)
	}
	sched.applied = wanted
	if wasIdle && len(sched.probes) > 0 {
		sched.stalls.observe(time.Now()) // resumes the stall detection, which Run has paused
		ticker.Reset(tickInterval)
	}
	if sched.verdictsChanged {
		sched.publishVerdicts()
	}
	sched.publishStats(time.Now())
}

func (sched *scheduler) applySpec(spec compose.Check) {
	old := sched.upstreams[spec.Upstream]
	settingsUnchanged := old != nil && sameSettings(old.spec.Check, spec.Check)
	if settingsUnchanged && samePeers(old.spec.Peers, spec.Peers) {
		old.spec = spec
		return
	}
	next := &checkedUpstream{spec: spec}
	sched.upstreams[spec.Upstream] = next
	if settingsUnchanged {
		next.policy = old.policy
	} else {
		var err error
		next.policy, err = newPolicy(spec.Check)
		if err != nil {
			sched.log.Warn("the endpoints of a Service port are not checked", "upstream", spec.Upstream, "err", err)
		}
	}
	if next.policy != nil {
		next.probes = sched.acquireProbes(spec, next.policy, old)
	}
	sched.publishProbes(spec.Upstream, next.probes)
	if old != nil {
		sched.releaseUnused(spec.Upstream, old.probes, next.probes)
	}
}

// If the settings have changed, a new probe starts with the state of the old probe of the same peer.
func (sched *scheduler) acquireProbes(spec compose.Check, checkPolicy *policy, old *checkedUpstream) []*probe {
	now := time.Now()
	probes := make([]*probe, 0, len(spec.Peers))
	for i := range spec.Peers {
		k := probeKey{spec.Peers[i].Address, checkPolicy.fingerprint}
		peerProbe := sched.probes[k]
		if peerProbe == nil {
			peerProbe = &probe{address: k.address, policy: checkPolicy, upstreams: map[model.UpstreamID]struct{}{}, heapIndex: -1}
			if old != nil {
				peerProbe.inheritState(old.probes)
			}
			peerProbe.due = now.Add(randomDelay(min(checkPolicy.Interval, maxFirstDelay)))
			sched.probes[k] = peerProbe
			sched.queue.add(peerProbe)
			sched.adjustPeerCount(peerProbe.state, 1)
		}
		if _, known := peerProbe.upstreams[spec.Upstream]; !known {
			peerProbe.upstreams[spec.Upstream] = struct{}{}
			// Verdicts are listed per upstream, so an upstream that joins a probe whose peer is down needs a verdict of its own.
			if peerProbe.state == down {
				sched.verdictsChanged = true
			}
		}
		probes = append(probes, peerProbe)
	}
	return probes
}

// old is sorted by address.
func (p *probe) inheritState(old []*probe) {
	at, found := slices.BinarySearchFunc(old, p.address, func(o *probe, a netip.AddrPort) int { return o.address.Compare(a) })
	if found {
		p.state, p.lastFailure = old[at].state, old[at].lastFailure
	}
}

func (sched *scheduler) releaseUnused(id model.UpstreamID, before, after []*probe) {
	kept := make(map[*probe]struct{}, len(after))
	for _, p := range after {
		kept[p] = struct{}{}
	}
	var unused []*probe
	for _, p := range before {
		if _, isKept := kept[p]; !isKept {
			unused = append(unused, p)
		}
	}
	sched.releaseProbes(id, unused)
}

func (sched *scheduler) releaseProbes(id model.UpstreamID, probes []*probe) {
	for _, p := range probes {
		delete(p.upstreams, id)
		if p.state == down {
			sched.verdictsChanged = true
		}
		if len(p.upstreams) > 0 {
			continue
		}
		sched.dequeue(p)
		delete(sched.probes, probeKey{p.address, p.policy.fingerprint})
		sched.adjustPeerCount(p.state, -1)
	}
}

func samePeers(a, b []model.Peer) bool {
	if sorted.SameSlice(a, b) {
		return true
	}
	return slices.EqualFunc(a, b, func(a, b model.Peer) bool { return a.Address == b.Address })
}

// sameSettings compares all fields, so that a change of any setting replaces the probes.
func sameSettings(a, b model.HealthCheck) bool { return reflect.DeepEqual(a, b) }

func (sched *scheduler) publishVerdicts() {
	sched.verdictsChanged = false
	verdicts := []snapshot.Verdict{}
	for _, p := range sched.probes {
		if p.state != down {
			continue
		}
		for id := range p.upstreams {
			verdicts = append(verdicts, snapshot.Verdict{Upstream: string(id), Address: p.address, Down: true})
		}
	}
	slices.SortFunc(verdicts, func(a, b snapshot.Verdict) int {
		return cmp.Or(cmp.Compare(a.Upstream, b.Upstream), a.Address.Compare(b.Address))
	})
	if slices.Equal(*sched.publishedVerdicts.Load(), verdicts) {
		return
	}
	sched.publishedVerdicts.Store(&verdicts)
	wakeup.Send(sched.changed)
}
