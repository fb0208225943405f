package speaker

import (
	"bytes"
	"net"
	"slices"
	"time"

	"headgate/vip/election"
)

// This file keeps two machines from using the same virtual IP (VIP). Before this host takes a VIP, it sends a probe: an ARP or NDP query
// that shows whether another machine responds for the address. While it owns a VIP (the state Active), it defends the VIP against
// conflicting announcements.
//
// A member is another host of the group. A member becomes "quiet" when its heartbeats are overdue, and "silent" when they time out.

// startProbe probes the VIP's addresses in the background. The returned token identifies the result in handleProbeResult.
func (m *machine) startProbe(u *vipState) probing {
	m.token++
	m.probe(probe{token: m.token, vip: u.id, addresses: u.Addresses})
	return probing{token: m.token}
}

// handleProbeResult passes a result to the code that started the probe. It ignores results whose token is no longer expected.
func (m *machine) probed(now time.Time, r probeResult) {
	for _, u := range m.vipStates {
		switch {
		case u.id != r.vip:
		case u.group != nil && u.group.probe.token == r.token:
			m.probedPending(u, now, r)
		case u.probe.token == r.token:
			u.probe = probing{}
			m.probedFree(u, now, r)
		case u.early.token == r.token:
			u.early.token = 0
			u.early.free = r.err == nil && m.foreign(r) == nil
		case u.check.token == r.token:
			u.check = probing{}
			m.checked(u, now, r)
		}
	}
}

// probeEarly probes a VIP once when its owner becomes quiet, if this host is next in rank. If the owner then becomes silent, the
// failover need not wait for a probe.
func (m *machine) probeEarly(u *vipState, owner *member, now time.Time) {
	if !owner.quiet.After(u.early.began) || now.Sub(owner.quiet) >= earlyLasts {
		return
	}
	next := election.Rank(u.Name, slices.DeleteFunc(m.candidates(u, now), func(c election.Candidate) bool { return c.Host == owner.host }))
	if len(next) == 0 || next[0].Host != m.Host {
		return
	}
	u.early = early{owner: owner.host, began: now, token: m.startProbe(u).token}
}

// useEarlyProbe is called after the owner has become silent, and reports whether the early probe has found the VIP free. If the early
// probe is still running, it becomes the regular probe.
func (m *machine) probedEarly(u *vipState, now time.Time) bool {
	e := u.early
	owner, _ := m.owning(u, func(p *member) bool { return !p.alive })
	if owner == nil || owner.host != e.owner || e.began.Before(owner.quiet) || now.Sub(e.began) >= earlyLasts {
		return false
	}
	u.early.owner = "" // an early probe is used only once
	if e.token != 0 {
		u.probe = probing{e.token}
		u.early.token = 0
	}
	return e.free && m.stillFree(u, now)
}

// handleTakeoverProbe takes an unowned VIP if no other machine has responded to the probe.
func (m *machine) probedFree(u *vipState, now time.Time, r probeResult) {
	if u.state != Backup {
		return
	}
	if u.group != nil {
		r.answers = m.withhold(u, r)
	}
	occupant := m.foreign(r)
	switch {
	case occupant != nil:
		m.refuse(u, now, occupant)
	case r.err != nil:
		u.nextProbe = now.Add(probeRetry)
		m.Log.Warn("cannot probe for another owner of the VIP: it is not taken", "vip", u.Name, "err", r.err)
	case m.stillFree(u, now):
		m.take(u, now, m.vacancy(u, now).change)
	}
}

// otherResponder returns the MAC address of another machine that has responded to the probe, or nil.
func (m *machine) foreign(r probeResult) net.HardwareAddr {
	for _, a := range r.answers {
		if !m.own(a.hardware) {
			return a.hardware
		}
	}
	return nil
}

func (m *machine) own(hardware net.HardwareAddr) bool {
	for _, l := range m.links {
		if bytes.Equal(l.HardwareAddr, hardware) {
			return true
		}
	}
	return false
}

// mayStillTake repeats the checks for taking the VIP, because the situation may have changed during the probe.
func (m *machine) stillFree(u *vipState, now time.Time) bool {
	owner, _ := m.strongest(u)
	_, turn := m.claimDelay(u, now)
	// If two hosts probe at once, the better-ranked host proceeds. The temporary token makes claimedByOther treat this host as still
	// probing, so that it compares the ranks.
	u.probe.token = m.token
	first := !m.claimedByOther(u, now)
	u.probe.token = 0
	return owner == nil && turn && first && m.healthFor(u).Ready && m.obstacle(u, now) == "" && m.stopping.IsZero()
}

// postponeTakeover leaves a VIP to the machine that responds for it, and schedules another probe with backoff.
func (m *machine) refuse(u *vipState, now time.Time, occupant net.HardwareAddr) {
	p := m.memberWith(occupant)
	longest := maxProbePause
	if p == nil {
		longest = maxForeignPause
	}
	u.pause = min(max(probePause, u.pause*3/2), longest)
	u.nextProbe = now.Add(u.pause)
	if bytes.Equal(u.occupant, occupant) {
		return
	}
	u.occupant = occupant
	if p != nil {
		m.Log.Warn("the owner says nothing and still answers for the VIP: it is not taken", "vip", u.Name, "peer", p.host, "hardware", text(occupant))
		return
	}
	m.Log.Warn("a machine that is not a member has the VIP's address: it is not taken; 'headgate vip status' says what to do",
		"vip", u.Name, "hardware", text(occupant))
}

func (m *machine) memberWith(hardware net.HardwareAddr) *member {
	for _, p := range m.members {
		if p.has(hardware) {
			return p
		}
	}
	return nil
}

// handleConflict defends a VIP that another machine announces (RFC 5227 section 2.4 (b)). It never gives the VIP up, because a forged
// announcement must not move the VIP. If the sender may be a silent member, it schedules a probe for handleRivalProbe.
func (m *machine) conflict(now time.Time, c Conflict) {
	for _, u := range m.vipStates {
		if u.state != Active || !u.has(c.IP) || m.own(c.HardwareAddr) {
			continue
		}
		p := m.memberWith(c.HardwareAddr)
		if p != nil && p.alive && (p.host == u.offer.to || m.outranks(u, p)) {
			continue // a normal handover: the new owner's announcement may arrive before its heartbeat
		}
		u.conflicts++
		u.rival = bytes.Clone(c.HardwareAddr)
		// Do not warn about a member whose process has just crashed. Its kernel responds until the address expires.
		if p == nil || !p.proven || !now.Before(u.contested) {
			m.logConflict(u, now, p)
		}
		u.defend = later(now, u.announced.Add(defenceGap))
		if p == nil && m.healthFor(u).Ready || p != nil && p.alive {
			continue
		}
		u.contest(now, conflictAnnounceFor) // repeat the announcements until one host gives way, in case frames are lost
		if u.checkAt.IsZero() && u.check.token == 0 {
			u.checkAt = later(now, u.announced.Add(checkGap))
		}
	}
}

// hasNewerClaim reports whether the member owns the VIP with a higher term. The term rises with each change of owner.
func (m *machine) outranks(u *vipState, p *member) bool {
	e := p.state.find(u.id)
	return e != nil && e.Claim == claimActive && e.Term > u.term
}

func (m *machine) logConflict(u *vipState, now time.Time, p *member) {
	if now.Sub(u.conflictLogged) < conflictLogGap && !u.conflictLogged.IsZero() {
		return
	}
	u.conflictLogged = now
	var host election.Host
	if p != nil {
		host = p.host
	}
	m.Log.Warn("another machine announces a VIP that this host owns: it is answered", "vip", u.Name,
		"hardware", text(u.rival), "peer", host, "conflicts", u.conflicts)
}

// handleRivalProbe handles the probe that checks whether another machine responds for a VIP that this host owns. If two members get no
// heartbeats from each other, the better-ranked member keeps the VIP. The other gives it up, and probes until the responses stop.
func (m *machine) checked(u *vipState, now time.Time, r probeResult) {
	hardware := m.foreign(r)
	if u.state != Active || hardware == nil {
		return
	}
	p := m.memberWith(hardware)
	expected := p != nil && p.proven && now.Before(u.contested) // the kernel of the crashed previous owner still responds
	if expected || p != nil && p.alive {
		return
	}
	u.rival = hardware
	u.conflicts++
	m.logConflict(u, now, p)
	u.contest(now, contestedEvery)
	if m.keeps(u, p) {
		return
	}
	c := change{to: Backup, reason: RivalAnswers, detail: text(hardware)}
	if p != nil {
		c.member = p.host
	}
	m.giveUp(u, now, c)
	u.occupant = hardware
	u.nextProbe = now.Add(probePause)
}

// winsConflict reports whether this host keeps a VIP for which another machine responds. Against a member that is configured for the
// VIP, this host must be able to serve it and have the better rank. Against an unknown machine (peer is nil), it gives way only if it
// cannot serve, because that machine may be a member whose heartbeats have never arrived.
func (m *machine) keeps(u *vipState, p *member) bool {
	if p == nil {
		return m.healthFor(u).Ready
	}
	e := p.state.find(u.id)
	return e == nil || m.healthFor(u).Ready && !better(u, p, e, m.Host, u.priority())
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
