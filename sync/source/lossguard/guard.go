// Package lossguard holds back mass deletions that may be errors. If a source suddenly loses most of its endpoints or routes while its
// connection has faults, the old objects stay in service, and that is reported. They are released when they come back, when a complete reading
// confirms the loss, or when the administrator accepts it. After ten minutes they are released anyway, because pod addresses are reused. No
// reading confirms a loss of everything. A loss without a fault is passed on at once.
//
// The guard also tracks the age of the last good reading. The daemon puts it between the source and the layers (sync/source/layers).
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

// Config says what to guard. Everything without a note is required.
type Config struct {
	Source layers.Source
	// Signs returns the state of the source. It is called often.
	Signs func() Signs
	// Relist asks the source to be read as a whole once more; nil: it does so by itself from time to time.
	Relist func()
	Limits Limits
	// MaxAge is the age of the last good reading above which the host is degraded; 0 allows any age.
	MaxAge time.Duration
	// File remembers over a restart how much was served, so that a start during an outage cannot lose it; "" does not.
	File string
	// Identity names the source. Stored sizes of another source are ignored.
	Identity string
	// IdentityOf, if set, names the source of a snapshot. When the name changes, the guard starts over, so that it never serves objects
	// of one cluster among those of another.
	IdentityOf func(*snapshot.Snapshot) string
	// Logger may be nil.
	Logger *slog.Logger
}

const (
	// checkPeriod is the time between two checks without a change. They catch faults that are reported after a loss, and expired holds.
	checkPeriod = time.Second
	// relistPeriod is the time between two requests for another reading.
	relistPeriod = time.Minute
	// savePeriod bounds how often the file is written.
	savePeriod = 10 * time.Second
	// stampPeriod is how old the time in the file may get while nothing else changes.
	stampPeriod = 10 * time.Minute
	// growthPeriod bounds how often it is reported that a held loss grows.
	growthPeriod = 10 * time.Second
	fileMode     = 0o640
)

// Guard is a Source that filters the mass deletions of another. Its methods may be called from any goroutine.
type Guard struct {
	config  Config
	log     *slog.Logger
	changed chan struct{} // capacity 1: a signal, not a queue

	mu          sync.Mutex // guards what follows
	filter      *Filter
	current     time.Time // when the source was last known to be current
	seen        bool      // the source was complete
	tooOld      bool      // reported
	holds       uint64
	relisted    time.Time
	given       *snapshot.Snapshot // what Snapshot returned last
	loggedSizes Sizes              // the held amount that was last logged
	toldAt      time.Time

	// These belong to Run.
	saved      record
	savedAt    time.Time
	saveFailed bool // the failure to save has been logged
}

// record is the content of the file.
type record struct {
	Source string    `json:"source"`
	Seen   time.Time `json:"seen"`
	Sizes  Sizes     `json:"sizes"`
}

// New makes a guard; it starts nothing. A file that cannot be used is reported, and nothing is remembered.
func New(config Config) *Guard {
	g := &Guard{config: config, log: config.Logger, changed: make(chan struct{}, 1), current: time.Now()}
	if g.log == nil {
		g.log = slog.New(slog.DiscardHandler)
	}
	var err error
	if g.saved, err = statefile.Load(config.File, statefile.JSON[record]); err != nil {
		g.log.Warn("what was served before is not remembered: a loss during the restart would not be seen", "err", err)
	}
	if g.saved.Source != config.Identity {
		g.saved = record{}
	} else if !g.saved.Seen.IsZero() && g.saved.Seen.Before(g.current) {
		g.current = g.saved.Seen
	}
	g.filter = NewFilter(config.Limits, g.saved.Sizes)
	return g
}

// Changed gets a value after Snapshot began to return something else.
func (g *Guard) Changed() <-chan struct{} { return g.changed }

// Snapshot is what is to be served. It is not complete while the source is not, or while its first snapshot is withheld.
func (g *Guard) Snapshot() (*snapshot.Snapshot, bool) {
	out, complete := g.pass(time.Now())
	g.mu.Lock()
	g.given = out
	g.mu.Unlock()
	if out == nil {
		return &snapshot.Snapshot{}, false
	}
	return out, complete
}

// pass judges the newest snapshot and says what is new about it.
func (g *Guard) pass(now time.Time) (*snapshot.Snapshot, bool) {
	g.mu.Lock() // before reading, so that the filter never gets an older snapshot after a newer one
	defer g.mu.Unlock()
	s, complete := g.config.Source.Snapshot()
	signs := g.config.Signs()
	if complete && signs.Healthy {
		g.renewed(now)
	}
	g.age(now)
	if !complete {
		return nil, false
	}
	g.followIdentity(s)
	before := g.filter.Report()
	out := g.filter.Pass(now, s, signs)
	g.logChanges(now, before, g.filter.Report())
	return out, out != nil
}

// followIdentity forgets all held objects and earlier sizes if s comes from another source. g.mu is held.
func (g *Guard) followIdentity(s *snapshot.Snapshot) {
	if g.config.IdentityOf == nil {
		return
	}
	if identity := g.config.IdentityOf(s); identity != g.config.Identity {
		g.config.Identity = identity
		g.filter = NewFilter(g.config.Limits, Sizes{})
	}
}

// logChanges logs what began, what grew and what ended.
func (g *Guard) logChanges(now time.Time, before, after Report) {
	switch {
	case before.Since.IsZero() && !after.Since.IsZero():
		g.holds++
		g.loggedSizes = after.Held()
		g.toldAt = now
		g.log.Warn("the source suddenly lists far fewer objects; still serving the old ones",
			"had", after.Before.String(), "has", after.Now.String(), "why", after.Why, "until", after.Until,
			"advice", "headgate accept lets them go at once")
	case !before.Since.IsZero() && after.Since.IsZero():
		g.log.Info("serving what the source lists again", "why", string(g.filter.LastEnding()), "serves", after.Now.String())
	case after.Held().minus(g.loggedSizes) != (Sizes{}) && now.Sub(g.toldAt) >= growthPeriod:
		g.loggedSizes = after.Held()
		g.toldAt = now
		g.log.Warn("the source lists even fewer objects; still serving the old ones", "had", after.Before.String(), "has", after.Now.String(), "until", after.Until)
	}
}

// renewed notes that the source is known to be current.
func (g *Guard) renewed(now time.Time) { g.current, g.seen = now, true }

// age reports a source that has not been current for too long.
func (g *Guard) age(now time.Time) {
	if g.config.MaxAge <= 0 {
		return
	}
	switch old := now.Sub(g.current) > g.config.MaxAge; {
	case old && !g.tooOld:
		g.tooOld = true
		g.log.Error("the served state is older than lossGuard.maxAge: still serving it", "age", now.Sub(g.current).Round(time.Second), "maxAge", g.config.MaxAge)
	case !old && g.tooOld:
		g.tooOld = false
		g.log.Info("what is served is current again")
	}
}

// Accept lets everything go that is held, and gives what that was; a zero Report when there was nothing.
func (g *Guard) Accept() Report {
	g.mu.Lock()
	defer g.mu.Unlock()
	before := g.filter.Report()
	if before.Since.IsZero() {
		return Report{}
	}
	g.filter.Accept()
	g.logChanges(time.Now(), before, g.filter.Report())
	wakeup.Send(g.changed)
	return before
}

// DoubtedListing returns the endpoints that the source lists now, if the guard serves something else. Otherwise they are nil.
func (g *Guard) DoubtedListing() (Owners, Report) {
	g.pass(time.Now()) // the source may have changed a moment ago
	g.mu.Lock()
	report := g.filter.Report()
	listing := g.filter.latest
	g.mu.Unlock()
	if report.Since.IsZero() {
		return nil, report
	}
	return OwnersIn(listing), report
}

// SetLimits replaces Limits and MaxAge of Config.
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

// Condition is what a Guard reports on itself.
type Condition struct {
	Report
	// Age is how old the last good reading of the source is; 0 while it is current.
	Age time.Duration
	// MaxAge is that of Config, and TooOld reports that Age exceeds it.
	MaxAge time.Duration
	TooOld bool
	// Holds counts how often something was held since the start.
	Holds uint64
}

// Condition returns the state of the guard.
func (g *Guard) Condition() Condition {
	healthy := g.config.Signs().Healthy
	now := time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	c := Condition{Report: g.filter.Report(), MaxAge: g.config.MaxAge, TooOld: g.tooOld, Holds: g.holds}
	if !healthy || !g.seen {
		c.Age = max(0, now.Sub(g.current))
	}
	if !c.Since.IsZero() {
		c.Age = max(c.Age, now.Sub(c.Since))
	}
	return c
}

// Run does the periodic checks until ctx ends, and then returns nil.
func (g *Guard) Run(ctx context.Context) error {
	look := tick.After(checkPeriod)
	for {
		select {
		case <-ctx.Done():
			g.save()
			return nil
		case <-g.config.Source.Changed():
			wakeup.Send(g.changed)
		case now := <-look:
			look = tick.After(checkPeriod)
			if out, _ := g.pass(now); out != g.lastGiven() {
				wakeup.Send(g.changed)
			}
			g.askAgain(now)
			if now.Sub(g.savedAt) >= savePeriod && g.worthSaving() {
				g.save()
			}
		}
	}
}

// askAgain has the source read as a whole once more, when that could confirm a loss.
func (g *Guard) askAgain(now time.Time) {
	if g.config.Relist == nil || !g.config.Signs().calm(now) {
		return
	}
	g.mu.Lock()
	due := g.filter.Holding() && now.Sub(g.relisted) >= relistPeriod
	if due {
		g.relisted = now
	}
	g.mu.Unlock()
	if due {
		g.config.Relist()
	}
}

func (g *Guard) lastGiven() *snapshot.Snapshot {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.given
}

// record gives what is to be remembered; ok is false while this process has served nothing.
func (g *Guard) record() (r record, ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	sizes, ok := g.filter.Passed()
	return record{Source: g.config.Identity, Seen: g.current, Sizes: sizes}, ok
}

// worthSaving reports whether the file is outdated.
func (g *Guard) worthSaving() bool {
	next, ok := g.record()
	return ok && (next.Sizes != g.saved.Sizes || next.Source != g.saved.Source || next.Seen.Sub(g.saved.Seen) >= stampPeriod)
}

// save writes what is served into the file.
func (g *Guard) save() {
	next, ok := g.record()
	if g.config.File == "" || !ok {
		return
	}
	g.savedAt = time.Now()
	text, err := json.Marshal(next)
	if err == nil {
		err = statefile.Write(g.config.File, append(text, '\n'), fileMode)
	}
	if err != nil {
		if !g.saveFailed {
			g.saveFailed = true
			g.log.Warn("what is served is not remembered over a restart", "err", err)
		}
		return
	}
	g.saved = next
	g.saveFailed = false
}
