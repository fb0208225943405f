package lossguard

import (
	"fmt"
	"slices"
	"time"

	"headgate/gateway/snapshot"
)

const (
	// faultWindow is how long after a connection fault a mass deletion is suspicious. The effects of a fault arrive with later lists.
	troubleLasts = 30 * time.Second
	// checkpointsPerWindow limits how many earlier snapshots are kept for comparison within Limits.Window.
	marksInWindow = 5
)

// Limits define a mass deletion, and how long it is held back.
type Limits struct {
	// Share is a percentage (1–100). A mass deletion removes more than this share of one count, such as the routes. 0 means 50.
	Share int
	// Minimum is the smallest number of lost items that counts as a mass deletion. 0 means 10.
	Minimum int
	// Window is the period over which deletions are added up. 0 means 5 s.
	Window time.Duration
	// Hold limits how long deleted objects stay in service, because pod addresses get reused. 0 means 10 minutes.
	Hold time.Duration
	// Controllers are the controller names of headgate's GatewayClasses.
	Controllers []string
	// Gateways are the Gateways that headgate serves regardless of their class.
	Gateways []snapshot.Key
	// Class names the Ingress class that is served even without its IngressClass.
	Class string
}

func (l Limits) orDefaults() Limits {
	defaults := Limits{Share: 50, Minimum: 10, Window: 5 * time.Second, Hold: 10 * time.Minute}
	if l.Share <= 0 {
		l.Share = defaults.Share
	}
	if l.Minimum <= 0 {
		l.Minimum = defaults.Minimum
	}
	if l.Window <= 0 {
		l.Window = defaults.Window
	}
	if l.Hold <= 0 {
		l.Hold = defaults.Hold
	}
	return l
}

// isMassDeletion reports whether any count has dropped by at least Minimum and by more than Share.
func (l Limits) massive(before, now Sizes) bool {
	return before.each(now, func(before, now int) bool {
		lost := before - now
		return lost >= l.Minimum && lost*100 > l.Share*before
	})
}

// SourceHealth describes how far a source of snapshots, such as a cluster, can currently be trusted.
type Signs struct {
	// Healthy is true if the source can be read.
	Healthy bool
	// LastFault is the time of the last connection fault, or zero. FaultReason describes that fault.
	Trouble time.Time
	What    string
	// IsRemote is true for a cluster, and false for local files. A loss in a remote source's first snapshot is suspicious even without a
	// fault.
	Elsewhere bool
	// Listed is when the source last began a full listing. Everything in the snapshot was read after that time.
	Listed time.Time
}

// isUnstable reports whether the source is unreadable or has had a recent fault, and gives the reason.
func (s Signs) troubled(now time.Time) (bool, string) {
	if !s.Healthy {
		return true, "the source cannot be read"
	}
	return !s.Trouble.IsZero() && now.Sub(s.Trouble) < troubleLasts, s.What
}

func (s Signs) calm(now time.Time) bool {
	troubled, _ := s.troubled(now)
	return !troubled
}

// confirmsLoss reports whether the source has been listed again since lostAt, with no fault shortly before that listing or after it.
func (s Signs) confirms(now, last time.Time) bool {
	return s.calm(now) && s.Listed.After(last) && s.Listed.Sub(s.Trouble) >= troubleLasts
}

// Ending is why held objects were released.
type Ending string

// The reasons, as they appear in the log.
const (
	CameBack  Ending = "they came back"
	Confirmed Ending = "a complete reading of the source, in good order, confirms that they are gone"
	Accepted  Ending = "accepted by the administrator"
	TimeOver  Ending = "the time to hold them is over"
)

// Filter protects against a faulty source that suddenly reports most objects as deleted. If a mass deletion coincides with a
// connection fault, the filter holds the deleted objects: it adds them back to each snapshot until they are released.
// It is a state machine without a clock or I/O, and is not safe for concurrent use.
type Filter struct {
	limits Limits

	raw, served       counter
	latest            *snapshot.Snapshot // the source's most recent snapshot
	in, out           *snapshot.Snapshot // out is the served snapshot, built from in; in is nil if out must be rebuilt
	marks             []mark             // recent outputs, oldest first
	withheld          time.Time          // when the whole first snapshot was withheld, or zero
	remembered        Sizes              // the counts that the previous process served
	why               string
	lastEnding        Ending
	kinds             []kept
	now, before, kept Sizes
}

// checkpoint is an earlier output of the filter, against which losses are measured.
type mark struct {
	at    time.Time
	until time.Time // when the output was replaced, or zero if it is still current
	out   *snapshot.Snapshot
	sizes Sizes
}

// NewFilter returns a filter. remembered holds the counts that the previous process served, if known. A suspicious first snapshot that
// is far smaller is withheld completely.
func NewFilter(limits Limits, remembered Sizes) *Filter {
	return &Filter{limits: limits.orDefaults(), remembered: remembered, kinds: keptOfEachKind()}
}

// SetLimits replaces the limits. Held objects stay held, under the new limits.
func (f *Filter) SetLimits(limits Limits) { f.limits = limits.orDefaults() }

// Pass takes a complete snapshot and returns the one to serve, or nil to keep serving the previous process's state. Call it for each snapshot,
// and periodically while something is held.
func (f *Filter) Pass(now time.Time, s *snapshot.Snapshot, signs Signs) *snapshot.Snapshot {
	f.raw.controllers, f.served.controllers = f.limits.Controllers, f.limits.Controllers
	f.raw.gateways, f.served.gateways = f.limits.Gateways, f.limits.Gateways
	f.raw.setClass(f.limits.Class)
	f.served.setClass(f.limits.Class)
	f.now = f.raw.measure(s)
	f.latest = s
	if f.out == nil {
		return f.first(now, s, signs)
	}
	f.forget(now)
	released := f.release(now, s, signs)
	base := f.base()
	troubled, why := signs.troubled(now)
	grew := false
	// Check even without a change, because the fault may be reported after the loss.
	if troubled && !released && f.limits.massive(base, f.now) {
		grew = f.hold(now, s, why)
	}
	if s != f.in || released || grew {
		f.in = s
		f.out = f.over(s)
		f.kept = f.served.measure(f.out)
	}
	if released {
		f.marks = nil // released objects must not count as lost again
	}
	f.note(now)
	return f.out
}

// passFirst decides whether to serve the first snapshot of this process. Only the counts of the previous process are known, not its
// objects, so the snapshot is either served or withheld as a whole.
func (f *Filter) first(now time.Time, s *snapshot.Snapshot, signs Signs) *snapshot.Snapshot {
	troubled, why := signs.troubled(now)
	if !troubled && signs.Elsewhere {
		troubled = true
		why = "the daemon has just started"
	}
	massive := f.limits.massive(f.remembered, f.now)
	switch {
	case !massive && !f.withheld.IsZero():
		f.lastEnding = CameBack
	case !massive || (f.withheld.IsZero() && !troubled):
	case f.withheld.IsZero():
		f.withheld = now
		f.why = why
		f.before = f.remembered
		return nil
	case now.Sub(f.withheld) >= f.limits.Hold:
		f.lastEnding = TimeOver
	case !f.remembered.emptied(f.now) && signs.confirms(now, f.withheld):
		f.lastEnding = Confirmed
	default:
		return nil
	}
	f.withheld = time.Time{}
	f.in, f.out = s, s
	f.kept = f.served.measure(s)
	f.note(now)
	return s
}

// holdLostObjects starts holding the objects that s lacks compared with any recent output. It reports whether it added any.
func (f *Filter) hold(now time.Time, s *snapshot.Snapshot, why string) bool {
	before := f.holding()
	for _, m := range append(slices.Clip(f.marks), mark{out: f.out}) {
		for _, k := range f.kinds {
			k.lose(m.out, s, now)
		}
	}
	if f.holding() == before {
		return false
	}
	f.why = why
	f.lastEnding = ""
	if before == 0 {
		f.before = f.base()
	}
	f.before = f.before.most(f.base())
	return true
}

// release stops holding objects that came back, were confirmed as deleted, or have been held for too long. It reports whether it
// released any object that did not come back.
func (f *Filter) release(now time.Time, s *snapshot.Snapshot, signs Signs) bool {
	if f.holding() == 0 {
		return false
	}
	_, last := f.times()
	confirmed := !f.before.emptied(f.now) && signs.confirms(now, last)
	keep := func(since time.Time) bool { return !confirmed && now.Sub(since) < f.limits.Hold }
	back, over := 0, 0
	for _, k := range f.kinds {
		b, o := k.settle(s, keep)
		back = back + b
		over = over + o
	}
	if back+over > 0 {
		f.in = nil
	}
	if f.holding() == 0 {
		f.lastEnding = CameBack
		switch {
		case over > 0 && confirmed:
			f.lastEnding = Confirmed
		case over > 0:
			f.lastEnding = TimeOver
		}
	}
	return over > 0
}

// Accept releases all held objects. The next Pass serves the source's snapshot unchanged.
func (f *Filter) Accept() {
	if !f.Holding() {
		return
	}
	for _, k := range f.kinds {
		clear(k.held)
	}
	f.withheld = time.Time{}
	f.remembered = Sizes{}
	f.marks, f.in = nil, nil
	f.lastEnding = Accepted
	if f.out != nil { // Measure future losses against the accepted state.
		f.out = f.over(f.latest)
		f.kept = f.served.measure(f.out)
	}
}

func (f *Filter) over(s *snapshot.Snapshot) *snapshot.Snapshot {
	if f.holding() == 0 {
		return s
	}
	out := *s
	for _, k := range f.kinds {
		k.dropReassigned(s)
		k.addTo(&out)
	}
	return &out
}

// dropOldCheckpoints removes the checkpoints that were replaced before the window began.
func (f *Filter) forget(now time.Time) {
	f.marks = slices.DeleteFunc(f.marks, func(m mark) bool { return !m.until.IsZero() && now.Sub(m.until) >= f.limits.Window })
}

// addCheckpoint records the current output, at most checkpointsPerWindow times per window.
func (f *Filter) note(now time.Time) {
	if n := len(f.marks); n > 0 {
		last := &f.marks[n-1]
		if last.out == f.out {
			last.until = time.Time{}
			return
		}
		if last.until.IsZero() {
			last.until = now
		}
		if now.Sub(last.at) < f.limits.Window/marksInWindow {
			return
		}
	}
	f.marks = append(f.marks, mark{at: now, out: f.out, sizes: f.kept})
}

// peakSizes returns the highest counts that were served within the window.
func (f *Filter) base() Sizes {
	most := f.kept
	for _, m := range f.marks {
		most = most.most(m.sizes)
	}
	return most
}

func (f *Filter) holding() int {
	n := 0
	for _, k := range f.kinds {
		n += len(k.held)
	}
	return n
}

// Holding reports whether something is held, or the whole snapshot is withheld.
func (f *Filter) Holding() bool { return f.holding() > 0 || !f.withheld.IsZero() }

// lossTimes returns when the first and the last of the held objects were lost.
func (f *Filter) times() (first, last time.Time) {
	if !f.withheld.IsZero() {
		return f.withheld, f.withheld
	}
	for _, k := range f.kinds {
		k.times(&first, &last)
	}
	return first, last
}

// Report describes the current hold.
type Report struct {
	// Since is when the first held object was lost, and Until is when the last one will be released at the latest. Both are zero if
	// nothing is held.
	Since, Until time.Time
	// Withheld reports that no snapshot has been passed on since the start.
	Withheld bool
	// Why is the reason why the loss is suspicious.
	Why string
	// Before holds the counts before the loss, and Now the source's current counts.
	Before, Now Sizes
}

// Held returns by how much each count has dropped, or zero if nothing is held.
func (r Report) Held() Sizes {
	if r.Since.IsZero() {
		return Sizes{}
	}
	return r.Before.minus(r.Now)
}

// String describes the loss.
func (r Report) String() string {
	return fmt.Sprintf("the source had %s and has %s now, which may not be true: %s", r.Before, r.Now, r.Why)
}

// Report describes the current hold, if any.
func (f *Filter) Report() Report {
	if !f.Holding() {
		return Report{Now: f.now}
	}
	first, last := f.times()
	return Report{
		Since: first, Until: last.Add(f.limits.Hold), Withheld: !f.withheld.IsZero(),
		Why: f.why, Before: f.before, Now: f.now,
	}
}

// ServedSizes returns the counts of the served snapshot, to be saved for the next process. ok is false until a snapshot has been served.
func (f *Filter) Passed() (sizes Sizes, ok bool) { return f.kept, f.out != nil }

// LastEnding says why the last hold ended.
func (f *Filter) LastEnding() Ending { return f.lastEnding }
