package lossguard

import (
	"fmt"
	"slices"
	"time"

	"headgate/gateway/snapshot"
)

const (
	// faultWindow is how long after a connection fault a mass deletion is suspicious. A client lists all objects again after a
	// fault, so the objects may vanish only some time later.
	faultWindow = 30 * time.Second
	// checkpointsPerWindow limits how many checkpoints (earlier snapshots, kept for comparison) are added within one Limits.Window.
	checkpointsPerWindow = 5
)

// Limits define a mass deletion, and how long it is held back. With the defaults, a drop from 40 routes to 19 within 5 s is a mass
// deletion. A drop from 12 to 3 is not, because fewer than 10 routes are lost.
//
// Only headgate's own routes are counted. Controllers, Gateways and Class identify them.
type Limits struct {
	// Percent is a percentage (1–100). A mass deletion removes more than this share of one count, such as the routes. 0 means 50.
	Percent int
	// Minimum is the smallest number of lost items that counts as a mass deletion. 0 means 10.
	Minimum int
	// Window is the period over which deletions are added up. 0 means 5 s.
	Window time.Duration
	// MaxHoldTime limits how long deleted objects stay in service, because pod addresses get reused. 0 means 10 minutes.
	MaxHoldTime time.Duration
	// Controllers are the controller names of headgate's GatewayClasses.
	Controllers []string
	// Gateways are the Gateways that headgate serves regardless of their class.
	Gateways []snapshot.Key
	// Class names the Ingress class that is served even without its IngressClass.
	Class string
}

func (l Limits) orDefaults() Limits {
	defaults := Limits{Percent: 50, Minimum: 10, Window: 5 * time.Second, MaxHoldTime: 10 * time.Minute}
	if l.Percent <= 0 {
		l.Percent = defaults.Percent
	}
	if l.Minimum <= 0 {
		l.Minimum = defaults.Minimum
	}
	if l.Window <= 0 {
		l.Window = defaults.Window
	}
	if l.MaxHoldTime <= 0 {
		l.MaxHoldTime = defaults.MaxHoldTime
	}
	return l
}

func (l Limits) isMassDeletion(before, after Sizes) bool {
	return before.anyPair(after, func(countBefore, countAfter int) bool {
		lost := countBefore - countAfter
		return lost >= l.Minimum && lost*100 > l.Percent*countBefore
	})
}

// SourceHealth describes how far a source of snapshots, such as a cluster, can currently be trusted.
type SourceHealth struct {
	Healthy bool
	// LastFault is the time of the last connection fault, or zero. FaultReason describes that fault.
	LastFault   time.Time
	FaultReason string
	// IsRemote is true for a cluster, and false for local files. A cluster may have had a fault while the daemon was not running, so a loss in
	// its first snapshot is suspicious even if no fault is known.
	IsRemote bool
	// LastListingStart is when the source last began a full listing. Everything in the snapshot was read after that time.
	LastListingStart time.Time
}

func (h SourceHealth) isUnstable(now time.Time) (bool, string) {
	if !h.Healthy {
		return true, "the source cannot be read"
	}
	hadRecentFault := !h.LastFault.IsZero() && now.Sub(h.LastFault) < faultWindow
	return hadRecentFault, h.FaultReason
}

func (h SourceHealth) isStable(now time.Time) bool {
	unstable, _ := h.isUnstable(now)
	return !unstable
}

// confirmsLoss reports whether a trustworthy full listing has begun since lostAt, the time at which objects vanished. The listing is
// trustworthy if there was no fault within faultWindow before it, and none after it.
func (h SourceHealth) confirmsLoss(now, lostAt time.Time) bool {
	listedAfterLoss := h.LastListingStart.After(lostAt)
	listedLongAfterLastFault := h.LastListingStart.Sub(h.LastFault) >= faultWindow
	return h.isStable(now) && listedAfterLoss && listedLongAfterLastFault
}

// ReleaseReason is why held objects were released.
type ReleaseReason string

// The reasons, as they appear in the log.
const (
	CameBack    ReleaseReason = "they came back"
	Confirmed   ReleaseReason = "a complete and error-free reading of the source confirms that they are gone"
	Accepted    ReleaseReason = "accepted by the administrator"
	HoldExpired ReleaseReason = "the time limit for keeping them has passed"
)

// Filter protects against a faulty source that suddenly reports most objects as deleted. If a mass deletion coincides with a connection
// fault, the filter holds the deleted objects: it adds them back to each snapshot until they are released.
//
// Right after a start, there are no old objects to hold. If the first snapshot is suspicious, the filter "withholds" it instead: Pass
// returns no snapshot at all, and the proxy keeps serving what the previous process gave it.
//
// Filter is a state machine without a clock or I/O, and is not safe for concurrent use.
type Filter struct {
	limits Limits

	// The input: the source's most recent snapshot.
	lastInput    *snapshot.Snapshot
	inputSizes   Sizes
	inputCounter counter
	terminations terminations // the endpoints that were reported as terminating within the last Limits.Window

	// The output: the input plus the held objects.
	output        *snapshot.Snapshot // nil until the first snapshot is served
	outputSizes   Sizes
	outputCounter counter
	needsRebuild  bool         // held objects were released since the output was built
	checkpoints   []checkpoint // recent outputs, oldest first

	// The current hold, which lasts from a suspicious loss until all held objects are released.
	heldByKind        []heldSet // one set for each Kubernetes kind
	sizesBeforeLoss   Sizes
	holdReason        string // why the loss is suspicious
	lastReleaseReason ReleaseReason

	// The first snapshot after a start.
	previousProcessSizes Sizes
	withheldSince        time.Time // zero unless that snapshot is being withheld
}

// checkpoint is an earlier output of the filter, against which losses are measured. A drop from 40 Ingresses to 25 and then to 15 is
// no mass deletion in either step, but it is one compared with the checkpoint that has 40.
type checkpoint struct {
	at         time.Time
	replacedAt time.Time // when the output was replaced, or zero if it is still current
	output     *snapshot.Snapshot
	sizes      Sizes
}

// NewFilter returns a filter. remembered holds the counts that the previous process of the daemon served, if they are known. If the first
// snapshot is far smaller and is suspicious, the filter withholds it completely.
func NewFilter(limits Limits, remembered Sizes) *Filter {
	return &Filter{limits: limits.orDefaults(), previousProcessSizes: remembered, heldByKind: newHeldSets(), terminations: terminations{}}
}

// SetLimits keeps held objects held, under the new limits.
func (f *Filter) SetLimits(limits Limits) { f.limits = limits.orDefaults() }

// Pass takes a complete snapshot and returns the one to serve, or nil to keep serving the previous process's state. Call it for each
// snapshot, and periodically while something is held.
func (f *Filter) Pass(now time.Time, input *snapshot.Snapshot, health SourceHealth) *snapshot.Snapshot {
	// SetLimits may have changed which routes are headgate's since the last call.
	for _, c := range []*counter{&f.inputCounter, &f.outputCounter} {
		c.controllers = f.limits.Controllers
		c.gateways = f.limits.Gateways
		c.setClass(f.limits.Class)
	}
	f.inputSizes = f.inputCounter.measure(input)
	inputChanged := input != f.lastInput
	if inputChanged && f.lastInput != nil {
		f.terminations.forgetBefore(now.Add(-f.limits.Window)) // Every remaining checkpoint already shows the older terminations.
		f.terminations.record(f.lastInput, input, now)
	}
	f.lastInput = input
	if f.output == nil {
		return f.passFirst(now, input, health)
	}
	f.dropOldCheckpoints(now)
	releasedAsDeleted := f.release(now, input, health) // true if some held objects now count as really deleted
	peak := f.peakSizes()
	unstable, why := health.isUnstable(now)
	heldMore := false
	// Check even if the snapshot has not changed, because the fault may be reported after the loss. But skip the check right after a release:
	// the released objects are still missing, and would be held again at once.
	if unstable && !releasedAsDeleted && f.limits.isMassDeletion(peak, f.inputSizes) {
		heldMore = f.holdLostObjects(now, input, why)
	}
	if inputChanged || heldMore || f.needsRebuild {
		f.needsRebuild = false
		f.output = f.withHeldObjects(input)
		f.outputSizes = f.outputCounter.measure(f.output)
	}
	if releasedAsDeleted {
		f.checkpoints = nil // released objects must not count as lost again
	}
	f.addCheckpoint(now)
	return f.output
}

// Only the counts of the previous process are known, not its objects, so the snapshot is either served or withheld as a whole.
func (f *Filter) passFirst(now time.Time, input *snapshot.Snapshot, health SourceHealth) *snapshot.Snapshot {
	if isWithholding := !f.withheldSince.IsZero(); isWithholding {
		releaseReason := f.reasonToStopWithholding(now, health)
		if releaseReason == "" {
			return nil
		}
		f.lastReleaseReason = releaseReason
	} else if suspicious, why := f.isFirstSnapshotSuspicious(now, health); suspicious {
		f.withheldSince = now
		f.holdReason = why
		f.sizesBeforeLoss = f.previousProcessSizes
		return nil
	}

	f.withheldSince = time.Time{}
	f.output = input
	f.needsRebuild = false
	f.outputSizes = f.outputCounter.measure(input)
	f.addCheckpoint(now)
	return input
}

func (f *Filter) isFirstSnapshotSuspicious(now time.Time, health SourceHealth) (suspicious bool, why string) {
	if !f.limits.isMassDeletion(f.previousProcessSizes, f.inputSizes) {
		return false, ""
	}
	if unstable, faultReason := health.isUnstable(now); unstable {
		return true, faultReason
	}
	if health.IsRemote { // A cluster may have had a fault while no process was watching it.
		return true, "the daemon has just started"
	}
	return false, ""
}

func (f *Filter) reasonToStopWithholding(now time.Time, health SourceHealth) ReleaseReason {
	if !f.limits.isMassDeletion(f.previousProcessSizes, f.inputSizes) {
		return CameBack
	}
	if now.Sub(f.withheldSince) >= f.limits.MaxHoldTime {
		return HoldExpired
	}
	// A second listing is not enough to confirm a total loss. It is accepted only after MaxHoldTime, or by the administrator.
	if !f.previousProcessSizes.isTotalLoss(f.inputSizes) && health.confirmsLoss(now, f.withheldSince) {
		return Confirmed
	}
	return ""
}

func (f *Filter) holdLostObjects(now time.Time, input *snapshot.Snapshot, why string) bool {
	heldBefore := f.heldCount()
	// Add the current output, which may not have a checkpoint yet. Clip makes append copy the slice, so f.checkpoints stays unchanged.
	recentOutputs := append(slices.Clip(f.checkpoints), checkpoint{output: f.output})
	for _, earlier := range recentOutputs {
		for _, held := range f.heldByKind {
			held.holdLost(earlier.output, input, now)
		}
	}
	if f.heldCount() == heldBefore {
		return false
	}
	f.holdReason = why
	f.lastReleaseReason = ""
	if heldBefore == 0 {
		f.sizesBeforeLoss = f.peakSizes()
	} else {
		f.sizesBeforeLoss = f.sizesBeforeLoss.maxWith(f.peakSizes())
	}
	return true
}

// release stops holding objects that came back, were confirmed as deleted, or have been held for too long. It reports whether it
// released any object that did not come back.
func (f *Filter) release(now time.Time, input *snapshot.Snapshot, health SourceHealth) bool {
	if f.heldCount() == 0 {
		return false
	}
	_, lastLossAt := f.lossTimes()
	// Only MaxHoldTime or the administrator can end a total loss.
	confirmed := !f.sizesBeforeLoss.isTotalLoss(f.inputSizes) && health.confirmsLoss(now, lastLossAt)
	shouldKeepHolding := func(since time.Time) bool { return !confirmed && now.Sub(since) < f.limits.MaxHoldTime }
	returned, dropped := 0, 0 // the objects that are back in input, and the objects that now count as deleted
	for _, held := range f.heldByKind {
		kindReturned, kindDropped := held.release(input, shouldKeepHolding)
		returned += kindReturned
		dropped += kindDropped
	}
	if returned+dropped > 0 {
		f.needsRebuild = true
	}
	if f.heldCount() == 0 {
		switch {
		case dropped == 0:
			f.lastReleaseReason = CameBack
		case confirmed:
			f.lastReleaseReason = Confirmed
		default:
			f.lastReleaseReason = HoldExpired
		}
	}
	return dropped > 0
}

// Accept releases all held objects. The next Pass serves the source's snapshot unchanged.
func (f *Filter) Accept() {
	if !f.Holding() {
		return
	}
	for _, held := range f.heldByKind {
		clear(held.objects)
	}
	f.withheldSince = time.Time{}
	f.previousProcessSizes = Sizes{}
	f.checkpoints = nil
	f.needsRebuild = true
	f.lastReleaseReason = Accepted
	if f.output != nil { // Nothing is held, so the output becomes the latest input. Future losses are measured against that.
		f.output = f.withHeldObjects(f.lastInput)
		f.outputSizes = f.outputCounter.measure(f.output)
	}
}

func (f *Filter) withHeldObjects(input *snapshot.Snapshot) *snapshot.Snapshot {
	if f.heldCount() == 0 {
		return input
	}
	out := *input
	for _, held := range f.heldByKind {
		held.dropReassigned(input) // Pod addresses get reused, so do not keep an endpoint whose address has a new owner.
		held.markTerminating(f.terminations)
		held.addTo(&out)
	}
	return &out
}

func (f *Filter) dropOldCheckpoints(now time.Time) {
	f.checkpoints = slices.DeleteFunc(f.checkpoints, func(earlier checkpoint) bool {
		return !earlier.replacedAt.IsZero() && now.Sub(earlier.replacedAt) >= f.limits.Window
	})
}

// A checkpoint expires one window after its output was replaced.
func (f *Filter) addCheckpoint(now time.Time) {
	if n := len(f.checkpoints); n > 0 {
		last := &f.checkpoints[n-1]
		if last.output == f.output { // The last checkpoint is the current output, so it must not expire.
			last.replacedAt = time.Time{}
			return
		}
		if last.replacedAt.IsZero() {
			last.replacedAt = now
		}
		if now.Sub(last.at) < f.limits.Window/checkpointsPerWindow { // By default, add at most one checkpoint per second.
			return
		}
	}
	f.checkpoints = append(f.checkpoints, checkpoint{at: now, output: f.output, sizes: f.outputSizes})
}

func (f *Filter) peakSizes() Sizes {
	peak := f.outputSizes
	for _, earlier := range f.checkpoints {
		peak = peak.maxWith(earlier.sizes)
	}
	return peak
}

func (f *Filter) heldCount() int {
	n := 0
	for _, held := range f.heldByKind {
		n += len(held.objects)
	}
	return n
}

func (f *Filter) Holding() bool { return f.heldCount() > 0 || !f.withheldSince.IsZero() }

func (f *Filter) lossTimes() (first, last time.Time) {
	if !f.withheldSince.IsZero() {
		return f.withheldSince, f.withheldSince
	}
	for _, held := range f.heldByKind {
		held.extendTimeRange(&first, &last)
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
	Why      string
	// Before holds the counts before the loss, and Now the source's current counts.
	Before, Now Sizes
}

func (r Report) isHolding() bool { return !r.Since.IsZero() }

// Held returns by how much each count has dropped, or zero if nothing is held.
func (r Report) Held() Sizes {
	if !r.isHolding() {
		return Sizes{}
	}
	return r.Before.minus(r.Now)
}

func (r Report) String() string {
	return fmt.Sprintf("the source listed %s before and lists %s now, which may be wrong: %s", r.Before, r.Now, r.Why)
}

func (f *Filter) Report() Report {
	if !f.Holding() {
		return Report{Now: f.inputSizes}
	}
	first, last := f.lossTimes()
	return Report{
		Since: first, Until: last.Add(f.limits.MaxHoldTime), Withheld: !f.withheldSince.IsZero(),
		Why: f.holdReason, Before: f.sizesBeforeLoss, Now: f.inputSizes,
	}
}

// ServedSizes returns the counts of the served snapshot, to be saved for the next process. ok is false until a snapshot has been served.
func (f *Filter) ServedSizes() (sizes Sizes, ok bool) { return f.outputSizes, f.output != nil }

func (f *Filter) LastReleaseReason() ReleaseReason { return f.lastReleaseReason }
