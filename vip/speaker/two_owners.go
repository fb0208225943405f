package speaker

import (
	"net"
	"time"

	"headgate/internal/tick"
	"headgate/vip/grade"
	"headgate/vip/served"
)

// After a pause or a partition, two hosts own the same VIP, and neither knows which of them has the clients. An announcement would bring
// one host the connections of the other, which it would reset. So the conflict is resolved in this order:
//
//  1. At the first sign of a rival, both owners stop announcing.
//  2. They hear each other, and so forward each other's packets in the ring.
//  3. The host that deserves the VIP raises its term above the rival's, if that is necessary.
//  4. The other host copies its tracked flows to the winner, gives the VIP up, and keeps its connections.
//  5. The winner announces the VIP.

const (
	// flowCopyTimeout limits step 4, and the same wait before a planned move. After a partition, ARP may need a second until the hosts can
	// connect to each other again.
	flowCopyTimeout = 1500 * time.Millisecond
	// conflictQuiet limits the time without announcements. It must exceed flowCopyTimeout.
	conflictQuiet = 2 * time.Second
	// noticeWithin is the time that a rival gets to hear this host. If it announces the VIP later, it does not keep quiet.
	noticeWithin = 250 * time.Millisecond
	// deafRivalTimeout is how long this host waits for a rival that should give way. That host probably gets no heartbeats from this one, so
	// this host then gives way instead.
	deafRivalTimeout = 3 * time.Second
	// earlierOwnerTimeout replaces such timeouts for the earlier owner. It lets a rival that receives nothing find that out from its own
	// polls of the API server, which takes up to 6 s.
	earlierOwnerTimeout = 7 * time.Second
)

// reasonToYield resolves a conflict with a live member. It returns why this host gives up the VIP, or "" if it keeps the VIP for now.
func (m *machine) reasonToYield(vip *vipState, rival *member, rivalEntry *entry, now time.Time) Reason {
	rivalAcceptedOffer := rivalEntry.Term > vip.term && vip.handover.successor() == rival.host
	switch {
	case rivalAcceptedOffer && vip.handover.isEvacuating():
		return ProxyNotReady
	case rivalAcceptedOffer:
		return HandedOver
	}
	if isNew := vip.rivals.noteSecondOwner(rival.host, now); isNew && rival.host != vip.rivals.predecessor {
		vip.announcements.keepQuiet(now, conflictQuiet)
	}
	why := m.reasonByTerm(vip, rival, rivalEntry)
	if why != "" && m.deservesVIP(vip, rival, rivalEntry, now) && vip.rivals.overruleOnce(rival.host) {
		vip.term = nextTerm(vip.highestTerm())
		m.Log.Info("another host has taken the VIP too: this host keeps it", "vip", vip.Name, "peer", rival.host, "term", vip.term)
		why = ""
	}
	switch {
	case why == "":
		return m.awaitRival(vip, rival, rivalEntry, now)
	case m.awaitsFlowCopies(vip, rival, rivalEntry, now):
		return ""
	}
	return why
}

// reasonByTerm applies the rule that all releases share. It returns "" if the rival must give way.
func (m *machine) reasonByTerm(vip *vipState, rival *member, rivalEntry *entry) Reason {
	switch {
	case rivalEntry.Term > vip.term:
		return HigherTerm
	case rivalEntry.Term == vip.term && ranksBefore(vip, rival, rivalEntry, m.Host, vip.priority()):
		return LowerRank
	}
	return ""
}

// deservesVIP prefers the host that serves better, and otherwise the earlier owner. An owner that was stalled itself has caused the
// conflict, and may stall again, so it has no such claim.
func (m *machine) deservesVIP(vip *vipState, rival *member, rivalEntry *entry, now time.Time) bool {
	if !m.isFitToTake(vip, now) || m.drainedByAdmin {
		return false
	}
	if !rival.canOwn(rivalEntry) || rival.lastMessage.Draining {
		return true
	}
	verdict := m.compareMember(vip, rival, rivalEntry)
	wasStalled := vip.rivals.secondOwnerSince.Before(m.stallGraceUntil.Add(noticeWithin))
	return verdict == served.Worse || (verdict <= served.Equal && vip.rivals.hasStoodBy(rival.host) && !wasStalled)
}

// awaitsFlowCopies reports whether this host has lost, but stays until the winner knows its flows. A host that serves worse must not keep
// getting new connections for that time.
func (m *machine) awaitsFlowCopies(vip *vipState, winner *member, winnerEntry *entry, now time.Time) bool {
	if m.FlowsCopiedTo == nil || now.Sub(vip.rivals.secondOwnerSince) >= flowCopyTimeout {
		return false
	}
	servesAsWell := m.proxyHealthFor(vip).Ready && m.compareMember(vip, winner, winnerEntry) <= served.Equal
	return servesAsWell && !m.FlowsCopiedTo(winner.host)
}

// awaitRival handles a rival that must give way. It returns DeafRival if this host has waited long enough for that.
func (m *machine) awaitRival(vip *vipState, rival *member, rivalEntry *entry, now time.Time) Reason {
	vip.announcements.markContested(now, contestedAnnounceInterval)
	rivalIsUseless := !rival.readyFor(rivalEntry) || (!vip.Independent && isCutOffUnlike(rival.grade, m.grade))
	if rivalIsUseless && m.proxyHealthFor(vip).Ready {
		return ""
	}
	timeout := deafRivalTimeout
	if m.deservesVIP(vip, rival, rivalEntry, now) {
		timeout = earlierOwnerTimeout
	}
	if now.Sub(vip.rivals.secondOwnerSince) > timeout {
		return DeafRival
	}
	return ""
}

// isCutOffUnlike reports whether a host has lost more of the cluster than the other host. Losing the nodes is worse than losing the API.
func isCutOffUnlike(host, other grade.Assessment) bool {
	if other.Has(grade.NodesUnreachable) {
		return false
	}
	return host.Has(grade.NodesUnreachable) || (host.Has(grade.SourceUnreadable) && !other.Has(grade.SourceUnreadable))
}

// noteRivalGone handles a member that has just given the VIP up. Neighbors may still send traffic to it, which one series of announcements
// corrects.
func (m *machine) noteRivalGone(vip *vipState, peer *member, now time.Time) {
	vip.rivals.hasWon = vip.rivals.hasWon || peer.host != vip.rivals.predecessor
	// With more than two hosts, the clients may be at another rival, which has yet to copy its flows.
	if !m.hasRival(vip, now) {
		vip.rivals.silent = silentRival{}
		vip.announcements.endQuiet()
	}
	vip.announcements.restartSeries(now)
}

// returnWithin is the time that the other silent members get to return after the first, by default two heartbeats. It is shorter than the
// detection, so a member that keeps leaving and returning cannot hold announcements back for good.
func (m *machine) returnWithin() time.Duration { return min(m.Timing.Detection*2/3, noticeWithin) }

func (m *machine) hasRival(vip *vipState, now time.Time) bool {
	liveRival, _ := m.strongestLiveOwner(vip)
	suspect := m.members[vip.rivals.silent.host]
	return liveRival != nil || (suspect != nil && suspect.isSilent() && now.Sub(vip.rivals.silent.lastSign) < conflictQuiet)
}

// noteSilentRival handles a sign that the kernel of a silent member has the VIP. Its heartbeats will probably resume in a moment. If they
// do not, a probe decides.
func (m *machine) noteSilentRival(vip *vipState, peer *member, now time.Time) {
	if isNew := vip.rivals.silent.noteSign(peer.host, now); isNew {
		vip.announcements.keepQuiet(now, conflictQuiet)
	}
	vip.announcements.markContested(now, conflictAnnounceFor) // frames may be lost, so repeat until one host gives way
	probeAt := now.Add(rivalProbeDelay)
	if m.proxyHealthFor(vip).Ready { // Otherwise this host loses in any case.
		probeAt = tick.Later(probeAt, vip.announcements.quietUntil)
	}
	vip.rivals.scheduleProbe(probeAt)
}

// announceIfDue sends the gratuitous ARP and NDP packets that are due.
func (m *machine) announceIfDue(vip *vipState, now time.Time) {
	if vip.rivals.hasWon {
		vip.rivals.hasWon = false
		if m.OnConflictWon != nil {
			m.OnConflictWon(vip.Name)
		}
	}
	if !vip.isActiveOnLink() || !vip.announcements.isDue(now) || vip.rivals.check.awaitsResult() {
		return
	}
	// A silent member may own the VIP behind a partition that has just healed, so look for it first. The first announcement of an owner
	// follows a probe or an offer, and a defense cannot wait.
	if m.hasSilentMember() && now.After(vip.stateSince) && !vip.announcements.isDefending() && !vip.rivals.consumeCheck(now) {
		vip.rivals.check = m.startCheck(vip)
		return
	}
	vip.announcements.markSent(now)
	m.announceOnLink(vip)
}

func (m *machine) handleCheck(vip *vipState, now time.Time, responder net.HardwareAddr) {
	vip.rivals.endCheck(now)
	if responder == nil {
		return
	}
	if peer := m.memberWithMAC(responder); peer != nil && peer.isSilent() {
		m.noteSilentRival(vip, peer, now)
	}
}

// winsWithoutHeartbeats reports whether this host keeps a VIP for which another machine responds. peer is nil if that machine is unknown.
// It may then be a member whose heartbeats have never arrived, so a host that cannot serve gives way.
//
// The earlier owner falls back to the rank if the rival stays, so that a conflict ends even if the two hosts disagree about who was first.
func (m *machine) winsWithoutHeartbeats(vip *vipState, peer *member, now time.Time) bool {
	canServe := m.proxyHealthFor(vip).Ready
	if peer == nil {
		return canServe
	}
	peerEntry := peer.lastMessage.entryFor(vip.id)
	// A member that was heard meanwhile has a flapping link, and its earlier signs belong to conflicts that have ended.
	hasStayed := vip.rivals.silent.hasLasted(earlierOwnerTimeout, now) && now.Sub(peer.aliveChangedAt) >= earlierOwnerTimeout
	switch {
	case peerEntry == nil: // The member is not configured for this VIP.
		return true
	case !canServe, !vip.Independent && isCutOffUnlike(m.grade, peer.grade):
		return false
	case peer.host == vip.rivals.replaced && peer.readyFor(peerEntry):
		return false
	case vip.rivals.hasStoodBy(peer.host) && !hasStayed:
		return true
	}
	return !ranksBefore(vip, peer, peerEntry, m.Host, vip.priority())
}
