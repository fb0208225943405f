package speaker

import (
	"slices"
	"time"

	"headgate/vip/served"
)

// Only the owner starts a move by grade, but an owner that receives nothing knows no successor. It says so in its heartbeats, and a standby
// then holds the owner's election for it.

// deafOwnerPatience is added to the owner's own handover delay. A takeover without an offer leaves two owners, so it is the last resort.
const deafOwnerPatience = 10 * time.Second

// allowsTakeover reports whether this host would hand its VIPs to a healthier host, but hears none.
func (m *machine) allowsTakeover() bool {
	for _, peer := range m.members {
		if peer.alive {
			return false
		}
	}
	isPinned := func(vip *vipState) bool { return vip.state == Active && vip.pin.holdsAt(m.ownLevel(vip)) }
	return !m.IgnoreGrade && !slices.ContainsFunc(m.vipStates, isPinned)
}

// verdictOfDeafOwner returns how a deaf owner would rate this host. It returns Equal if this host must not replace the owner.
func (m *machine) verdictOfDeafOwner(vip *vipState, owner *member, ownerEntry *entry, now time.Time) served.Verdict {
	// A deaf owner that reaches the cluster probably serves its clients, and this host would give the VIP back to it.
	if owner == nil || !owner.lastMessage.AllowsTakeover || !isCutOffUnlike(owner.grade, m.grade) {
		return served.Equal
	}
	own, other := m.ownHost(vip), m.memberHost(owner, ownerEntry)
	isUnproven := own.IsNotProbingNodes() || hasUncheckedConfig(own.State, other.State)
	if isUnproven || m.IgnoreGrade || m.drainedByAdmin || !m.isFitToTake(vip, now) {
		return served.Equal
	}
	return served.Compare(&other, &own)
}

func (m *machine) isDeafOwnerOverdue(vip *vipState, owner *member, ownerEntry *entry, now time.Time) bool {
	delays := &vip.takeover.delaysOfDeafOwner
	if !delays.long.isRunning() || m.wasJustStalled(now) {
		return false
	}
	stagger, _ := m.takeoverDelay(vip, now)
	patience := deafOwnerPatience + stagger
	return delays.short.hasRunFor(handoverDelayFor(m.memberLevel(owner, ownerEntry))+patience, now) ||
		delays.long.hasRunFor(steadierHandoverDelay+patience, now)
}

// An owner that returns from a short partition also seems deaf, until the first heartbeat reaches it.
func (m *machine) isReplacedDeafOwner(vip *vipState, peer *member, now time.Time) bool {
	e := peer.lastMessage.entryFor(vip.id)
	staysDeaf := peer.alive && peer.deafSince.hasRunFor(pauseHold, now) && now.Sub(peer.aliveChangedAt) >= pauseHold
	return staysDeaf && e != nil && e.Term < vip.highestTerm() && isCutOffUnlike(peer.grade, m.grade)
}
