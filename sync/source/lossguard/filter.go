package lossguard

import (
	"fmt"
	"slices"
	"time"

	"headgate/gateway/snapshot"
)

// Fixed parameters.
const (
	// troubleLasts is how long a fault of the connection makes a loss doubtful. Its effects arrive with the lists that follow.
	troubleLasts = 30 * time.Second
	// marksInWindow bounds how many former snapshots are kept to compare with.
	marksInWindow = 5
)

// Limits define a mass deletion, and how long it is held back.
type Limits struct {
	// Share in percent (1–100) of what there was: more than that must be lost; 0 means 50.
	Share int
	// Minimum is how much must be lost at least; 0 means 10.
	Minimum int
	// Window is the time within which it is lost; 0 means 5 s.
	Window time.Duration
	// Hold is for how long the old objects are held at most; 0 means 10 minutes. Addresses of pods are given to other pods.
	Hold time.Duration
	// Controllers make a GatewayClass ours.
	Controllers []string
	// Gateways are ours whatever their class is.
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

// massive reports whether the loss is large enough to be doubted.
func (l Limits) massive(before, now Sizes) bool {
	return before.each(now, func(before, now int) bool {
		lost := before - now
		return lost >= l.Minimum && lost*100 > l.Share*before
	})
}

// Signs describe the state of a source.
type Signs struct {
	// Healthy reports that it can be read.
	Healthy bool
	// Trouble is the time of the connection's last fault, or zero. What describes it.
	Trouble time.Time
	What    string
	// Elsewhere reports that the snapshot comes from another machine, which makes a first reading doubtful by itself.
	Elsewhere bool
	// Listed is when the reading began that the snapshot comes from: all of it was read after that.
	Listed time.Time
}

// troubled reports whether a loss at this time is doubtful, and why.
func (s Signs) troubled(now time.Time) (bool, string) {
	if !s.Healthy {
		return true, "the source cannot be read"
	}
	return !s.Trouble.IsZero() && now.Sub(s.Trouble) < troubleLasts, s.What
}

// calm reports that there has been no fault for a while.
func (s Signs) calm(now time.Time) bool {
	troubled, _ := s.troubled(now)
	return !troubled
}

// confirms reports whether the source was read completely and without faults after last.
func (s Signs) confirms(now, last time.Time) bool {
	return s.calm(now) && s.Listed.After(last) && s.Listed.Sub(s.Trouble) >= troubleLasts
}

// Ending is why held objects were released.
type Ending string

// The endings.
const (
	CameBack  Ending = "they came back"
	Confirmed Ending = "a complete reading of the source, in good order, confirms that they are gone"
	Accepted  Ending = "accepted by the administrator"
	TimeOver  Ending = "the time to hold them is over"
)

// Filter decides which of a source's losses are passed on. It is a state machine without clock or I/O, and not safe for concurrent use.
type Filter struct {
	limits Limits

	raw, served       counter
	latest            *snapshot.Snapshot // what the source gave last
	in, out           *snapshot.Snapshot // out was made of in
	marks             []mark             // of what was passed on, the oldest first
	withheld          time.Time
	remembered        Sizes
	why               string
	lastEnding        Ending
	kinds             []kept
	now, before, kept Sizes // what the source has; what it had; what is passed on
}

// mark is a previous output, to compare with.
type mark struct {
	at    time.Time
	until time.Time // when something else was passed on; zero: it still is
	out   *snapshot.Snapshot
	sizes Sizes
}

// NewFilter makes a filter. remembered is what the previous process served, or the zero value. A first snapshot that is far smaller is
// withheld completely.
func NewFilter(limits Limits, remembered Sizes) *Filter {
	return &Filter{limits: limits.orDefaults(), remembered: remembered, kinds: keptOfEachKind()}
}

// SetLimits replaces the limits; what is held stays held, by the new ones.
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

// first judges the first snapshot of this process, with nothing but numbers to compare with.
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

// hold begins to hold what is lost since the oldest mark of the window, and reports whether that is anything.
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

// release releases the objects that came back, were confirmed to be gone, or were held long enough. It reports whether one of them is really
// gone.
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

// Accept lets go of everything that is held. The next Pass serves what the source has.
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
	if f.out != nil { // what is lost from here on is measured against what there is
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

// forget drops the marks from before the window.
func (f *Filter) forget(now time.Time) {
	f.marks = slices.DeleteFunc(f.marks, func(m mark) bool { return !m.until.IsZero() && now.Sub(m.until) >= f.limits.Window })
}

// note remembers what is passed on, at most marksInWindow times a window.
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

// base is the most that there was within the window.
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

// times are when the first and the last of the held objects was lost.
func (f *Filter) times() (first, last time.Time) {
	if !f.withheld.IsZero() {
		return f.withheld, f.withheld
	}
	for _, k := range f.kinds {
		k.times(&first, &last)
	}
	return first, last
}

// Report says what is held.
type Report struct {
	// Since is when the first of the held objects was lost, and Until when the last is let go at the latest; zero: nothing
	// is held.
	Since, Until time.Time
	// Withheld reports that no snapshot has been passed on since the start.
	Withheld bool
	// Why says what makes the loss doubtful.
	Why string
	// Before is what there was, Now what the source has.
	Before, Now Sizes
}

// Held is how much of Before is not in Now.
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

// Report says what is held at this moment.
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

// Passed returns the sizes of what is served, to be stored for the next process. ok is false until this process has served a snapshot.
func (f *Filter) Passed() (sizes Sizes, ok bool) { return f.kept, f.out != nil }

// LastEnding says why the last hold ended.
func (f *Filter) LastEnding() Ending { return f.lastEnding }
