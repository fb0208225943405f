// Package lossguard holds back mass deletions that may be errors. If a source, such as a cluster, suddenly loses most of its endpoints
// or routes while its connection has faults, such as broken watches, the old objects stay in service and a warning is logged. A loss
// without a fault takes effect at once. The period in which deleted objects stay in service is called a "hold".
//
// The held objects are released when they come back, when a fresh listing confirms the loss, or when the administrator accepts it. A
// listing cannot confirm the loss of all routes or all endpoints. After ten minutes the objects are released anyway, because pod
// addresses are reused.
//
// The guard also tracks how long ago the source was last up to date.
package lossguard

import (
	"context"
	"encoding/json"
	"log/slog"
	"sync"
	"time"

	"headgate/gateway/snapshot"
	"headgate/internal/statefile"
	"headgate/internal/tick"
	"headgate/internal/wakeup"
	"headgate/sync/source/layers"
)

// Config configures a Guard. Only the first two fields are required.
type Config struct {
	Source layers.Source
	// Health returns the state of the source's connection. It is called often.
	Health func() SourceHealth
	// Relist asks the source to list all objects again. It is nil for a source that does so periodically by itself.
	Relist func()
	Limits Limits
	// MaxAge is how long the source may be out of date before the host counts as degraded. 0 means no limit.
	MaxAge time.Duration
	// File stores the counts of the served objects, so that a loss during a restart is noticed too. "" disables that.
	File string
	// Identity names the source, such as a particular cluster. The counts in File are ignored if they were saved under another identity.
	Identity string
	// IdentityOf, if set, names the source of a snapshot. When the name changes, the guard starts over, so that it never serves objects
	// of one cluster among those of another.
	IdentityOf func(*snapshot.Snapshot) string
	// Logger may be nil.
	Logger *slog.Logger
}

const (
	// checkPeriod is the time between two periodic checks, which run even if the source has not changed. They catch faults that are reported
	// after a loss, and expired holds.
	checkPeriod = time.Second
	// relistPeriod is the minimum time between two calls of Config.Relist.
	relistPeriod = time.Minute
	// savePeriod bounds how often the file is written.
	savePeriod = 10 * time.Second
	// timestampPeriod is how often the file's timestamp is refreshed if nothing else changes.
	timestampPeriod = 10 * time.Minute
	// growthWarningPeriod is the minimum time between two warnings that a held loss has grown.
	growthWarningPeriod = 10 * time.Second
	fileMode            = 0o640
)

// Guard is a Source that filters the mass deletions of another. Its methods may be called from any goroutine.
type Guard struct {
	config  Config
	log     *slog.Logger
	changed chan struct{} // has capacity 1, so that several changes merge into one signal

	mu                  sync.Mutex // guards the fields below
	filter              *Filter
	upToDateAt          time.Time // when the source was last complete and healthy
	hasEverBeenUpToDate bool      // whether that has happened in this process
	tooOld              bool      // MaxAge is exceeded, and that has been logged
	holdCount           uint64    // how many holds have begun since the start
	relistedAt          time.Time
	returned            *snapshot.Snapshot // the last result of Snapshot
	heldAtLastWarning   Sizes              // how many routes, endpoints and other objects were held when the last warning was logged
	lastWarningAt       time.Time

	saver statefile.Saver
	saved savedState // the state that saver got last; only Run's goroutine uses it
}

type savedState struct {
	Source     string    `json:"source"` // Config.Identity
	UpToDateAt time.Time `json:"seen"`   // when the source was last up to date
	Sizes      Sizes     `json:"sizes"`
}

// New returns a guard; call Run to start it. If Config.File cannot be read, that is logged, and the guard starts without saved counts.
func New(config Config) *Guard {
	g := &Guard{config: config, log: config.Logger, changed: make(chan struct{}, 1), upToDateAt: time.Now()}
	if g.log == nil {
		g.log = slog.New(slog.DiscardHandler)
	}
	g.saver.Pause = savePeriod
	g.saver.OnFailure = func(err error) { g.log.Warn("what is served is not remembered over a restart", "err", err) }
	var err error
	if g.saved, err = statefile.Load(config.File, statefile.JSON[savedState]); err != nil {
		g.log.Warn("what was served before is not remembered: a loss during the restart would not be seen", "err", err)
	}
	if g.saved.Source != config.Identity {
		g.saved = savedState{}
	} else if !g.saved.UpToDateAt.IsZero() && g.saved.UpToDateAt.Before(g.upToDateAt) {
		g.upToDateAt = g.saved.UpToDateAt // The age of the served state carries over a restart.
	}
	g.filter = NewFilter(config.Limits, g.saved.Sizes)
	return g
}

// Changed returns a channel that receives a value when the result of Snapshot may have changed.
func (g *Guard) Changed() <-chan struct{} { return g.changed }

// Snapshot returns the snapshot to serve. The second result is false while the source is incomplete. It is also false while the first
// snapshot after a restart has suspiciously few objects. The proxy then keeps serving the state that the previous process gave it.
func (g *Guard) Snapshot() (*snapshot.Snapshot, bool) {
	out, complete := g.filterLatest(time.Now())
	g.mu.Lock()
	g.returned = out
	g.mu.Unlock()
	if out == nil {
		return &snapshot.Snapshot{}, false
	}
	return out, complete
}

func (g *Guard) filterLatest(now time.Time) (*snapshot.Snapshot, bool) {
	g.mu.Lock() // Lock before reading the source, so that the filter never gets an older snapshot after a newer one.
	defer g.mu.Unlock()
	s, complete := g.config.Source.Snapshot()
	health := g.config.Health()
	if complete && health.Healthy {
		g.markUpToDate(now)
	}
	g.checkAge(now)
	if !complete {
		return nil, false
	}
	g.resetIfSourceChanged(s)
	before := g.filter.Report()
	out := g.filter.Pass(now, s, health)
	g.logChanges(now, before, g.filter.Report())
	return out, out != nil
}

// g.mu is held.
func (g *Guard) resetIfSourceChanged(s *snapshot.Snapshot) {
	if g.config.IdentityOf == nil {
		return
	}
	if identity := g.config.IdentityOf(s); identity != g.config.Identity {
		g.config.Identity = identity
		g.filter = NewFilter(g.config.Limits, Sizes{})
	}
}

func (g *Guard) logChanges(now time.Time, before, after Report) {
	wasHolding := before.isHolding()
	isHolding := after.isHolding()
	// minus stops at 0, so a count that has shrunk does not count as growth.
	growth := after.Held().minus(g.heldAtLastWarning)
	hasGrown := growth != Sizes{}
	switch {
	case isHolding && !wasHolding:
		g.holdCount++
		g.heldAtLastWarning = after.Held()
		g.lastWarningAt = now
		g.log.Warn("the source suddenly lists far fewer objects; still serving the old ones",
			"had", after.Before.String(), "has", after.Now.String(), "why", after.Why, "until", after.Until,
			"advice", "run headgate accept to stop serving them now")
	case wasHolding && !isHolding:
		g.log.Info("serving what the source lists again", "why", string(g.filter.LastReleaseReason()), "serves", after.Now.String())
	case hasGrown && now.Sub(g.lastWarningAt) >= growthWarningPeriod:
		g.heldAtLastWarning = after.Held()
		g.lastWarningAt = now
		g.log.Warn("the source lists even fewer objects; still serving the old ones", "had", after.Before.String(),
			"has", after.Now.String(), "until", after.Until)
	}
}

func (g *Guard) markUpToDate(now time.Time) {
	g.upToDateAt = now
	g.hasEverBeenUpToDate = true
}

func (g *Guard) checkAge(now time.Time) {
	if g.config.MaxAge <= 0 {
		return
	}
	exceedsMaxAge := now.Sub(g.upToDateAt) > g.config.MaxAge
	switch {
	case exceedsMaxAge && !g.tooOld:
		g.tooOld = true
		g.log.Error("the served state is older than lossGuard.maxAge: still serving it", "age", now.Sub(g.upToDateAt).Round(time.Second),
			"maxAge", g.config.MaxAge)
	case !exceedsMaxAge && g.tooOld:
		g.tooOld = false
		g.log.Info("what is served is current again")
	}
}

// Accept releases all held objects, and returns a description of the hold. The result is zero if nothing was held.
func (g *Guard) Accept() Report {
	g.mu.Lock()
	defer g.mu.Unlock()
	before := g.filter.Report()
	if !before.isHolding() {
		return Report{}
	}
	g.filter.Accept()
	g.logChanges(time.Now(), before, g.filter.Report())
	wakeup.Send(g.changed)
	return before
}

// EndpointsListedDuringHold returns what the source really lists during a hold, without the held objects: each endpoint, mapped to its
// pods. It also returns a description of the hold. The map is nil if there is no hold.
func (g *Guard) EndpointsListedDuringHold() (Owners, Report) {
	g.filterLatest(time.Now()) // the source may have changed a moment ago
	g.mu.Lock()
	report := g.filter.Report()
	listing := g.filter.lastInput
	g.mu.Unlock()
	if !report.isHolding() {
		return nil, report
	}
	return OwnersIn(listing), report
}

func (g *Guard) SetLimits(limits Limits, maxAge time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.config.Limits = limits
	g.config.MaxAge = maxAge
	g.filter.SetLimits(limits)
	if maxAge <= 0 {
		g.tooOld = false
	}
	wakeup.Send(g.changed)
}

// Condition is the status of a Guard.
type Condition struct {
	Report
	// Age is how long the served state has been out of date, or 0 if it is current.
	Age time.Duration
	// MaxAge is Config.MaxAge, and TooOld reports that the source has been out of date for longer.
	MaxAge time.Duration
	TooOld bool
	// Holds counts how often something was held since the start.
	Holds uint64
}

func (g *Guard) Condition() Condition {
	healthy := g.config.Health().Healthy
	now := time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	c := Condition{Report: g.filter.Report(), MaxAge: g.config.MaxAge, TooOld: g.tooOld, Holds: g.holdCount}
	isUpToDate := healthy && g.hasEverBeenUpToDate
	if !isUpToDate {
		c.Age = max(0, now.Sub(g.upToDateAt))
	}
	if c.isHolding() { // During a hold, the served state has been out of date at least since the first object was lost.
		c.Age = max(c.Age, now.Sub(c.Report.Since))
	}
	return c
}

func (g *Guard) Run(ctx context.Context) error {
	defer g.saver.Start(ctx)()
	nextCheck := tick.After(checkPeriod)
	for {
		select {
		case <-ctx.Done():
			g.save()
			return nil
		case <-g.config.Source.Changed():
			wakeup.Send(g.changed)
		case now := <-nextCheck:
			nextCheck = tick.After(checkPeriod)
			// The output can change without a change of the source, for example when a hold expires.
			if out, _ := g.filterLatest(now); out != g.lastReturned() {
				wakeup.Send(g.changed)
			}
			g.relistIfHolding(now)
			if g.needsSave() {
				g.save()
			}
		}
	}
}

func (g *Guard) relistIfHolding(now time.Time) {
	if g.config.Relist == nil || !g.config.Health().isStable(now) {
		return
	}
	g.mu.Lock()
	due := g.filter.Holding() && now.Sub(g.relistedAt) >= relistPeriod
	if due {
		g.relistedAt = now
	}
	g.mu.Unlock()
	if due {
		g.config.Relist()
	}
}

func (g *Guard) lastReturned() *snapshot.Snapshot {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.returned
}

// ok is false until this process has served a snapshot.
func (g *Guard) stateToSave() (state savedState, ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	sizes, ok := g.filter.ServedSizes()
	return savedState{Source: g.config.Identity, UpToDateAt: g.upToDateAt, Sizes: sizes}, ok
}

func (g *Guard) needsSave() bool {
	next, ok := g.stateToSave()
	if !ok {
		return false
	}
	contentChanged := next.Sizes != g.saved.Sizes || next.Source != g.saved.Source
	timestampIsOld := next.UpToDateAt.Sub(g.saved.UpToDateAt) >= timestampPeriod
	return contentChanged || timestampIsOld
}

func (g *Guard) save() {
	next, ok := g.stateToSave()
	if g.config.File == "" || !ok {
		return
	}
	g.saved = next
	g.saver.Request(func() error {
		text, err := json.Marshal(next)
		if err != nil {
			return err
		}
		return statefile.Write(g.config.File, append(text, '\n'), fileMode)
	})
}
