package speaker

import (
	"cmp"
	"slices"
	"time"

	"headgate/vip/election"
)

// In a planned handover, host A owns a VIP with term 4, and offers it to B, which ranks best in the election. B takes it with term 5.
// A gives it up only when it sees that term.
//
// In a failover, A's heartbeats time out, which makes it "silent". B then sends a probe, an ARP or NDP query for the VIP, and takes the
// VIP only if no machine responds. As long as A's kernel might still respond, the VIP is "contested", and B keeps repeating its
// announcements (gratuitous ARP or NDP messages).
//
// A host's "rank" is its position in the election of the VIP's owner. A "stall" is a time in which this process did not get to run.

// noCurrentOwner makes election.Owner choose as if no host owned the VIP.
const noCurrentOwner election.Host = ""

func (m *machine) decide(vip *vipState, now time.Time) {
	switch {
	case vip.state == Init:
	case vip.Mode == ByAll:
		m.decideECMP(vip, now)
	case vip.state == Active:
		m.decideActive(vip, now)
	default:
		m.decideBackup(vip, now)
	}
}

func (m *machine) decideActive(vip *vipState, now time.Time) {
	// A rival is a member that also reports owning the VIP, after a handover or a network partition.
	rival, rivalEntry := m.strongestLiveOwner(vip)
	if rival != nil {
		if why := m.reasonToYield(vip, rival, rivalEntry, now); why != "" {
			change := stateChange{to: Backup, reason: why, member: rival.host}
			if why == ProxyNotReady {
				change.detail = m.proxyHealth.Reason
			}
			m.giveUp(vip, now, change)
			return
		}
	} else {
		vip.rivals.forgetSecondOwner()
	}
	// Give the VIP up at once if it cannot work on this host, for example because its link is down. obstacle also reports that the
	// administrator has told this host to release the VIP. The VIP still works in that case, so the code below hands it over without a gap.
	if why := m.obstacle(vip, now); why != "" && !vip.releasedByAdmin {
		m.giveUp(vip, now, stateChange{to: Backup, reason: LinkDown, detail: why})
		return
	}
	vip.rivals.probeIfDue(now, func() runningProbe { return m.startProbe(vip) })
	if !m.proxyHealthFor(vip).Ready {
		vip.handoverDelays.stop()
		m.evacuate(vip, now)
		return
	}
	vip.handover.endEvacuation()
	// An offer would make the rival's victory look like a handover, which does not wait for the flows.
	isResolvingConflict := rival != nil && now.Before(vip.announcements.quietUntil)
	if !isResolvingConflict || m.isStopping() {
		m.updateOffer(vip, now)
	}
}

// evacuate hands over a VIP because this host's proxy cannot serve. It first offers the VIP for a short time, so that the address is
// never without an owner.
//
// If no other host can serve either, the VIP stays, for two reasons. Without an owner, clients would time out instead of being
// refused. And a proxy that only seems to hang, for example on a busy machine, would stop getting traffic.
func (m *machine) evacuate(vip *vipState, now time.Time) {
	vip.handover.keepEvacuating(now)
	// Hold an election as if the VIP had no owner. This host cannot win it, because it is not ready.
	successor := election.Owner(election.Policy{VIP: vip.Name}, m.candidates(vip, now), noCurrentOwner)
	if successor == "" {
		m.keepWithoutSuccessor(vip, now)
		return
	}
	vip.handover.evacuation.hasSuccessor.keepRunning(now)
	// All proxies may have stopped responding at the same time, for a common reason. The successor's proxy is then merely the first to
	// recover. Give this host's proxy a little time (commonStallGrace) to recover too, which saves the handover.
	mayRecoverToo := vip.handover.evacuation.hadNoSuccessor && m.proxyHealth.Cause == ProxyUnresponsive
	if mayRecoverToo && !vip.handover.evacuation.hasSuccessor.hasRunFor(commonStallGrace, now) {
		return
	}
	switch {
	case vip.handover.successor() != successor: // always make an offer before giving up
		vip.handover.offerTo(successor, now)
	// The successor has not accepted the offer in time, so give up anyway. But keep waiting if the successor itself may have failed.
	case now.Sub(vip.handover.offer.at) >= evacuationTimeout && !m.isHeartbeatOverdue(successor, now):
		m.giveUp(vip, now, stateChange{to: Backup, reason: ProxyNotReady, detail: m.proxyHealth.Reason})
	}
}

func (m *machine) keepWithoutSuccessor(vip *vipState, now time.Time) {
	vip.handover.noteNoSuccessor()
	deadForLong := m.proxyHealth.Cause == ProxyDead && vip.handover.evacuation.proxyUnready.hasRunFor(evacuationTimeout, now)
	leaveToSilentMember := deadForLong && m.hasSilentMember()
	switch {
	case vip.releasedByAdmin:
		m.giveUp(vip, now, stateChange{to: Backup, reason: Released, detail: "no other host can serve it"})
	case m.proxyHealth.Cause == MustNotServe || leaveToSilentMember:
		m.giveUp(vip, now, stateChange{to: Backup, reason: ProxyNotReady, detail: m.proxyHealth.Reason})
	}
}

func (m *machine) hasSilentMember() bool {
	for _, peer := range m.members {
		if peer.isSilent() {
			return true
		}
	}
	return false
}

func (m *machine) isHeartbeatOverdue(host election.Host, now time.Time) bool {
	const recently = earlyProbeValidity
	peer := m.members[host]
	return peer != nil && !peer.overdueSince.IsZero() && now.Sub(peer.overdueSince) < recently
}

func (m *machine) chooseNextOwner(vip *vipState, now time.Time) election.Host {
	candidates := m.candidates(vip, now)
	policy := election.Policy{VIP: vip.Name, NoPreempt: vip.NoPreempt || vip.pin.isSet}
	successor := m.preferredOwner(vip, policy, candidates, now)
	if m.isStopping() || vip.releasedByAdmin { // the VIP must leave this host, even if the only successor is draining
		others := slices.DeleteFunc(slices.Clone(candidates), func(c election.Candidate) bool { return c.Host == m.Host })
		successor = election.Owner(policy, others, noCurrentOwner)
	}
	return cmp.Or(vip.handover.orderedSuccessor(candidates, now), successor)
}

func (m *machine) updateOffer(vip *vipState, now time.Time) {
	successor := m.chooseNextOwner(vip, now)
	vip.handover.isPostponed = vip.handover.successor() != successor && m.isCatchingUp(successor, now)
	switch {
	case vip.handover.isPostponed:
		vip.handover.withdrawOffer()
	case successor == m.Host || successor == "":
		vip.handover.withdrawOffer()
		if vip.releasedByAdmin {
			m.giveUp(vip, now, stateChange{to: Backup, reason: Released, detail: "no other host can serve it"})
		}
	case vip.handover.successor() != successor:
		vip.handover.offerTo(successor, now)
		m.Log.Debug("offering a VIP", "vip", vip.Name, "to", successor)
	case now.Sub(vip.handover.offer.at) >= m.Timing.OfferTimeout: // the successor has ignored the offer, so skip it for a while
		m.Log.Warn("the successor does not take the VIP over: it stays, and the next one is asked", "vip", vip.Name, "successor", successor)
		vip.handover.skipSuccessor(now)
		m.updateOffer(vip, now) // choose again without the skipped host
	}
}

// isCatchingUp reports whether a member has just returned, and would break the forwarded flows of which it has no copies yet.
func (m *machine) isCatchingUp(host election.Host, now time.Time) bool {
	peer := m.members[host]
	return peer != nil && m.FlowsCopiedTo != nil && now.Sub(peer.aliveChangedAt) < flowCopyTimeout && !m.FlowsCopiedTo(host)
}

func (m *machine) giveUp(vip *vipState, now time.Time, change stateChange) {
	// lastRelease records that the VIP is known to be free, so that this host can take it again without a probe. Set it only if no member can
	// have the VIP.
	hasNextOwner := change.member != ""
	mayHaveMissedTakeover := change.reason == Stalled || change.reason == LinkDown
	if !hasNextOwner && !mayHaveMissedTakeover {
		vip.lastRelease = releaseNotice{term: vip.term, at: now, host: m.Host}
	}
	change.isCausedByFault = m.isCausedByFault(vip, change.reason)
	vip.tenure = tenure{}
	m.changeState(vip, now, change)
}

func (m *machine) isFitToTake(vip *vipState, now time.Time) bool {
	return m.proxyHealthFor(vip).Ready && m.obstacle(vip, now) == "" && !m.isStopping()
}

func (m *machine) decideBackup(vip *vipState, now time.Time) {
	owner, ownerEntry := m.strongestLiveOwner(vip)
	vip.takeover.delaysOfDeafOwner.update(m.verdictOfDeafOwner(vip, owner, ownerEntry, now), now)
	if owner != nil {
		m.decideWithLiveOwner(vip, owner, ownerEntry, now)
	} else {
		m.decideWithoutOwner(vip, now)
	}
}

func (m *machine) decideWithLiveOwner(vip *vipState, owner *member, ownerEntry *entry, now time.Time) {
	isFit := m.isFitToTake(vip, now)
	vip.takeover.noteLiveOwner()
	if !isFit {
		return
	}
	switch {
	case ownerEntry.OfferedTo == hostID(m.Host):
		change := stateChange{to: Active, reason: HandedOver, member: owner.host}
		if !owner.readyFor(ownerEntry) {
			change.reason = OwnerUnready
		}
		m.takeOwnership(vip, now, change)
		if ownerEntry.Manual {
			m.pin(vip)
		}
	case m.isOfferOverdue(vip, owner, now):
		m.takeOwnership(vip, now, stateChange{to: Active, reason: OwnerUnready, member: owner.host, detail: "it has not handed over"})
	case m.isDeafOwnerOverdue(vip, owner, ownerEntry, now):
		m.takeOwnership(vip, now, stateChange{to: Active, reason: OwnerUnready, member: owner.host, detail: "it receives nothing"})
	// Prepare for a fast failover: probeEarly starts the probe as soon as the owner's heartbeats are overdue. Skip that for a BGP VIP, which
	// cannot be probed. Also skip it right after a stall, when heartbeats only seem overdue because they are still queued.
	case !vip.Mode.BGP() && !m.wasJustStalled(now):
		m.probeEarly(vip, owner, now)
	}
}

func (m *machine) decideWithoutOwner(vip *vipState, now time.Time) {
	isFit := m.isFitToTake(vip, now)
	vip.takeover.unownedSince.keepRunning(now)
	// After this process was stalled, it takes nothing for a moment, because the owner's heartbeats may still be queued.
	if !isFit || m.wasJustStalled(now) {
		vip.takeover.forgetProbe()
		return
	}
	wait, isCandidate := m.takeoverDelay(vip, now)
	if !isCandidate || !vip.takeover.unownedSince.hasRunFor(wait, now) {
		return
	}
	vacancy := m.assessVacancy(vip, now)
	// A BGP VIP cannot be probed. It need not be either, because it does no harm if two hosts announce it.
	if !vacancy.needsProbe || vip.Mode.BGP() {
		if !m.isMemberAdopting(vip, now) { // a member that has just restarted with the VIP in its kernel goes first
			m.takeOwnership(vip, now, vacancy.stateChange)
		}
		return
	}
	foundFree := m.useEarlyProbe(vip, now)
	switch {
	case foundFree:
		m.takeOwnership(vip, now, vacancy.stateChange)
	case m.anotherHostGoesFirst(vip, now): // Forget this host's probe, and thereby ignore its result.
		vip.takeover.forgetProbe()
	default:
		vip.takeover.probeIfDue(now, func() runningProbe { return m.startProbe(vip) })
	}
}

// isOfferOverdue reports whether the owner cannot serve the VIP, but has not offered it in time. The owner is then probably not
// receiving this host's heartbeats, so this host takes the VIP without an offer.
func (m *machine) isOfferOverdue(vip *vipState, owner *member, now time.Time) bool {
	wait, isCandidate := m.takeoverDelay(vip, now)
	if owner.readyFor(owner.lastMessage.entryFor(vip.id)) || !isCandidate {
		vip.takeover.ownerUnreadySince.stop()
		return false
	}
	vip.takeover.ownerUnreadySince.keepRunning(now)
	return vip.takeover.ownerUnreadySince.hasRunFor(ownerOfferTimeout+wait, now) && !m.wasJustStalled(now)
}

func (m *machine) takeoverDelay(vip *vipState, now time.Time) (time.Duration, bool) {
	ranked := election.Rank(vip.Name, m.candidates(vip, now))
	rank := slices.IndexFunc(ranked, func(c election.Candidate) bool { return c.Host == m.Host })
	return time.Duration(rank) * takeoverStagger, rank >= 0
}

// vacancy describes why a VIP has no owner, and how to take it safely.
type vacancy struct {
	stateChange
	needsProbe bool
	contestFor time.Duration // how long the old owner's kernel may still respond, so that announcements must be repeated
}

func (m *machine) assessVacancy(vip *vipState, now time.Time) vacancy {
	highestTerm := vip.highestTerm()
	// The latest owner has recently reported giving the VIP up, so no probe is needed.
	release := vip.lastRelease
	isFromLatestOwner := release.host != "" && release.term == highestTerm
	if isFromLatestOwner && now.Sub(release.at) < releaseValidFor {
		return vacancy{stateChange: stateChange{to: Active, reason: OwnerReleased, member: release.host}}
	}
	owner, ownerEntry := m.strongestOwner(vip, func(peer *member) bool { return !peer.alive })
	switch {
	case owner == nil:
		return vacancy{stateChange: stateChange{to: Active, reason: Vacant}, needsProbe: true}
	// The VIP has changed owner since this member had it. This host does not know the later owner, whose kernel may still have the VIP.
	case ownerEntry.Term < highestTerm:
		return vacancy{stateChange: stateChange{to: Active, reason: Vacant}, needsProbe: true, contestFor: m.Timing.LongLifetime}
	}
	// An owner adds the VIP to its kernel with a lifetime, and the kernel responds until that lifetime ends. It is normally short (3 s). But
	// an owner that is cut off from the group switches to a long lifetime (60 s), and cannot tell the other hosts. So assume the short
	// lifetime only if the owner is known to have crashed, and its last heartbeat has reported that lifetime.
	lifetime := m.Timing.LongLifetime
	if owner.crashed && !owner.lastMessage.LongLifetime {
		lifetime = m.Timing.Lifetime
	}
	result := vacancy{
		stateChange: stateChange{to: Active, reason: OwnerSilent, member: owner.host, detail: owner.downReason},
		needsProbe:  true, contestFor: lifetime,
	}
	// After the owner's process has crashed, its kernel responds until the address expires, which may be up to kernelMargin late. During that
	// time, a probe would only delay the failover. After that time, a response would come from another machine, so a probe is needed.
	if owner.crashed && now.Sub(owner.aliveChangedAt) < lifetime+kernelMargin {
		result.reason = OwnerCrashed
		result.needsProbe = false
	}
	return result
}

// A member that has begun to probe before this host goes first. If both are probing, the rank decides.
func (m *machine) anotherHostGoesFirst(vip *vipState, now time.Time) bool {
	if m.isMemberAdopting(vip, now) {
		return true
	}
	if vip.takeover.isProbing() {
		return m.isBetterMemberProbing(vip, now)
	}
	for _, peer := range m.members {
		if isProbingFor(peer, vip, now) {
			return true
		}
	}
	return false
}

func (m *machine) isBetterMemberProbing(vip *vipState, now time.Time) bool {
	for _, peer := range m.members {
		if isProbingFor(peer, vip, now) && ranksBefore(vip, peer, peer.lastMessage.entryFor(vip.id), m.Host, vip.priority()) {
			return true
		}
	}
	return false
}

// A member that has been probing for longer than claimTimeout does not count, so that it cannot block the other hosts forever.
func isProbingFor(peer *member, vip *vipState, now time.Time) bool {
	e := peer.lastMessage.entryFor(vip.id)
	isProbing := peer.alive && e != nil && e.Claim == claimProbing
	return isProbing && now.Sub(peer.claimingSince[vip.id]) <= claimTimeout
}

// isMemberAdopting reports whether a member has just restarted with the VIP still in its kernel, and may keep it.
func (m *machine) isMemberAdopting(vip *vipState, now time.Time) bool {
	for _, peer := range m.members {
		e := peer.lastMessage.entryFor(vip.id)
		isAdopting := peer.alive && e != nil && e.Claim == claimAdopting
		if isAdopting && now.Sub(peer.claimingSince[vip.id]) <= claimTimeout {
			return true
		}
	}
	return false
}

// takeOwnership makes this host the owner, with a higher term than any that it has seen.
func (m *machine) takeOwnership(vip *vipState, now time.Time, change stateChange) {
	// Without an orderly handover, the old owner's kernel may still respond. Find out for how long.
	var contestFor time.Duration
	if change.reason == OwnerCrashed || change.reason == OwnerSilent || change.reason == Vacant {
		contestFor = m.assessVacancy(vip, now).contestFor
	}
	vip.tenure = tenure{announcements: announcements{last: now}, tookOverAfterFault: isTakeoverAfterFault(vip, change.reason)}
	if change.reason == OwnerSilent {
		vip.rivals.replaced = change.member
	} else {
		vip.rivals.predecessor = change.member
	}
	vip.term = nextTerm(vip.highestTerm())
	vip.takenAlone = m.isAlone()
	vip.takeovers++
	vip.announcements.outlast(now, contestFor)
	takenWithoutProbe := change.reason == OwnerCrashed || change.reason == Adopted
	if takenWithoutProbe && !vip.Mode.BGP() {
		vip.rivals.scheduleProbe(now) // check now that no silent host responds for the VIP
	}
	m.changeState(vip, now, change)
}
