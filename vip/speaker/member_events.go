package speaker

import (
	"bytes"
	"time"
)

func (m *machine) handleMemberEvent(now time.Time, event MemberEvent) {
	if event.Host == m.Host {
		return
	}
	peer := m.members[event.Host]
	if peer == nil {
		peer = newMember(event.Host, now)
		m.members[event.Host] = peer
	}
	switch event.Kind {
	case MemberHeard:
		m.handleMemberState(now, peer, event.State)
	case MemberCrashed:
		m.reannounceAfterLoss(now, peer)
		peer.holdUntil = now.Add(pauseHold)
		peer.markDead(now, event.Reason)
		peer.crashed = true
	case MemberSilent:
		m.reannounceAfterLoss(now, peer)
		peer.holdUntil = now.Add(pauseHold - m.Timing.Detection)
		peer.markDead(now, event.Reason)
	case MemberQuiet:
		peer.overdueSince = now
	case MemberGone:
		peer.markDead(now, event.Reason)
		// Remember a member that may still have a VIP in its kernel, because the takeover depends on its last state.
		if m.vipLastOwnedBy(peer) == nil {
			delete(m.members, event.Host)
		}
	}
}

// reannounceAfterLoss wins back the traffic of this host's VIPs after a member has failed in the middle of a handover.
//
// The member's kernel may still have the address, and respond to ARP or NDP requests for it. Either the member was taking the VIP from this
// host and had not reported that yet, or it was the old owner and had not removed the address yet. The address expires there after
// Timing.Lifetime, so this host repeats its own ARP or NDP announcements for that long.
func (m *machine) reannounceAfterLoss(now time.Time, peer *member) {
	for _, vip := range m.vipStates {
		e := peer.lastMessage.entryFor(vip.id)
		// A member that was already dead has been dealt with.
		if vip.state != Active || !peer.alive {
			continue
		}
		isSuccessor := vip.handover.successor() == peer.host
		stillClaimsOwnership := e != nil && e.Claim == claimActive
		if isSuccessor || stillClaimsOwnership {
			vip.announcements.outlast(now, m.Timing.Lifetime)
		}
	}
}

func (m *machine) vipLastOwnedBy(peer *member) *vipState {
	for _, vip := range m.vipStates {
		if vip.Mode == ByAll { // A VIP that all hosts announce has no owner.
			continue
		}
		e := peer.lastMessage.entryFor(vip.id)
		if e != nil && e.Claim == claimActive && e.Term >= vip.highestMemberTerm {
			return vip
		}
	}
	return nil
}

// encoded is empty if the member has published nothing yet, or if its state has not changed.
func (m *machine) handleMemberState(now time.Time, peer *member, encoded []byte) {
	if len(encoded) == 0 || bytes.Equal(encoded, peer.lastEncodedMessage) {
		m.handleHeartbeatWithoutNews(now, peer, encoded)
		return
	}
	state, err := decode(encoded)
	if err != nil {
		if peer.decodeError == "" {
			m.Log.Warn("the messages of a host cannot be read: it is not a candidate", "peer", peer.host, "err", err)
		}
		peer.markAlive(now)
		peer.lastMessage = nil
		peer.lastEncodedMessage = bytes.Clone(encoded)
		peer.decodeError = err.Error()
		return
	}
	m.markIndependent(state)
	old, isNewer := peer.storeMessage(now, state, bytes.Clone(encoded))
	if !isNewer {
		return
	}
	m.handleClaimChanges(now, peer, old)
	for _, r := range peer.takeNewRequests() {
		m.handleMoveRequest(now, peer, r)
	}
}

func (m *machine) handleHeartbeatWithoutNews(now time.Time, peer *member, encoded []byte) {
	wasDeclaredDead := !peer.alive
	// A heartbeat from a crashed member comes from its next process. If that process has published nothing yet, forget the state of the
	// previous process.
	if wasDeclaredDead && peer.crashed && len(encoded) == 0 {
		peer.lastMessage = nil
		peer.lastEncodedMessage = nil
	}
	peer.markAlive(now)
	if !wasDeclaredDead || peer.lastMessage == nil {
		return
	}
	// The member was declared dead by mistake, so its last state counts again. Comparing that state with itself finds no changes, and only
	// makes handleClaimChanges update the highest term.
	m.handleClaimChanges(now, peer, peer.lastMessage)
	// markDead has cleared canOwnSince, which tells since when the member could own each VIP. Start those times again from now.
	for _, e := range peer.lastMessage.Entries {
		trackSince(peer.canOwnSince, e.ID, now, func() bool { return peer.canOwn(&e) })
	}
}

func (m *machine) handleClaimChanges(now time.Time, peer *member, old *message) {
	for _, vip := range m.vipStates {
		before := old.entryFor(vip.id)
		after := peer.lastMessage.entryFor(vip.id)
		if after == nil {
			continue
		}
		stoppedOwning := before != nil && before.Claim == claimActive && after.Claim != claimActive
		releasedAddress := stoppedOwning && after.Claim != claimAdopting // An owner that is adopting has only restarted, and keeps the address.
		if releasedAddress && before.Term >= vip.highestTerm() {
			// The latest owner has released the VIP. Record that, so that this host can take the VIP without first probing it with ARP.
			vip.lastRelease = releaseNotice{term: before.Term, at: now, host: peer.host}
		}
		vip.highestMemberTerm = max(vip.highestMemberTerm, after.Term)
		wasAdopting := before != nil && before.Claim == claimAdopting
		abandonedAdoption := wasAdopting && after.Claim == claimNone
		// A member that returns from a partition may hear this host first, and give way before its claim has arrived here.
		hasJustReturned := old != peer.lastMessage && now.Sub(peer.aliveChangedAt) < noticeWithin
		yieldedUnheard := hasJustReturned && peer.drainsConnections(after)
		switch {
		case vip.state != Active:
		case after.Claim == claimAdopting && !wasAdopting:
			// Both hosts have the address, and the member's previous process may have announced it. So repeat this host's announcements until the
			// address has expired on the member.
			vip.announcements.outlast(now, m.Timing.Lifetime)
		case stoppedOwning || abandonedAdoption || yieldedUnheard:
			m.noteRivalGone(vip, peer, now)
		}
		if vip.state == Active && after.Claim != claimActive && after.Term >= vip.term {
			vip.rivals.noteStandby(peer.host)
		}
		// When a partition ends, the members return one after the other, and a later one may own the VIP too.
		if vip.state == Active && m.hasSilentMember() {
			vip.announcements.keepQuiet(peer.aliveChangedAt, m.returnWithin())
		}
	}
}
