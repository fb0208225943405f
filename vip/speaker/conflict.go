package speaker

import (
	"bytes"
	"net"
	"slices"
	"time"

	"headgate/vip/election"
)

// startProbe asks who answers for the VIP; probed gets the result.
func (m *machine) startProbe(u *vipState) probing {
	m.token++
	m.probe(probe{token: m.token, vip: u.id, addresses: u.Addresses})
	return probing{token: m.token}
}

// probed handles the result of a probe, unless that was abandoned meanwhile.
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

// probeEarly probes a VIP once when its owner becomes quiet, if this host is the next in rank.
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

// probedEarly uses the early probe after the owner fell silent: its result, or the probe itself if it is still running. It reports whether the
// VIP is free.
func (m *machine) probedEarly(u *vipState, now time.Time) bool {
	e := u.early
	owner, _ := m.owning(u, func(p *member) bool { return !p.alive })
	if owner == nil || owner.host != e.owner || e.began.Before(owner.quiet) || now.Sub(e.began) >= earlyLasts {
		return false
	}
	u.early.owner = "" // it is used only once
	if e.token != 0 {
		u.probe = probing{e.token}
		u.early.token = 0
	}
	return e.free && m.stillFree(u, now)
}

// probedFree takes a free VIP for which nobody answers.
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

// foreign gives a hardware address that answered and does not belong to this host; nil for none.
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

// stillFree checks again what may have changed during a probe.
func (m *machine) stillFree(u *vipState, now time.Time) bool {
	owner, _ := m.strongest(u)
	_, turn := m.claimDelay(u, now)
	// Of two hosts that probe at once, the better one goes on. Its message may just have arrived.
	u.probe.token = m.token
	first := !m.claimedByOther(u, now)
	u.probe.token = 0
	return owner == nil && turn && first && m.healthFor(u).Ready && m.obstacle(u, now) == "" && m.stopping.IsZero()
}

// refuse leaves a VIP to whoever answers for it, and asks again later.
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

// conflict defends a VIP that another machine announces (RFC 5227 section 2.4 (b)). It never gives up, because a forged announcement must not
// move the VIP. If the sender may be a silent member, a probe follows.
func (m *machine) conflict(now time.Time, c Conflict) {
	for _, u := range m.vipStates {
		if u.state != Active || !u.has(c.IP) || m.own(c.HardwareAddr) {
			continue
		}
		p := m.memberWith(c.HardwareAddr)
		if p != nil && p.alive && (p.host == u.offer.to || m.outranks(u, p)) {
			continue // a successor's announcement may arrive before its message
		}
		u.conflicts++
		u.rival = bytes.Clone(c.HardwareAddr)
		// The kernel of a crashed speaker is expected to answer for a while.
		if p == nil || !p.proven || !now.Before(u.contested) {
			m.logConflict(u, now, p)
		}
		u.defend = later(now, u.announced.Add(defenceGap))
		if p == nil && m.healthFor(u).Ready || p != nil && p.alive {
			continue
		}
		u.contest(now, conflictAnnounceFor) // both repeat their announcements until one gives way, in case frames are lost
		if u.checkAt.IsZero() && u.check.token == 0 {
			u.checkAt = later(now, u.announced.Add(checkGap))
		}
	}
}

// outranks reports whether the member claims the VIP with a higher term.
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

// checked handles another machine that answers for our VIP. Of two members that cannot hear each other, the better rank keeps it. The other
// one probes until the answers stop.
func (m *machine) checked(u *vipState, now time.Time, r probeResult) {
	hardware := m.foreign(r)
	if u.state != Active || hardware == nil {
		return
	}
	p := m.memberWith(hardware)
	expected := p != nil && p.proven && now.Before(u.contested) // the kernel of the owner that crashed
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

// keeps reports whether this host keeps a VIP for which another machine answers; p is nil if that is not a member. A host that can serve the
// VIP wins, then the better rank. Only a host that cannot serve gives way to an unknown machine, which may be a member that it never heard.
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
