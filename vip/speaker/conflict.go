package speaker

import (
	"bytes"
	"net"
	"slices"
	"time"

	"headgate/internal/tick"
	"headgate/vip/election"
)

// This file keeps two machines from using the same virtual IP (VIP).
//
// The kernel of a silent member may still have the VIP.

func (p runningProbe) awaitsResult() bool { return p.token != 0 }

func (m *machine) startProbe(vip *vipState) runningProbe {
	m.lastProbeToken++
	m.launchProbe(probe{token: m.lastProbeToken, vip: vip.id, addresses: vip.Addresses})
	return runningProbe{token: m.lastProbeToken}
}

// startCheck probes only the first address, because all addresses of a VIP move together.
func (m *machine) startCheck(vip *vipState) runningProbe {
	m.lastProbeToken++
	first := vip.Addresses[:min(1, len(vip.Addresses))]
	m.launchProbe(probe{token: m.lastProbeToken, vip: vip.id, addresses: first, timeout: checkTimeout})
	return runningProbe{token: m.lastProbeToken}
}

func (m *machine) handleProbeResult(now time.Time, result probeResult) {
	for _, vip := range m.vipStates {
		if vip.id != result.vip {
			continue
		}
		switch {
		case vip.group != nil && vip.group.probe.token == result.token:
			m.handleNewAddressProbe(vip, now, result)
		case vip.takeover.probe.token == result.token:
			vip.takeover.forgetProbe()
			m.handleTakeoverProbe(vip, now, result)
		case vip.takeover.early.token == result.token:
			vip.takeover.endEarlyProbe(result.err == nil && m.otherResponder(result) == nil)
		case vip.rivals.probe.token == result.token:
			vip.rivals.endProbe()
			m.handleRivalProbe(vip, now, result)
		case vip.rivals.check.token == result.token:
			m.handleCheck(vip, now, m.otherResponder(result))
		}
	}
}

// probeEarly probes a VIP in advance if this host would be its next owner. When the present owner fails, its heartbeats first become
// overdue, and time out a little later. Probing while they are only overdue means that the failover need not wait for a probe.
func (m *machine) probeEarly(vip *vipState, owner *member, now time.Time) {
	if !vip.takeover.wantsEarlyProbe(now, owner) {
		return
	}
	// Hold the election without the owner, to see whether this host would win.
	successors := slices.DeleteFunc(m.candidates(vip, now), func(c election.Candidate) bool { return c.Host == owner.host })
	next := election.Rank(vip.Name, successors)
	if len(next) == 0 || next[0].Host != m.Host {
		return
	}
	vip.takeover.beginEarlyProbe(now, owner, m.startProbe(vip))
}

// useEarlyProbe reports whether the early probe lets this host take the VIP of a silent owner at once.
func (m *machine) useEarlyProbe(vip *vipState, now time.Time) bool {
	owner, _ := m.strongestOwner(vip, func(peer *member) bool { return !peer.alive })
	return owner != nil && vip.takeover.consumeEarlyProbe(now, owner) && m.mayStillTake(vip, now)
}

func (m *machine) handleTakeoverProbe(vip *vipState, now time.Time, result probeResult) {
	if vip.state != Backup {
		return
	}
	// If the VIP consists of a changing set of addresses, drop the addresses that unknown machines use, and take the others.
	if vip.group != nil {
		result.responses = m.excludeOccupied(vip, result)
	}
	occupant := m.otherResponder(result)
	switch {
	case occupant != nil:
		m.postponeTakeover(vip, now, occupant)
	case result.err != nil:
		vip.takeover.noteFailedProbe(now)
		m.Log.Warn("cannot probe for another owner of the VIP: it is not taken", "vip", vip.Name, "err", result.err)
	case m.mayStillTake(vip, now):
		m.takeOwnership(vip, now, m.assessVacancy(vip, now).stateChange)
	}
}

func (m *machine) otherResponder(result probeResult) net.HardwareAddr {
	for _, a := range result.responses {
		if !m.isOwnMAC(a.hardware) {
			return a.hardware
		}
	}
	return nil
}

func (m *machine) isOwnMAC(hardware net.HardwareAddr) bool {
	for _, l := range m.links {
		if bytes.Equal(l.HardwareAddr, hardware) {
			return true
		}
	}
	return false
}

// mayStillTake reports whether this host may take the VIP after a probe has found it free. The situation may have changed during the probe,
// so the conditions are checked again. The function also ends the probing.
func (m *machine) mayStillTake(vip *vipState, now time.Time) bool {
	liveOwner, _ := m.strongestLiveOwner(vip)
	_, isCandidate := m.takeoverDelay(vip, now)
	// Give way to a member that has restarted, and is "adopting" the VIP that was left in its kernel. If two hosts have probed at once, give
	// way to the better-ranked one.
	mustGiveWay := m.isMemberAdopting(vip, now) || m.isBetterMemberProbing(vip, now)
	vip.takeover.forgetProbe()
	return liveOwner == nil && isCandidate && !mustGiveWay && m.isFitToTake(vip, now)
}

func (m *machine) postponeTakeover(vip *vipState, now time.Time, occupant net.HardwareAddr) {
	peer := m.memberWithMAC(occupant)
	maxBackoff := maxProbeBackoff
	if peer == nil {
		maxBackoff = maxForeignProbeBackoff
	}
	if isNew := vip.takeover.backOff(now, occupant, maxBackoff); !isNew {
		return
	}
	if peer != nil {
		m.Log.Warn("the owner says nothing and still answers for the VIP: it is not taken", "vip", vip.Name, "peer", peer.host,
			"hardware", macString(occupant))
		return
	}
	m.Log.Warn("a machine that is not a member has the VIP's address: it is not taken; 'headgate vip status' says what to do",
		"vip", vip.Name, "hardware", macString(occupant))
}

func (m *machine) memberWithMAC(hardware net.HardwareAddr) *member {
	for _, peer := range m.members {
		if peer.hasMAC(hardware) {
			return peer
		}
	}
	return nil
}

func (m *machine) handleConflict(now time.Time, c Conflict) {
	for _, vip := range m.vipStates {
		if vip.state == Active && vip.hasIP(c.IP) && !m.isOwnMAC(c.HardwareAddr) {
			m.defendVIP(vip, now, c.HardwareAddr)
		}
	}
}

// defendVIP responds to a conflicting announcement by announcing the VIP itself (RFC 5227 section 2.4 (b)). It never gives the VIP up,
// because a forged announcement must not move the VIP.
func (m *machine) defendVIP(vip *vipState, now time.Time, sender net.HardwareAddr) {
	peer := m.memberWithMAC(sender)
	fromLiveMember := peer != nil && peer.alive
	if fromLiveMember {
		wasOfferedVIP := peer.host == vip.handover.successor()
		if wasOfferedVIP || m.hasNewerClaim(vip, peer) {
			return // a normal handover: the new owner's announcement may arrive before its heartbeat
		}
	}
	vip.conflicts.add(sender)
	if peer == nil {
		vip.conflicts.markLastAsForeign(now)
	}
	// Do not warn about a member whose process has just crashed. Its kernel keeps the address until the address's lifetime runs out.
	fromCrashedOwner := peer != nil && peer.crashed && vip.announcements.isContested(now)
	if !fromCrashedOwner {
		m.logConflict(vip, now, peer)
	}
	vip.announcements.defend(now)
	switch {
	case fromLiveMember && !vip.rivals.hasSecondOwner():
		// If this host has been paused unawares, the member's claim is about to arrive.
		vip.announcements.keepQuiet(now, defenseGap)
	case fromLiveMember && now.Sub(vip.rivals.secondOwnerSince) > noticeWithin:
		vip.announcements.endQuiet()
	case fromLiveMember:
	case peer != nil && peer.isSilent():
		m.noteSilentRival(vip, peer, now)
	case peer != nil || !m.proxyHealthFor(vip).Ready: // A host that can serve never gives way to an unknown machine.
		vip.announcements.markContested(now, conflictAnnounceFor)
		vip.rivals.scheduleProbe(tick.Later(now, vip.announcements.last.Add(rivalProbeDelay)))
	}
}

func (m *machine) hasNewerClaim(vip *vipState, peer *member) bool {
	e := peer.lastMessage.entryFor(vip.id)
	return e != nil && e.Claim == claimActive && e.Term > vip.term
}

func (m *machine) logConflict(vip *vipState, now time.Time, peer *member) {
	if !vip.conflicts.allowLogLine(now) {
		return
	}
	var host election.Host
	if peer != nil {
		host = peer.host
	}
	m.Log.Warn("another machine announces a VIP that this host owns: it is answered", "vip", vip.Name,
		"hardware", macString(vip.conflicts.rivalMAC), "peer", host, "conflicts", vip.conflicts.count)
}

// handleRivalProbe handles the result of the probe that checks whether another machine responds for a VIP that this host owns. That happens
// if two members get no heartbeats from each other. The loser gives the VIP up, and keeps probing until the responses stop.
func (m *machine) handleRivalProbe(vip *vipState, now time.Time, result probeResult) {
	rivalMAC := m.otherResponder(result)
	if vip.state != Active || rivalMAC == nil {
		return
	}
	peer := m.memberWithMAC(rivalMAC)
	// The kernel of the crashed previous owner still responds.
	fromCrashedOwner := peer != nil && peer.crashed && vip.announcements.isContested(now)
	// A conflict with a live member is resolved through the heartbeats instead.
	fromLiveMember := peer != nil && peer.alive
	if fromCrashedOwner || fromLiveMember {
		return
	}
	vip.conflicts.add(rivalMAC)
	m.logConflict(vip, now, peer)
	vip.announcements.markContested(now, contestedAnnounceInterval)
	if m.winsWithoutHeartbeats(vip, peer, now) {
		if peer != nil && peer.isSilent() {
			m.noteSilentRival(vip, peer, now)
		}
		return
	}
	c := stateChange{to: Backup, reason: RivalAnswers, detail: macString(rivalMAC)}
	if peer != nil {
		c.member = peer.host
	}
	m.giveUp(vip, now, c)
	vip.takeover.noteLostTo(now, rivalMAC)
}
