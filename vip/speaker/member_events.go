package speaker

import (
	"bytes"
	"time"
)

// handleMemberEvent processes an event from the failure detector about a member, which is another host that shares the virtual IPs
// (VIPs). The event carries either the member's published state, or the news that the member has failed or left.
func (m *machine) memberEvent(now time.Time, e MemberEvent) {
	if e.Host == m.Host {
		return
	}
	p := m.members[e.Host]
	if p == nil {
		p = newMember(e.Host, now)
		m.members[e.Host] = p
	}
	switch e.Kind {
	case MemberHeard:
		m.heard(now, p, e.State)
	case MemberCrashed:
		m.reannounceAfterLoss(now, p)
		p.markDead(now, e.Reason)
		p.proven = true
	case MemberSilent:
		m.reannounceAfterLoss(now, p)
		p.markDead(now, e.Reason)
	case MemberQuiet:
		p.quiet = now
	case MemberGone:
		p.markDead(now, e.Reason)
		// Remember a member that may still have a VIP in its kernel, because the takeover depends on its last state.
		if m.holderOf(p) == nil {
			delete(m.members, e.Host)
		}
	}
}

// reannounceAfterLoss repeats the ARP or NDP announcements of this host's VIPs when a member fails during a handover. As the
// successor, the member may have taken the address without reporting it. As the old owner, it may not have removed the address. In
// both cases, its kernel responds until the address expires.
func (m *machine) reannounceAfterLoss(now time.Time, p *member) {
	for _, u := range m.vipStates {
		e := p.state.find(u.id)
		if u.state == Active && p.alive && (u.offer.to == p.host || e != nil && e.Claim == claimActive) {
			u.scheduleAnnounces(now, m.Timing.Lifetime)
		}
	}
}

// holderOf returns a VIP whose last known owner is the member, or nil.
func (m *machine) holderOf(p *member) *vipState {
	for _, u := range m.vipStates {
		if e := p.state.find(u.id); e != nil && u.Mode != ByAll && e.Claim == claimActive && e.Term >= u.heard {
			return u
		}
	}
	return nil
}

// handleMemberState marks the member as alive, and processes its encoded state. The state is empty if the member has published nothing
// yet.
func (m *machine) heard(now time.Time, p *member, text []byte) {
	if len(text) == 0 || bytes.Equal(text, p.text) {
		if len(text) == 0 && !p.alive && p.proven {
			// The member has restarted after a crash, so the state of its previous process no longer applies.
			p.state = nil
			p.text = nil
		}
		revived := !p.alive
		p.markAlive(now)
		if revived && p.state != nil {
			m.learn(now, p, p.state)
			for _, e := range p.state.Entries {
				note(p.able, e.ID, now, func() bool { return p.can(&e) })
			}
		}
		return
	}
	state, err := decode(text)
	if err != nil {
		if p.err == "" {
			m.Log.Warn("the messages of a host cannot be read: it is not a candidate", "peer", p.host, "err", err)
		}
		p.markAlive(now)
		p.state = nil
		p.text = bytes.Clone(text)
		p.err = err.Error()
		return
	}
	m.markIndependent(state)
	old, news := p.hear(now, state, bytes.Clone(text))
	if !news {
		return
	}
	m.learn(now, p, old)
	for _, r := range p.fresh() {
		m.requested(now, p, r)
	}
}

// handleClaimChanges compares a member's state with its old state, and reacts if the member has given up a VIP or is adopting one. A
// member adopts a VIP that is still in its kernel after a restart. A term is a counter that rises with each change of owner.
func (m *machine) learn(now time.Time, p *member, old *message) {
	for _, u := range m.vipStates {
		before := old.find(u.id)
		after := p.state.find(u.id)
		if after == nil {
			continue
		}
		lost := before != nil && before.Claim == claimActive && after.Claim != claimActive
		if lost && after.Claim != claimAdopting && before.Term >= u.highestTerm() {
			u.freed = freed{before.Term, now, p.host}
		}
		u.heard = max(u.heard, after.Term)
		adopting := before != nil && before.Claim == claimAdopting
		switch {
		case u.state != Active:
		case after.Claim == claimAdopting && !adopting: // the member's previous process may have announced the VIP
			u.scheduleAnnounces(now, m.Timing.Lifetime)
		case lost, adopting && after.Claim == claimNone:
			u.scheduleAnnounces(now, 0) // the other host has removed the addresses: tell the neighbours at once
		}
	}
}
