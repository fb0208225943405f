package served

import (
	"hash/crc32"
	"maps"
	"time"

	"headgate/internal/retry"
)

const (
	// listAfter is how long a difference may last before the host lists its source again.
	listAfter = 3 * time.Second
	// behindAfter is how long the host may miss a change before it counts as stale. The VIP process then waits another 5 s, so a new
	// listing has 8 s to finish, and the handover still takes less than 15 s.
	behindAfter = 6 * time.Second
	// The pause between two listings doubles from firstListingPause to maxListingPause, because a listing is expensive for the API server.
	firstListingPause = 30 * time.Second
	maxListingPause   = 8 * time.Minute
	// historyLasts is how long a host remembers the sums that it had, in order to recognize a partner that is merely late.
	historyLasts = time.Minute
)

// Buckets is the number of sums in a digest. In a busy cluster two hosts rarely have the same digest, but most of their sums agree.
const Buckets = 256

// Sums is the digest of a state. Each object adds its checksum to the bucket that its name selects.
type Sums [Buckets]uint32

func (s *Sums) fold() (digest uint32) {
	const prime = 16777619
	for _, sum := range s {
		digest = digest*prime + sum
	}
	return digest
}

// HomeBit is the Source.Bit of the home cluster, or of the folders of manifests.
const HomeBit = 1

// Source is one of the clusters that a host reads.
type Source struct {
	// Bit is a single bit, which stands for the same source on all hosts.
	Bit     uint32
	Failing bool
	// Listed is when the last complete listing began whose result the proxy serves.
	Listed time.Time
}

// State is what a proxy serves.
type State struct {
	Scope uint32 `json:"scope"`
	// Cluster is the identity of the home cluster, or "" if that is unknown.
	Cluster string `json:"cluster,omitempty"`
	// Sums is never modified.
	Sums   *Sums  `json:"sums,omitempty"`
	Routes uint32 `json:"routes"`
	// Shares is equal for hosts that divide the traffic alike. Shift is the number of the last `headgate clusters` command in force.
	Shares string `json:"shares,omitempty"`
	Shift  uint64 `json:"shift,omitempty"`
	// Home is the name of the home cluster, if `headgate clusters home` has chosen it.
	Home string `json:"home,omitempty"`
}

// Observation is what a daemon knows about itself.
type Observation struct {
	// State is nil until the daemon has read its source and applied the result.
	State   *State
	Sources []Source
	// Local is set if the source is on this host, so that a new listing costs nothing.
	Local bool
	// Holding is set while a loss guard keeps objects that its source no longer lists.
	Holding bool
	// Busy is set during a slow sync run. Changes wait for it, and a new listing would not help.
	Busy bool
	// ChangingHome is set while the daemon reads the cluster that is about to become its home.
	ChangingHome bool
}

// Memory is what a host stores, because its proxy keeps serving the same state after a restart of the daemon or a reboot.
type Memory struct {
	State State         `json:"state"`
	AsOf  time.Duration `json:"asOf"`
	Group GroupCluster  `json:"group"`
	// Established is set once the host has had the routes of its group. Lacking is set while it waits for them.
	Established bool `json:"established,omitempty"`
	Lacking     bool `json:"lacking,omitempty"`
	// MostRoutes is the highest number of routes that the host has served.
	MostRoutes uint32 `json:"mostRoutes"`
}

// Report is what a daemon sends to the other daemons. Two Reports can be compared with ==.
type Report struct {
	State  State         `json:"state"`
	AsOf   time.Duration `json:"asOf"`
	Listed time.Duration `json:"listed"`
	Group  GroupCluster  `json:"group"`
	Unread uint32        `json:"unread,omitempty"`
	// Live is false while State comes from the host's Memory.
	Live    bool `json:"live,omitempty"`
	Holding bool `json:"holding,omitempty"`
	Unfit   bool `json:"unfit,omitempty"`
	Waiting bool `json:"waiting,omitempty"`
}

// Tracker finds out how recent a host's state is, and whether the host fits its group. It is not safe for concurrent use.
//
// All of its times are on the group's clock. That clock advances with each host's monotonic clock, and jumps forward when a partner
// reports a later time. So it depends neither on wall clocks nor on resourceVersions.
type Tracker struct {
	memory   Memory
	observed Observation
	digest   uint32
	cluster  uint32 // the hash of memory.State.Cluster
	unread   uint32
	history  map[bucketSum]time.Duration // the sums that this host has had, and until when
	partners []*partner
	members  []string // the other hosts that are alive
	expected int      // the number of other hosts in the configuration

	epoch     time.Time // when the group's clock showed zero
	liveSince time.Time
	listing   time.Time // the start of the last listing; listed is the same on the group's clock
	listed    time.Duration
	changedAt time.Duration
	busyAt    time.Duration
	prunedAt  time.Duration

	nextListing  time.Time
	listingPause time.Duration

	checked    bool
	unfit      Finding
	unfitSince time.Duration
}

type bucketSum struct {
	bucket int
	sum    uint32
}

// NewTracker continues from what the previous daemon has stored. A new host has the zero Memory.
func NewTracker(now time.Time, m Memory) *Tracker {
	t := &Tracker{memory: m, epoch: now.Add(-m.AsOf - usualLag), history: map[bucketSum]time.Duration{}}
	if m.State.Sums != nil {
		t.digest = m.State.Sums.fold()
	}
	t.cluster = crc32.ChecksumIEEE([]byte(m.State.Cluster))
	t.judgeFitness(now)
	return t
}

// Clock returns the time on the group's clock. Send it with each Report.
func (t *Tracker) Clock(now time.Time) time.Duration { return now.Sub(t.epoch) }

// Memory returns what has to be stored.
func (t *Tracker) Memory() Memory { return t.memory }

func (t *Tracker) live() bool { return !t.liveSince.IsZero() }

// SetMembers names the other hosts that are alive. expected also counts those that are down.
func (t *Tracker) SetMembers(alive []string, expected int) {
	t.members = alive
	t.expected = expected
}

// SkipCheck clears the flag Unchecked although no partner has responded, for example because all of them run an older release.
func (t *Tracker) SkipCheck() { t.checked = true }

// Observe must be called after each sync run, and once a second.
func (t *Tracker) Observe(now time.Time, o Observation) {
	clock := t.Clock(now)
	t.observed = o
	t.unread = 0
	for _, s := range o.Sources {
		if s.Failing {
			t.unread |= s.Bit
		}
	}
	if o.Busy {
		t.busyAt = clock
	}
	changed := false
	if o.State != nil {
		if !t.live() {
			t.liveSince = now
		}
		changed = t.setState(clock, *o.State)
		t.noteListing()
	}
	t.judge(now)
	if changed {
		t.changedAt = clock
		t.memory.AsOf = max(t.memory.AsOf, t.completeUntil(clock))
	}
	if clock-t.prunedAt > historyLasts {
		t.prunedAt = clock
		maps.DeleteFunc(t.history, func(_ bucketSum, until time.Duration) bool { return clock-until > historyLasts })
	}
}

func (t *Tracker) setState(clock time.Duration, next State) (changed bool) {
	old := t.memory.State
	t.memory.State = next
	t.memory.MostRoutes = max(t.memory.MostRoutes, next.Routes)
	if next.Cluster != old.Cluster {
		t.cluster = crc32.ChecksumIEEE([]byte(next.Cluster))
	}
	if next.Home != "" && next.Home != old.Home && next.Home != t.memory.Group.Home {
		t.confirmCluster()
	}
	if old.Sums == next.Sums || old.Sums != nil && *old.Sums == *next.Sums {
		return false
	}
	t.digest = next.Sums.fold()
	for bucket, sum := range next.Sums {
		if old.Sums != nil && old.Sums[bucket] != sum {
			t.history[bucketSum{bucket, old.Sums[bucket]}] = clock
		}
	}
	return true
}

// noteListing finds the time before which all sources were listed. A source that no host can read is left out, so that it does not
// hide the state of the others. A listing does not count while the loss guard keeps its result from being served.
func (t *Tracker) noteListing() {
	shared := t.unread
	for _, p := range t.partners {
		if t.isAlive(p) {
			shared &= p.Unread
		}
	}
	var oldest *Source
	for i := range t.observed.Sources {
		if s := &t.observed.Sources[i]; s.Bit&shared == 0 && (oldest == nil || s.Listed.Before(oldest.Listed)) {
			oldest = s
		}
	}
	if oldest != nil && oldest.Listed.After(t.listing) && !t.observed.Holding {
		t.listing = oldest.Listed
		t.listed = t.Clock(oldest.Listed)
		t.memory.AsOf = max(t.memory.AsOf, t.listed)
	}
}

// Hear takes the Report of a partner, and the time on that partner's Clock.
func (t *Tracker) Hear(now time.Time, host string, clock time.Duration, r Report) {
	if ahead := clock - t.Clock(now); ahead > 0 {
		t.epoch = t.epoch.Add(-ahead)
		if len(t.partners) == 0 && t.listed > 0 { // the listing was timed before this daemon knew the group's clock
			t.listed += ahead
			t.memory.AsOf += ahead
		}
	}
	p := t.partner(host)
	p.previous = p.State.Sums
	p.Report = r
	t.checked = true
	if r.Group.Number > t.memory.Group.Number {
		t.memory.Group = r.Group
	}
	t.judge(now)
}

func (t *Tracker) judge(now time.Time) {
	t.judgeFitness(now)
	for _, p := range t.partners {
		t.compareWith(p, t.Clock(now))
	}
	for _, p := range t.partners {
		if t.canCompare(p) && len(p.missed) == 0 { // this host has all that the partner has, so its state is at least as recent
			t.memory.AsOf = max(t.memory.AsOf, t.completeUntil(p.AsOf))
		}
	}
}

// Report returns what the partners need to know.
func (t *Tracker) Report() Report {
	return Report{
		State: t.memory.State, AsOf: t.memory.AsOf, Listed: t.listed, Group: t.memory.Group, Unread: t.unread,
		Live: t.live(), Holding: t.observed.Holding, Unfit: t.unfit.Fault != "", Waiting: t.waiting(),
	}
}

// Summary returns what the VIP process needs to know.
func (t *Tracker) Summary(now time.Time) Summary {
	m := &t.memory
	s := Summary{Scope: m.State.Scope, Cluster: t.cluster, Digest: t.digest, AsOf: m.AsOf, Routes: m.State.Routes, Unread: t.unread}
	s.Shares = crc32.ChecksumIEEE([]byte(m.State.Shares))
	s.Shift = m.State.Shift
	if t.unfit.Fault != "" {
		s.Flags |= Unfit
	}
	if !t.checked {
		s.Flags |= Unchecked
	}
	if !m.Established {
		s.Flags |= Newcomer
	}
	if t.Clock(now)-t.changedAt < usualLag {
		s.Flags |= Changing
	}
	if t.waiting() {
		s.Flags |= Waiting
	}
	return s
}

// Finding returns what the operator has to be told, or the zero value. A fault has to last a moment, because hosts apply a command
// such as `headgate clusters shift` at slightly different times.
func (t *Tracker) Finding(now time.Time) Finding {
	clock := t.Clock(now)
	if t.unfit.Fault != "" && clock-t.unfitSince >= usualLag {
		return t.unfit
	}
	for _, p := range t.partners {
		if t.missedFor(p, clock) >= behindAfter {
			return Finding{Fault: MissedChanges, Partner: p.name}
		}
	}
	return Finding{}
}

// StartListing reports whether the host should list its sources again now. If so, the pause until the next listing begins.
func (t *Tracker) StartListing(now time.Time) bool {
	readable := false
	for _, s := range t.observed.Sources {
		readable = readable || !s.Failing
	}
	if !readable || !t.live() || t.observed.Holding || now.Before(t.nextListing) || !t.inDoubt(t.Clock(now)) {
		return false
	}
	if now.Sub(t.nextListing) > t.listingPause {
		t.listingPause = 0
	}
	if !t.observed.Local {
		t.listingPause = retry.Backoff{Initial: firstListingPause, Max: maxListingPause}.Next(t.listingPause)
	}
	t.nextListing = now.Add(t.listingPause)
	return true
}
