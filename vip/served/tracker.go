package served

import (
	"hash/crc32"
	"maps"
	"time"

	"headgate/internal/retry"
)

// Each edge host watches Kubernetes by itself, so a host with a broken watch can serve outdated routes without noticing. To detect that,
// the hosts of a group exchange checksums of the objects that they serve (their "state"). For example, host A reports an edited Ingress
// that host B has not seen:
//   - After 3 s, B reads all objects again, which is called a "listing".
//   - If B still lacks the change after 6 s, it counts as stale.
//   - After 11 s, the VIP process, which manages the virtual IP addresses, moves B's addresses to A.
//
// Checksums only show that two states differ, and not which is newer. So each host also keeps AsOf, the last time at which its state was
// known to be up to date. AsOf advances in three cases:
//   - The host completes a listing.
//   - A change arrives, which shows that the watch works.
//   - Another host reports a later AsOf, and this host already has all of that host's changes.
//
// Hosts compare such times without relying on their wall clocks. They share "the group's clock", whose readings have the type
// time.Duration. Each host advances that clock with its own monotonic clock, and jumps forward when a partner reports a later reading.

const (
	// relistAfter is how long a difference from another host may last before this host makes a new listing.
	relistAfter = 3 * time.Second
	// staleAfter is how long the host may miss a change before it counts as stale. It is chosen so that a listing has 8 s to finish before
	// the host loses its addresses.
	staleAfter = 6 * time.Second
	// The pause between two listings doubles from firstListingPause to maxListingPause, because a listing is expensive for the API server.
	firstListingPause = 30 * time.Second
	maxListingPause   = 8 * time.Minute
	// historyRetention is how long a host remembers its earlier checksums, in order to recognize another host that is merely behind.
	historyRetention = time.Minute
)

// Buckets is the number of checksums that describe a state. In a busy cluster, two hosts rarely have exactly the same state, but most
// of their buckets agree.
const Buckets = 256

// Sums holds the checksums of a state. Each Kubernetes object adds its checksum to the bucket that its name selects.
type Sums [Buckets]uint32

func (s *Sums) digest() (digest uint32) {
	const prime = 16777619 // the 32-bit FNV prime
	for _, sum := range s {
		digest = digest*prime + sum
	}
	return digest
}

// MainSourceBit is the Source.Bit of the source that defines the host's routes. That is either its manifest folders, or one of its
// clusters, which is called the "home".
const MainSourceBit = 1

// Source is a cluster that a host reads, or its manifest folders.
type Source struct {
	// Bit identifies the source in bit sets such as Report.FailingSources. It is a single bit, and is the same on all hosts.
	Bit     uint32
	Failing bool
	// ListedAt is the start time of the last complete listing whose result the proxy serves.
	ListedAt time.Time
}

// State describes the routing state that a host's proxy (nginx) serves.
type State struct {
	// Scope is equal for hosts of one Cluster whose Sums can be compared, because they run the same release and read the same objects.
	Scope uint32 `json:"scope"`
	// Cluster is the identity of the home cluster, or "" if that is unknown.
	Cluster string `json:"cluster,omitempty"`
	// ReadUID is set by the Tracker while the host has read another UID than the one by which the group knows the cluster.
	ReadUID string `json:"readUID,omitempty"`
	// Sums is shared between copies of the State, and must not be modified.
	Sums   *Sums  `json:"sums,omitempty"`
	Routes uint32 `json:"routes"`
	// Shares describes how the host divides traffic among clusters, as set by the command `headgate clusters`.
	Shares string `json:"shares,omitempty"`
	// SharesRevision is the serial number of the last `headgate clusters` command that the host has applied.
	SharesRevision uint64 `json:"shift,omitempty"`
	// Home is the name of the home cluster, if `headgate clusters home` has chosen it.
	Home string `json:"home,omitempty"`
}

// isKnown is false for a host that has neither applied a state nor saved one.
func (s *State) isKnown() bool { return s.Sums != nil }

// Observation is the daemon's current view of its own state and sources.
type Observation struct {
	// State is nil until the daemon has read its source and applied the result.
	State   *State
	Sources []Source
	// Access stands for the server, CA and credentials with which State was read. It is "" if they are unknown.
	Access string
	// SourceIsLocal is set if the source is on this host, so that a new listing costs nothing.
	SourceIsLocal   bool
	LossGuardActive bool
	// Busy is set while the daemon is slowly applying a state. New changes have to wait for that, so a new listing would not help.
	Busy bool
	// ChangingHome is set while the daemon reads the cluster that is about to become its home.
	ChangingHome bool
}

// Memory is the part of a Tracker that is saved to disk, because the proxy keeps serving the same state after a restart of the daemon or a
// reboot.
type Memory struct {
	State        State         `json:"state"`
	AsOf         time.Duration `json:"asOf"`
	GroupCluster GroupCluster  `json:"group"` // the cluster that all hosts should read
	// HasServedGroupRoutes is set once the host has served at least half as many routes as each other host. Until then it counts as new.
	HasServedGroupRoutes bool `json:"established,omitempty"`
	// LacksGroupRoutes is set when the host is found unfit for having too few routes, and stays set until it has enough.
	LacksGroupRoutes bool   `json:"lacking,omitempty"`
	PeakRoutes       uint32 `json:"mostRoutes"`
	Access           string `json:"access,omitempty"` // as in Observation
}

// Report is the message that a daemon sends to the other hosts' daemons. Reports can be compared with ==.
type Report struct {
	State          State         `json:"state"`
	AsOf           time.Duration `json:"asOf"`   // when State was last known to be up to date
	ListedAt       time.Duration `json:"listed"` // when the last listing began
	GroupCluster   GroupCluster  `json:"group"`
	FailingSources uint32        `json:"unread,omitempty"` // the Source.Bit of each failing source
	// HasAppliedState is false after a restart, while State still comes from the host's Memory.
	HasAppliedState  bool `json:"live,omitempty"`
	LossGuardActive  bool `json:"holding,omitempty"` // as in Observation
	Unfit            bool `json:"unfit,omitempty"`   // the host should not serve, for example because it reads the wrong cluster
	HasMissedChanges bool `json:"waiting,omitempty"` // another host has a change that this host lacks
}

// Tracker compares this host's state with the states of the other edge hosts, its partners. It determines how recent the state is,
// and whether the host is unfit to serve, for example because it reads the wrong cluster. It is not safe for concurrent use.
type Tracker struct {
	memory          Memory
	observed        Observation
	digest          uint32
	failingSources  uint32
	formerSums      map[bucketSum]time.Duration // this host's earlier sums, and until when it had them; see historyRetention
	partners        []*partner
	aliveMembers    []string
	expectedMembers int // the number of other hosts in the configuration

	epoch             time.Time     // when the group's clock showed zero
	firstAppliedAt    time.Time     // when this process first applied a state
	listedAtLocalTime time.Time     // the start of the last listing
	listedAt          time.Duration // the same time on the group's clock
	changedAt         time.Duration // when the state last changed
	lastBusyAt        time.Duration // when the daemon was last Busy
	prunedAt          time.Duration // when old entries were last removed from formerSums

	nextListing  time.Time // the earliest time for another listing
	listingPause time.Duration

	firstReportWaitIsOver bool    // a partner's Report has arrived, or SkipCheck was called
	unfitReason           Finding // why this host is unfit; the zero value if it is fit
	unfitSince            time.Duration
}

type bucketSum struct {
	bucket int
	sum    uint32
}

// NewTracker returns a Tracker that continues from the Memory that the previous process has saved. A new host passes the zero Memory.
func NewTracker(now time.Time, m Memory) *Tracker {
	// Resume the group's clock from the saved AsOf. The first report from a partner moves it forward to the group's real time.
	//
	// The clock must not start near 0. changedAt starts at 0 too, so Summary would report that the state has just changed. A change counts as
	// recent for usualLag (2 s), so add that much.
	clock := m.AsOf + usualLag
	t := &Tracker{memory: m, epoch: now.Add(-clock), formerSums: map[bucketSum]time.Duration{}}
	if m.State.isKnown() {
		t.digest = m.State.Sums.digest()
	}
	t.updateFaults(now)
	return t
}

// Clock returns the time on the group's clock. Send it with each Report.
func (t *Tracker) Clock(now time.Time) time.Duration { return now.Sub(t.epoch) }

// Memory returns the data that the caller must save for the next start.
func (t *Tracker) Memory() Memory { return t.memory }

// hasAppliedState reports whether this process has read and applied a state, as opposed to knowing only the saved one.
func (t *Tracker) hasAppliedState() bool { return !t.firstAppliedAt.IsZero() }

// expected is the number of other hosts, including those that are down.
func (t *Tracker) SetMembers(alive []string, expected int) {
	t.aliveMembers = alive
	t.expectedMembers = expected
}

// SkipCheck stops waiting for the first Report, for example because no partner answers. While a host waits
// for that Report, its Summary has the flag Unchecked.
func (t *Tracker) SkipCheck() { t.firstReportWaitIsOver = true }

// Observe updates the Tracker with the daemon's own state. Call it each time a state has been applied, and also once a second.
func (t *Tracker) Observe(now time.Time, o Observation) {
	clock := t.Clock(now)
	t.observed = o
	t.failingSources = 0
	for _, s := range o.Sources {
		if s.Failing {
			t.failingSources |= s.Bit
		}
	}
	if o.Busy {
		t.lastBusyAt = clock
	}
	stateChanged := false
	if o.State != nil {
		if !t.hasAppliedState() {
			t.firstAppliedAt = now
		}
		stateChanged = t.setState(clock, t.identify(*o.State, o.Access))
		t.memory.Access = o.Access
		t.updateListingTime()
	}
	t.evaluate(now)
	if stateChanged {
		t.changedAt = clock
		// A change has just arrived, so the watch works, and AsOf can advance to the present. But AsOf must never pass a partner's change
		// that this host lacks.
		t.memory.AsOf = max(t.memory.AsOf, t.completeUntil(clock))
	}
	if clock-t.prunedAt > historyRetention {
		t.prunedAt = clock
		maps.DeleteFunc(t.formerSums, func(_ bucketSum, until time.Duration) bool { return clock-until > historyRetention })
	}
}

func (t *Tracker) setState(clock time.Duration, next State) (changed bool) {
	old := t.memory.State
	t.memory.State = next
	t.memory.PeakRoutes = max(t.memory.PeakRoutes, next.Routes)
	hasNewHome := next.Home != "" && next.Home != old.Home
	alreadyRecorded := next.Home == t.memory.GroupCluster.Home
	if hasNewHome && !alreadyRecorded {
		t.confirmCluster()
	}
	unchanged := old.Sums == next.Sums // Comparing the pointers is usually enough.
	if !unchanged && old.Sums != nil {
		unchanged = *old.Sums == *next.Sums
	}
	if unchanged {
		return false
	}
	t.digest = next.Sums.digest()
	for bucket, sum := range next.Sums {
		if old.Sums != nil && old.Sums[bucket] != sum {
			t.formerSums[bucketSum{bucket: bucket, sum: old.Sums[bucket]}] = clock
		}
	}
	return true
}

// updateListingTime records when all sources had last been listed, which is the time of the oldest listing among them.
// A source that no host can read is skipped. Otherwise one dead cluster would hold that time back on every host.
func (t *Tracker) updateListingTime() {
	failingEverywhere := t.failingSources
	for _, p := range t.partners {
		if t.isAlive(p) {
			failingEverywhere &= p.FailingSources
		}
	}
	var oldest *Source
	for i := range t.observed.Sources {
		s := &t.observed.Sources[i]
		if s.Bit&failingEverywhere != 0 {
			continue
		}
		if oldest == nil || s.ListedAt.Before(oldest.ListedAt) {
			oldest = s
		}
	}
	if oldest == nil || t.observed.LossGuardActive { // A listing does not count while the loss guard keeps its result from being served.
		return
	}
	if oldest.ListedAt.After(t.listedAtLocalTime) {
		t.listedAtLocalTime = oldest.ListedAt
		t.listedAt = t.Clock(oldest.ListedAt)
		t.memory.AsOf = max(t.memory.AsOf, t.listedAt)
	}
}

// ReceiveReport processes a partner's Report. partnerClock is the partner's result of Clock when it sent the Report.
func (t *Tracker) ReceiveReport(now time.Time, host string, partnerClock time.Duration, r Report) {
	if ahead := partnerClock - t.Clock(now); ahead > 0 {
		t.epoch = t.epoch.Add(-ahead)
		// Suppose that this daemon has just started, and made a listing when its own clock showed 5 s. The first report then says that the
		// group's clock shows 10 h. Move the time of the listing, and AsOf, forward with the clock, or they would look 10 h old.
		isFirstReport := len(t.partners) == 0
		if isFirstReport && t.listedAt > 0 {
			t.listedAt += ahead
			t.memory.AsOf += ahead
		}
	}
	p := t.findOrAddPartner(host)
	p.previousSums = p.State.Sums
	p.Report = r
	t.firstReportWaitIsOver = true
	if r.GroupCluster.Number > t.memory.GroupCluster.Number {
		t.memory.GroupCluster = r.GroupCluster
	}
	t.evaluate(now)
}

func (t *Tracker) evaluate(now time.Time) {
	t.followNewUID()
	t.updateFaults(now)
	for _, p := range t.partners {
		t.compareWith(p, t.Clock(now))
	}
	for _, p := range t.partners {
		// If this host has all of the partner's changes, it is at least as up to date as the partner, so AsOf can advance to the partner's
		// AsOf.
		hasAllChangesOfPartner := t.canCompare(p) && len(p.missedByBucket) == 0
		if hasAllChangesOfPartner {
			t.memory.AsOf = max(t.memory.AsOf, t.completeUntil(p.AsOf))
		}
	}
}

func (t *Tracker) Report() Report {
	return Report{
		State: t.memory.State, AsOf: t.memory.AsOf, ListedAt: t.listedAt, GroupCluster: t.memory.GroupCluster, FailingSources: t.failingSources,
		HasAppliedState: t.hasAppliedState(), LossGuardActive: t.observed.LossGuardActive,
		Unfit: t.unfitReason.Fault != "", HasMissedChanges: t.hasMissedChanges(),
	}
}

// Summary returns the condensed state that the VIP process sends with its heartbeats.
func (t *Tracker) Summary(now time.Time) Summary {
	m := &t.memory
	s := Summary{
		Scope: m.State.Scope, Digest: t.digest, AsOf: m.AsOf, Routes: m.State.Routes, FailingSources: t.failingSources,
	}
	s.Cluster = crc32.ChecksumIEEE([]byte(m.State.Cluster))
	s.Shares = crc32.ChecksumIEEE([]byte(m.State.Shares))
	s.SharesRevision = m.State.SharesRevision
	if t.unfitReason.Fault != "" {
		s.Flags |= Unfit
	}
	if !t.firstReportWaitIsOver {
		s.Flags |= Unchecked
	}
	if !m.HasServedGroupRoutes {
		s.Flags |= Newcomer
	}
	if t.Clock(now)-t.changedAt < usualLag {
		s.Flags |= Changing
	}
	if t.hasMissedChanges() {
		s.Flags |= Waiting
	}
	return s
}

// Finding returns the fault to report to the operator, or the zero value. The host is reported as unfit only after it has been so for
// usualLag (2 s), because hosts apply a command such as `headgate clusters shift` at slightly different times.
func (t *Tracker) Finding(now time.Time) Finding {
	clock := t.Clock(now)
	if t.unfitReason.Fault != "" && clock-t.unfitSince >= usualLag {
		return t.unfitReason
	}
	for _, p := range t.partners {
		if t.longestWaitFor(p, clock) >= staleAfter {
			return Finding{Fault: MissedChanges, Partner: p.name}
		}
	}
	return Finding{}
}

// StartListing reports whether the host should list its sources again now. If so, the pause until the next listing begins.
func (t *Tracker) StartListing(now time.Time) bool {
	anySourceIsReadable := false
	for _, s := range t.observed.Sources {
		anySourceIsReadable = anySourceIsReadable || !s.Failing
	}
	// List only if it can help: a source is readable, the first sync is done, and the loss guard would not hold the result back.
	if !anySourceIsReadable || !t.hasAppliedState() || t.observed.LossGuardActive {
		return false
	}
	if now.Before(t.nextListing) || !t.needsListing(t.Clock(now)) {
		return false
	}
	// Reset the backoff after a quiet period.
	if now.Sub(t.nextListing) > t.listingPause {
		t.listingPause = 0
	}
	if !t.observed.SourceIsLocal { // Listing a local source costs nothing, so it needs no pause.
		t.listingPause = retry.Backoff{Initial: firstListingPause, Max: maxListingPause}.Next(t.listingPause)
	}
	t.nextListing = now.Add(t.listingPause)
	return true
}
