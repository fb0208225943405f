package speaker

import (
	"cmp"
	"slices"
	"time"

	"headgate/vip/election"
)

// When a virtual IP (VIP) moves, the old owner keeps its open connections until they end (it drains them), but their packets now
// arrive at the new owner. So all hosts that may hold connections of the VIP form a ring, sorted by name. Each host forwards the packets of
// unknown connections to the next host.

// Holder is another host that may hold connections of a VIP.
type Holder struct {
	Host  election.Host
	Owner bool // false if the host has given the VIP up and is draining
	// EndsAt is set if the host's VIP process has ended or sends no heartbeats, so that the host itself may be gone. Unless it returns, it
	// leaves the ring at that time.
	EndsAt time.Time
}

func (h Holder) isLive() bool { return h.EndsAt.IsZero() }

// NextInRing returns the holder that follows self in the ring, or false if there is no other host. All hosts sort the live hosts by name,
// so a packet visits each of them wherever it starts. A host that may be gone comes just before the owner, where the packets start, so that
// it keeps them from no live host.
//
// Simply forwarding to the previous owner would not be enough. After the moves from A to B to C and back to B, the hosts B and C would
// forward to each other, and A would get no packets.
func NextInRing(self Holder, others []Holder) (Holder, bool) {
	if len(others) == 0 {
		return Holder{}, false
	}
	all := append([]Holder{self}, others...)
	slices.SortFunc(all, func(a, b Holder) int { return cmp.Compare(a.Host, b.Host) })
	gone := slices.DeleteFunc(slices.Clone(all), Holder.isLive)
	live := slices.DeleteFunc(all, func(h Holder) bool { return !h.isLive() })
	owner := max(0, slices.IndexFunc(live, func(h Holder) bool { return h.Owner }))
	ring := slices.Concat(live[owner:], live[:owner], gone)
	return ring[(slices.Index(ring, self)+1)%len(ring)], true
}

// pauseHold is how long a host that has stopped responding keeps its connections, in case it is only paused, cut off or restarting. It
// covers a pause of 2.5 s and the heartbeats around it. keepalived's defaults take over, and so reset the connections, after 2.6 to 3.6 s.
const pauseHold = 2900 * time.Millisecond

// ringHolders returns the other hosts in the VIP's ring.
func (m *machine) ringHolders(vip *vipState, now time.Time) []Holder {
	holders := []Holder{}
	for _, peer := range m.members {
		if holder, inRing := m.holderOf(vip, peer, now); inRing {
			holders = append(holders, holder)
		}
	}
	slices.SortFunc(holders, func(a, b Holder) int { return cmp.Compare(a.Host, b.Host) })
	return holders
}

func (m *machine) holderOf(vip *vipState, peer *member, now time.Time) (Holder, bool) {
	peerEntry := peer.lastMessage.entryFor(vip.id)
	_, owns := peer.ownsSince[vip.id]
	_, hasAnnouncedDraining := peer.drainsConnectionsSince[vip.id]
	draining := hasAnnouncedDraining || peer.endedDuringHandover(peerEntry, vip.highestTerm())
	holder := Holder{Host: peer.host, Owner: !draining}
	switch {
	case !owns && !draining:
		return holder, false
	case owns && m.isReplacedDeafOwner(vip, peer, now): // Its clients should get a reset instead of waiting.
		return holder, false
	case peer.alive && (draining || peerEntry != nil):
		return holder, true
	case peer.crashed && draining: // Only its VIP process has ended, so its proxy keeps serving the connections for the whole draining time.
		holder.EndsAt = peer.aliveChangedAt.Add(m.DrainTime)
	default: // This includes a former owner that has restarted, and has not reported on the VIP yet.
		holder.EndsAt = peer.holdUntil
	}
	return holder, now.Before(holder.EndsAt)
}

// A peer that has restarted and still has the VIP in its kernel (claimAdopting) counts as an owner too.
func (peer *member) isOwnerWithRing(peerEntry *entry) bool {
	if peerEntry == nil || !peer.lastMessage.RingEnabled {
		return false
	}
	return peerEntry.Claim == claimActive || peerEntry.Claim == claimAdopting
}

// endedDuringHandover reports whether the host's process ended in the middle of handing the VIP over, and the handover has succeeded. The
// host is then draining, even if its message about that was lost.
func (peer *member) endedDuringHandover(peerEntry *entry, highestTerm uint32) bool {
	if !peer.crashed || peerEntry == nil || !peer.lastMessage.RingEnabled {
		return false
	}
	wasOffering := peerEntry.Claim == claimActive && peerEntry.OfferedTo != 0
	return wasOffering && highestTerm > peerEntry.Term
}

// drainsConnections reports whether the host still serves old connections of the entry's VIP. Messages have no field for that, so the host
// signals it by offering the VIP to itself.
func (peer *member) drainsConnections(peerEntry *entry) bool {
	return peer.lastMessage.RingEnabled && peerEntry.Claim != claimActive && peerEntry.OfferedTo == peer.id
}

func (m *machine) updateRing(vip *vipState, now time.Time) {
	m.trackUsability(vip, now)
	hasRing := m.DrainTime != 0 && !vip.Mode.BGP() // 0 turns draining off, and BGP VIPs forward through a tunnel instead.
	// A host that has just started waits for the first heartbeats of its peers. Until then, the list of holders would be incomplete.
	if m.OnHoldersChange == nil || !hasRing || !m.startupWaitOver {
		return
	}
	holders := m.ringHolders(vip, now)
	isRenewalDue := vip.state == Active && len(holders) > 0 && now.Sub(vip.holders.reportedAt) >= m.DrainTime/2
	if isRenewalDue || vip.holders.differFrom(holders) {
		vip.holders = reportedHolders{list: holders, reportedAt: now}
		m.OnHoldersChange(vip.Name, holders)
	}
}

// reportedHolders is the list that Config.OnHoldersChange has last received.
type reportedHolders struct {
	list       []Holder
	reportedAt time.Time
}

func (r *reportedHolders) differFrom(list []Holder) bool {
	return r.reportedAt.IsZero() || !slices.Equal(list, r.list)
}

// trackUsability notes since when the proxy has hung or a link has been down. A dead proxy does not count, because the kernel then resets
// its connections at once, and those of the stream process go on.
func (m *machine) trackUsability(vip *vipState, now time.Time) {
	health := m.proxyHealthFor(vip)
	switch {
	case slices.ContainsFunc(vip.interfaces, func(name string) bool { return !m.links[name].Up }):
		vip.unusableSince.keepRunning(now)
	case !health.Ready && health.Cause == ProxyUnresponsive:
		vip.unusableSince.keepRunning(now.Add(-m.Timing.ProxyDetection))
	default:
		vip.unusableSince.stop()
	}
}

// drainsConnections reports whether this host asks for the packets of its old connections. It stops that during a lasting fault, so that
// their clients get a reset instead of waiting.
func (m *machine) drainsConnections(vip *vipState, now time.Time) bool {
	hasLastingFault := !vip.Mode.BGP() && vip.unusableSince.hasRunFor(pauseHold, now)
	return vip.state != Active && now.Before(vip.drainUntil) && !hasLastingFault
}

// keepsConnections reports whether an owner that gives the VIP up for this reason goes on serving its open connections.
func (m *machine) keepsConnections(vip *vipState, why Reason) bool {
	switch {
	case vip.Mode.BGP():
		return true
	case why == ProxyNotReady:
		return m.proxyHealth.Cause != MustNotServe
	}
	return !slices.Contains([]Reason{KernelRefused, Released, Stopped}, why)
}
