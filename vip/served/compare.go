// Package served compares the routing state that the edge hosts of a group serve, so that a virtual IP address moves only to a host that
// serves better. A host reads its state from its sources: a main ("home") Kubernetes cluster or manifest folders, and optionally further
// clusters.
//
// Each host's daemon has a Tracker, which exchanges Reports with the other hosts (its partners) and condenses the result into a Summary.
// The package does no I/O and reads no clock, so the simulation in vip/speaker runs the same code as a real host. See
// docs/design/vip.md.
package served

import (
	"cmp"
	"time"

	"headgate/vip/grade"
)

// usualLag is how far a healthy host may lag behind another while their cluster keeps changing.
const usualLag = 2 * time.Second

// Summary describes the state that a host serves. The zero value means that the state is unknown.
type Summary struct {
	// Scope is equal for hosts whose digests can be compared: they run the same release, and read the same parts of their clusters.
	Scope uint32 `json:"scope"`
	// Cluster is a hash of the identity of the home cluster, or 0 if that is unknown.
	Cluster uint32 `json:"cluster"`
	// Digest is a checksum of the served objects.
	Digest uint32 `json:"digest"`
	// AsOf is the last time at which the state was known to be up to date, on the clock that the Trackers share.
	AsOf   time.Duration `json:"asOf"`
	Routes uint32        `json:"routes"`
	// Shares is a hash of the host's traffic shares, such as 90% for one cluster and 10% for another.
	Shares uint32 `json:"shares"`
	// SharesRevision is the serial number of the last change of the shares that the host has applied. `headgate clusters`
	// makes such changes.
	SharesRevision uint64 `json:"shift"`
	// FailingSources has one bit set for each source that the host cannot read. MainSourceBit is the bit of the main source.
	FailingSources uint32 `json:"unread"`
	Flags          Flags  `json:"flags"`
}

// Flags holds the boolean properties of a Summary. They are sent in heartbeats, so add new flags only at the end.
type Flags uint32

// These are the flags of a host.
const (
	Unfit     Flags = 1 << iota // it reads the wrong cluster, has outdated shares, or lacks most routes
	Unchecked                   // its daemon has just started, and has not compared itself with a partner yet
	Newcomer                    // it has never served at least half as many routes as each partner
	Changing                    // its state has changed within usualLag
	Waiting                     // a partner has a change that this host has not seen
)

func (s Summary) Is(flag Flags) bool { return s.Flags&flag != 0 }

func (s Summary) Known() bool { return s.Scope != 0 }

// Host is a candidate for owning an address, with its health grade and its state.
type Host struct {
	Grade grade.Assessment
	// Level is that rating as a number, from 0 for Current to 3 for Down. It can be worse than Grade, because it applies to one particular
	// address: a host that cannot serve that address has the Level 3, however healthy it is otherwise.
	Level int
	State Summary
}

// Verdict says how another host serves, compared with this one. A higher value is a stronger reason to move an address there.
type Verdict int

// These are the verdicts about the other host.
const (
	Worse        Verdict = iota
	Unrelated            // a move in either direction could do harm, for example between two different clusters
	Equal                // both serve equally well, so their priorities decide
	Preferred            // it should get an address that has no owner, but this does not justify a move
	Steadier             // it serves the same state, and can read a source that this host cannot
	LessImpaired         // it serves the same state, and does not have this host's disk problem
	Better
)

// Compare says how well the other host serves, compared with this host (own). In order of importance, it looks at whether a host is Unfit,
// whether it is down, how recent its state is, and its remaining faults.
func Compare(own, other *Host) Verdict {
	ownUnfit, otherUnfit := own.UnfitComparedTo(other), other.UnfitComparedTo(own)
	if otherUnfit && !ownUnfit {
		return Worse
	}
	if ownUnfit && !otherUnfit {
		// The other host may look fit only because its daemon has reported no state yet. That does not justify a move.
		otherDaemonIsStoppedOrStarting := other.IsNotProbingNodes()
		if otherDaemonIsStoppedOrStarting && !other.State.Known() {
			return Preferred
		}
		return Better
	}
	bothClustersKnown := own.State.Cluster != 0 && other.State.Cluster != 0
	if bothClustersKnown && own.State.Cluster != other.State.Cluster {
		return Unrelated
	}
	ownDown, otherDown := own.downComparedTo(other), other.downComparedTo(own)
	if ownDown && !otherDown {
		return Better
	}
	if otherDown && !ownDown {
		return Worse
	}
	digestsAreComparable := own.State.Known() && own.State.Scope == other.State.Scope && own.State.Cluster == other.State.Cluster
	if !digestsAreComparable {
		return compareGrades(own, other)
	}
	return compareStates(own, other)
}

func compareStates(own, other *Host) Verdict {
	freshness := compareFreshness(own.State, other.State)
	ownIsOlder := freshness < 0
	ownIsNewer := freshness > 0
	switch {
	case freshness == 0:
		return compareFaults(own, other)
	case ownIsOlder && other.lacksFilesOf(own), ownIsNewer && own.lacksFilesOf(other):
		return Unrelated // the host with the newer state has an incomplete installation, so each host is better in one respect
	case ownIsNewer:
		return Worse
	case own.Level < grade.Stale.Level():
		return Preferred // This host has the older state, but still reads its source. Give it time to catch up.
	}
	return Better
}

// compareFreshness returns a negative number if a's state is older than b's, a positive number if it is newer, and 0 if they count as
// equal.
func compareFreshness(a, b Summary) int {
	// While both states keep changing, a small lag is normal.
	hasNormalLag := a.Is(Changing) && b.Is(Changing) && (a.AsOf-b.AsOf).Abs() < usualLag
	if a.Digest == b.Digest || hasNormalLag {
		return 0
	}
	// If the times are equal, a host that is waiting for a change has the older state.
	switch {
	case a.AsOf != b.AsOf:
		return cmp.Compare(a.AsOf, b.AsOf)
	case a.Is(Waiting) && !b.Is(Waiting):
		return -1
	case b.Is(Waiting) && !a.Is(Waiting):
		return 1
	}
	return 0
}

// compareGrades is for hosts whose states are not comparable, as with different releases.
func compareGrades(own, other *Host) Verdict {
	switch {
	case own.Level == other.Level:
		return Equal
	case max(own.Level, other.Level) >= grade.Down.Level():
		// One host is down, but downComparedTo has excused it, or Compare would have returned already. The healthier host may have the same
		// fault without knowing it, so a move would not help.
		return Unrelated
	case own.Level < other.Level:
		return Worse
	case own.Level == grade.Impaired.Level():
		return LessImpaired
	}
	return Better
}

// compareFaults compares hosts that serve the same state. It examines each kind of fault separately, so that a fault which both hosts
// have does not hide a fault that only one has.
func compareFaults(own, other *Host) Verdict {
	ownFailing, otherFailing := own.failingSources(), other.failingSources()
	sourceFailsOnlyHere := ownFailing&^otherFailing != 0
	sourceFailsOnlyThere := otherFailing&^ownFailing != 0
	ownDiskIsBad, otherDiskIsBad := own.Grade.Has(grade.DiskUnwritable), other.Grade.Has(grade.DiskUnwritable)
	switch {
	case own.lacksFilesOf(other):
		return Better
	case other.lacksFilesOf(own):
		return Worse
	case own.withoutDaemon() && otherFailing == 0:
		// A host without a daemon does not only miss the changes of its sources, which would make the other host Steadier. It also runs no
		// health checks of backends.
		return Better
	case sourceFailsOnlyHere && sourceFailsOnlyThere:
		return Equal // each host misses a source that the other can read
	case sourceFailsOnlyHere:
		return Steadier
	case sourceFailsOnlyThere:
		return Worse
	case ownDiskIsBad && !otherDiskIsBad:
		return LessImpaired
	case otherDiskIsBad && !ownDiskIsBad:
		return Worse
	}
	return Equal
}

// failingSources returns one bit for each source whose next change would not reach the host's proxy.
func (h *Host) failingSources() uint32 {
	if h.withoutDaemon() {
		return ^uint32(0) // all sources
	}
	// These faults name no particular source, so they count against the main source.
	isBehind := h.Grade.Has(grade.Starting) || h.Grade.Has(grade.ProxyOutdated)
	unnamedSourceFails := h.Grade.Has(grade.SourceUnreadable) && h.State.FailingSources == 0
	if isBehind || unnamedSourceFails {
		return h.State.FailingSources | MainSourceBit
	}
	return h.State.FailingSources
}

func (h *Host) withoutDaemon() bool {
	return h.Grade.Has(grade.DaemonLost) || h.Grade.Has(grade.NoDaemon)
}

// IsNotProbingNodes reports whether the host is not probing the cluster's nodes, so that it would not notice if they became unreachable.
func (h *Host) IsNotProbingNodes() bool { return h.withoutDaemon() || h.Grade.Has(grade.Starting) }

func (h *Host) lacksFilesOf(other *Host) bool {
	return h.Grade.Has(grade.FilesMissing) && !other.Grade.Has(grade.FilesMissing)
}

// downComparedTo reports whether h counts as down when it is compared with other. Normally that just means that its Level is Down.
//
// The exception is a fault that the other host may have too, without knowing it. Suppose that the cluster's nodes become unreachable for
// both hosts, while the other host's daemon is stopped. Only h notices, and is Down. The other host looks healthier, but moving the address
// there would not help. So h is excused.
func (h *Host) downComparedTo(other *Host) bool {
	if h.Level < grade.Down.Level() {
		return false
	}
	otherLooksHealthier := other.Level < h.Level
	otherMayShareFault := h.Grade.Has(grade.NodesUnreachable) && other.IsNotProbingNodes() && otherLooksHealthier
	ownDaemonNeverResponded := h.Grade.Has(grade.NoDaemon) // since the VIP process started
	isExcused := otherMayShareFault && !ownDaemonNeverResponded
	return !isExcused
}

// UnfitComparedTo reports whether h has the flag Unfit, or has outdated shares or far fewer routes than the other host.
//
// The flag alone is not enough. The Tracker of h sets it for outdated shares and missing routes too, but only while the other host's daemon
// sends Reports. The Summaries arrive even while that daemon is stopped, so this function checks them for both faults.
func (h *Host) UnfitComparedTo(other *Host) bool {
	ours, theirs := &h.State, &other.State
	if ours.Is(Unfit) {
		return true
	}
	// If other is unfit itself, it says nothing about h. And if the state of h is unknown, there is nothing to compare.
	if theirs.Is(Unfit) || !ours.Known() {
		return false
	}
	sameCluster := ours.Cluster == theirs.Cluster
	hasOutdatedShares := sameCluster && ours.SharesRevision < theirs.SharesRevision && ours.Shares != theirs.Shares
	if hasOutdatedShares {
		return true
	}
	// A new host with 3 routes is unfit next to a host with 200. The exception is that the host with 200 can no longer read their common
	// cluster, because its extra routes may then have been deleted in the meantime.
	otherCannotReadCluster := sameCluster && ours.Cluster != 0 && theirs.FailingSources&MainSourceBit != 0
	return ours.Is(Newcomer) && isLessThanHalf(ours.Routes, theirs.Routes) && !otherCannotReadCluster
}

func isLessThanHalf(count, reference uint32) bool { return 2*count < reference }
