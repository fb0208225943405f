// Package served compares the states that the hosts of a group serve, so that an address moves only to a host that serves better.
//
// Each daemon has a Tracker, which exchanges Reports with the other daemons and condenses the result into a Summary. The VIP process
// sends that Summary with its heartbeats, and calls Compare before it moves an address. The package does no I/O and reads no clock, so
// the simulation in vip/speaker runs the same code as a host. See docs/design/0051-health-grade.md.
package served

import (
	"cmp"
	"time"

	"headgate/vip/grade"
)

// usualLag is how far apart two healthy hosts may be while their cluster keeps changing.
const usualLag = 2 * time.Second

// Summary describes the state that a host serves. The zero value means that it is unknown, as for a host of release 0.4.
type Summary struct {
	// Scope is equal for hosts whose digests can be compared: they run the same release, and read the same parts of the same clusters.
	Scope uint32 `json:"scope"`
	// Cluster is a hash of the identity of the home cluster, or 0 if that is unknown.
	Cluster uint32 `json:"cluster"`
	Digest  uint32 `json:"digest"`
	// AsOf is the time on the group's clock at which the state was last known to be the newest.
	AsOf   time.Duration `json:"asOf"`
	Routes uint32        `json:"routes"`
	// Shares is a hash of State.Shares, and Shift is State.Shift.
	Shares uint32 `json:"shares"`
	Shift  uint64 `json:"shift"`
	// Unread has the Source.Bit of each source that the host cannot read.
	Unread uint32 `json:"unread"`
	Flags  Flags  `json:"flags"`
}

// Flags are the bits of a Summary. They are sent in heartbeats, so new ones go at the end.
type Flags uint32

// The flags.
const (
	Unfit     Flags = 1 << iota // the host has another cluster or outdated shares, or lacks most routes
	Unchecked                   // its daemon has just started, and has not compared itself with a partner yet
	Newcomer                    // it has never had the routes of its group
	Changing                    // its state has changed within usualLag
	Waiting                     // a partner has a change that this host has not seen
)

// Is reports whether a flag is set.
func (s Summary) Is(flag Flags) bool { return s.Flags&flag != 0 }

// Known is false if the host does not say what it serves.
func (s Summary) Known() bool { return s.Scope != 0 }

// Host is a candidate for an address.
type Host struct {
	Grade grade.Assessment
	// Level is that of the grade, or that of grade.Down if the host cannot serve this particular address.
	Level int
	State Summary
}

// Verdict says how another host serves, compared with this one. A higher value is a stronger reason to move an address there.
type Verdict int

// The verdicts.
const (
	Worse        Verdict = iota
	Unrelated            // a move in either direction could do harm, for example between two different clusters
	Equal                // the priority decides
	Preferred            // the other host is the better choice for an address without an owner, but is no reason for a move
	Steadier             // it serves the same state, and can read a source that this host cannot
	LessImpaired         // it serves the same state, and does not share this host's full disk
	Better
)

// Compare judges another host from the point of view of own.
func Compare(own, other *Host) Verdict {
	ownUnfit, otherUnfit := own.UnfitBeside(other), other.UnfitBeside(own)
	ownDown, otherDown := own.downBeside(other), other.downBeside(own)
	switch {
	case ownUnfit && !otherUnfit && other.Blind() && !other.State.Known():
		return Preferred
	case ownUnfit != otherUnfit:
		return ifOwnFault(ownUnfit, Better)
	case own.State.Cluster != other.State.Cluster && own.State.Cluster != 0 && other.State.Cluster != 0:
		return Unrelated
	case ownDown != otherDown:
		return ifOwnFault(ownDown, Better)
	case !own.State.Known() || own.State.Scope != other.State.Scope:
		return compareGrades(own, other)
	}
	switch age := compareAge(own.State, other.State); {
	case age == 0:
		return compareFaults(own, other)
	case age < 0 && other.lacksFilesOf(own), age > 0 && own.lacksFilesOf(other):
		return Unrelated
	case age > 0:
		return Worse
	case own.Level < grade.Stale.Level():
		return Preferred // this host reads its source, and gets time to catch up
	}
	return Better
}

func ifOwnFault(own bool, v Verdict) Verdict { //nolint:revive // an observed fact, not a switch
	if own {
		return v
	}
	return Worse
}

// compareAge is negative if a is older than b.
func compareAge(a, b Summary) int {
	if a.Digest == b.Digest || a.Is(Changing) && b.Is(Changing) && (a.AsOf-b.AsOf).Abs() < usualLag {
		return 0
	}
	return cmp.Or(cmp.Compare(a.AsOf, b.AsOf), cmp.Compare(b.Flags&Waiting, a.Flags&Waiting))
}

// compareGrades is for hosts whose states cannot be compared, such as hosts of different releases.
func compareGrades(own, other *Host) Verdict {
	switch {
	case own.Level == other.Level:
		return Equal
	case max(own.Level, other.Level) >= grade.Down.Level():
		return Unrelated // one host has lost the nodes, and the other does not know whether it reaches them
	case own.Level < other.Level:
		return Worse
	case own.Level == grade.Impaired.Level():
		return LessImpaired
	}
	return Better
}

// compareFaults is for hosts that serve the same state. It looks at each fault separately, so that a shared one hides no other.
func compareFaults(own, other *Host) Verdict {
	ours, theirs := own.unread(), other.unread()
	switch {
	case own.lacksFilesOf(other):
		return Better
	case other.lacksFilesOf(own):
		return Worse
	case own.withoutDaemon() && theirs == 0:
		return Better // health checks and probes have stopped, too
	case ours&^theirs != 0 && theirs&^ours != 0:
		return Equal
	case ours != theirs:
		return ifOwnFault(ours&^theirs != 0, Steadier)
	case own.Grade.Has(grade.Disk) != other.Grade.Has(grade.Disk):
		return ifOwnFault(own.Grade.Has(grade.Disk), LessImpaired)
	}
	return Equal
}

// unread has a bit for each source whose next change would not reach the host's proxy.
func (h *Host) unread() uint32 {
	switch {
	case h.withoutDaemon():
		return ^uint32(0)
	case h.Grade.Has(grade.Starting), h.Grade.Has(grade.Behind), h.Grade.Has(grade.Source) && h.State.Unread == 0:
		return h.State.Unread | HomeBit
	}
	return h.State.Unread
}

func (h *Host) withoutDaemon() bool {
	return h.Grade.Has(grade.DaemonLost) || h.Grade.Has(grade.NoDaemon)
}

// Blind reports that the host does not probe the nodes, and so would not notice their loss.
func (h *Host) Blind() bool { return h.withoutDaemon() || h.Grade.Has(grade.Starting) }

func (h *Host) lacksFilesOf(other *Host) bool {
	return h.Grade.Has(grade.Files) && !other.Grade.Has(grade.Files)
}

// downBeside counts lost nodes only against a host that probes them too. Hosts that run only the VIP process are the exception.
func (h *Host) downBeside(other *Host) bool {
	if h.Level < grade.Down.Level() {
		return false
	}
	return !h.Grade.Has(grade.Network) || !other.Blind() || other.Level >= h.Level || h.Grade.Has(grade.NoDaemon)
}

// UnfitBeside reports whether the host has the flag Unfit, or should have it. It repeats two checks of the Tracker, which cannot make
// them while the daemon of the other host is stopped.
func (h *Host) UnfitBeside(other *Host) bool {
	ours, theirs := &h.State, &other.State
	if ours.Is(Unfit) || theirs.Is(Unfit) || !ours.Known() {
		return ours.Is(Unfit)
	}
	sameCluster := ours.Cluster == theirs.Cluster
	if sameCluster && ours.Shift < theirs.Shift && ours.Shares != theirs.Shares {
		return true
	}
	mayHaveMissedDeletion := sameCluster && ours.Cluster != 0 && theirs.Unread&HomeBit != 0
	return ours.Is(Newcomer) && lacksMost(ours.Routes, theirs.Routes) && !mayHaveMissedDeletion
}

func lacksMost(has, of uint32) bool { return 2*has < of }
