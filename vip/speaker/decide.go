package speaker

import (
	"slices"
	"time"

	"headgate/vip/election"
)

// This file decides when this host takes a virtual IP (VIP) and when it gives the VIP up. It uses these terms:
//
//   - A member is another host of the group. It is silent if its heartbeats have timed out.
//   - A VIP is Active on its owner, and Backup on the other hosts.
//   - The term is a counter that rises with each change of owner, so the owner with the higher term is the newer owner.
//   - The rank is a host's position in the election for the VIP.
//   - An offer starts a planned handover. The owner names a successor, and keeps the VIP until the successor has taken it.
//   - A probe is an ARP or NDP query that shows whether another machine still responds for the VIP.

// decide updates this host's state for a VIP. reconcile then applies the result to the kernel.
func (m *machine) decide(u *vipState, now time.Time) {
	switch {
	case u.state == Init: // nothing is decided until the start-up wait ends
	case u.Mode == ByAll:
		m.decideShared(u, now)
	case u.state == Active:
		m.decideActive(u, now)
	default:
		m.decideBackup(u, now)
	}
}

// decideActive gives the VIP up when it must, and offers it when another host should have it.
func (m *machine) decideActive(u *vipState, now time.Time) {
	rival, claimed := m.strongest(u)
	if rival != nil {
		if why := m.yields(u, rival, claimed, now); why != "" {
			c := change{to: Backup, reason: why, member: rival.host}
			if why == ProxyNotReady {
				c.detail = m.health.Reason
			}
			m.giveUp(u, now, c)
			return
		}
	} else {
		u.conflictSince = time.Time{}
	}
	if why := m.obstacle(u, now); why != "" && !u.released {
		m.giveUp(u, now, change{to: Backup, reason: LinkDown, detail: why})
		return
	}
	if !u.checkAt.IsZero() && !now.Before(u.checkAt) && u.check.token == 0 {
		u.checkAt = time.Time{}
		u.check = m.startProbe(u)
	}
	if !m.healthFor(u).Ready {
		u.outranked = time.Time{}
		u.unsteady = time.Time{}
		m.evacuate(u, now)
		return
	}
	u.unready = time.Time{}
	u.evacuation = evacuation{}
	m.updateOffer(u, now)
}

// reasonToYield resolves a conflict between two owners. It returns why this host gives up the VIP, or "" if it keeps the VIP.
//
// The owner with the lower term gives up at once; with equal terms, the rank decides. If the rival should give up but does not, it is
// not receiving this host's heartbeats. After conflictTimeout, the rank decides regardless of the term. If the rival still stays, it
// may not know of this host at all, so this host gives up after unheardTimeout.
func (m *machine) yields(u *vipState, rival *member, claimed *entry, now time.Time) Reason {
	rivalRanksFirst := better(u, rival, claimed, m.Host, u.priority())
	switch {
	case claimed.Term > u.term && u.offer.to == rival.host && !u.unready.IsZero():
		return ProxyNotReady
	case claimed.Term > u.term && u.offer.to == rival.host:
		return HandedOver
	case claimed.Term > u.term:
		return HigherTerm
	case claimed.Term == u.term && rivalRanksFirst:
		return LowerRank
	}
	if m.healthFor(u).Ready && !rival.readyFor(claimed) {
		u.contest(now, contestedEvery)
		return "" // the rival cannot serve, so it will give up once it sees this host respond for the VIP
	}
	if u.conflictSince.IsZero() || u.conflictHost != rival.host {
		u.conflictSince = now
		u.conflictHost = rival.host
		u.scheduleAnnounces(now, 0) // a neighbour's cache may point to the rival
	}
	switch stays := now.Sub(u.conflictSince); {
	case rivalRanksFirst && stays > conflictTimeout:
		return LowerRank
	case stays > unheardTimeout:
		return DeafRival
	}
	u.contest(now, contestedEvery)
	return ""
}

// evacuation tracks the handover of a VIP while this host's proxy cannot serve.
type evacuation struct {
	from  time.Time // when a successor became available; zero if there is none
	alone bool      // at first, no other host could serve the VIP either
}

// evacuate hands over a VIP because this host's proxy cannot serve. It first offers the VIP for a short time, so that the address is
// never without an owner.
//
// If no other host can serve either, the VIP stays, for two reasons. Without an owner, clients would time out instead of being
// refused. And a proxy that only seems to hang, for example on a busy machine, would stop getting traffic.
func (m *machine) evacuate(u *vipState, now time.Time) {
	if u.unready.IsZero() {
		u.unready = now
		u.offer = offer{}
		u.evacuation = evacuation{}
	}
	to := election.Owner(election.Policy{VIP: u.Name}, m.candidates(u, now), "")
	if to == "" {
		m.keepUnserved(u, now)
		return
	}
	if u.evacuation.from.IsZero() {
		u.evacuation.from = now
	}
	passed := now.Sub(u.evacuation.from)
	if u.evacuation.alone && m.health.Why == Silent {
		passed -= commonStallGrace // all proxies were stalled and another has recovered, so give this host's proxy time to recover too
	}
	switch {
	case passed < 0:
	case u.offer.to != to: // always make an offer before giving up
		u.offer = offer{to: to, at: now}
	case now.Sub(u.offer.at) >= evacuationTimeout && !m.missesBeats(to, now):
		m.giveUp(u, now, change{to: Backup, reason: ProxyNotReady, detail: m.health.Reason})
	}
}

// keepUnserved keeps a VIP that no host is known to be able to serve. It gives the VIP up only if the administrator has released it,
// if this host must not serve, or if the proxy is dead and a silent member might be able to serve.
func (m *machine) keepUnserved(u *vipState, now time.Time) {
	u.offer = offer{}
	u.evacuation = evacuation{alone: true}
	switch {
	case u.released:
		m.giveUp(u, now, change{to: Backup, reason: Released, detail: "no other host can serve it"})
	case m.health.Why == Forbidden, m.health.Why == Dead && m.unheard() && now.Sub(u.unready) >= evacuationTimeout:
		m.giveUp(u, now, change{to: Backup, reason: ProxyNotReady, detail: m.health.Reason})
	}
}

// hasSilentMember reports whether a member sends no heartbeats, but is not known to have crashed.
func (m *machine) unheard() bool {
	for _, p := range m.members {
		if !p.alive && !p.proven {
			return true
		}
	}
	return false
}

// isHeartbeatOverdue reports whether a host has just missed heartbeats, and may soon be declared silent.
func (m *machine) missesBeats(host election.Host, now time.Time) bool {
	p := m.members[host]
	return p != nil && !p.quiet.IsZero() && now.Sub(p.quiet) < earlyLasts
}

// updateOffer offers the VIP to the host that the election or the administrator has chosen.
func (m *machine) updateOffer(u *vipState, now time.Time) {
	candidates := m.candidates(u, now)
	policy := election.Policy{VIP: u.Name, NoPreempt: u.NoPreempt || u.sticky}
	to := m.preferredOwner(u, policy, candidates, now)
	if !m.stopping.IsZero() || u.released { // the VIP must leave this host, even if the only successor is draining
		others := slices.DeleteFunc(slices.Clone(candidates), func(c election.Candidate) bool { return c.Host == m.Host })
		to = election.Owner(policy, others, "")
	}
	if u.wanted != "" {
		switch {
		case ready(candidates, u.wanted):
			to = u.wanted
		// not sooner, because a host that had released the VIP needs a moment to become a candidate again
		case now.Sub(u.wantedAt) > requestLasts:
			u.wanted = ""
		}
	}
	switch {
	case to == m.Host || to == "":
		u.offer = offer{}
		if u.released {
			m.giveUp(u, now, change{to: Backup, reason: Released, detail: "no other host can serve it"})
		}
	case u.offer.to != to:
		u.offer = offer{to: to, at: now, manual: to == u.wanted}
		m.Log.Debug("offering a VIP", "vip", u.Name, "to", to)
	case now.Sub(u.offer.at) >= m.Timing.OfferTimeout:
		m.Log.Warn("the successor does not take the VIP over: it stays, and the next one is asked", "vip", u.Name, "successor", to)
		if u.skipped == nil {
			u.skipped = map[election.Host]time.Time{}
		}
		u.skipped[to] = now.Add(skipPause)
		u.wanted = ""
		u.offer = offer{}
		m.updateOffer(u, now)
	}
}

func ready(candidates []election.Candidate, host election.Host) bool {
	return slices.ContainsFunc(candidates, func(c election.Candidate) bool { return c.Host == host && c.Ready })
}

// giveUp ends this host's ownership of a VIP.
func (m *machine) giveUp(u *vipState, now time.Time, c change) {
	// If no member has taken the VIP, record that it is free, so that it can be taken again without a probe. A host that was stalled or
	// whose link was down cannot know that it is free.
	if c.member == "" && c.reason != Stalled && c.reason != LinkDown {
		u.freed = freed{u.term, now, m.Host}
	}
	u.reset()
	m.change(u, now, c)
}

// decideBackup takes the VIP when it is offered, or when it is free and this host is the best one for it.
func (m *machine) decideBackup(u *vipState, now time.Time) {
	owner, claimed := m.strongest(u)
	able := m.healthFor(u).Ready && m.obstacle(u, now) == "" && m.stopping.IsZero()
	if owner != nil {
		u.freeSince = time.Time{}
		u.probe = probing{}
		u.nextProbe = time.Time{}
		u.occupant = nil
		if able && claimed.Offered == hostID(m.Host) && !declines(u, owner, claimed) {
			c := change{to: Active, reason: HandedOver, member: owner.host}
			if !owner.readyFor(claimed) {
				c.reason = OwnerUnready
			}
			m.take(u, now, c)
			if claimed.Manual {
				m.pin(u)
			}
		} else if able && m.ownerIgnoresUs(u, owner, now) {
			m.take(u, now, change{to: Active, reason: OwnerUnready, member: owner.host, detail: "it offers it to nobody"})
		} else if able && !u.Mode.BGP() && !now.Before(m.graceUntil) {
			m.probeEarly(u, owner, now)
		}
		return
	}
	if u.freeSince.IsZero() {
		u.freeSince = now
	}
	if !able || now.Before(m.graceUntil) {
		u.probe = probing{}
		return
	}
	wait, isCandidate := m.claimDelay(u, now)
	if !isCandidate || now.Before(u.freeSince.Add(wait)) {
		return
	}
	free := m.vacancy(u, now)
	switch {
	case !free.probe, u.Mode.BGP(): // a BGP VIP cannot be probed, and two owners do no harm to it
		if !m.adopting(u, now) {
			m.take(u, now, free.change)
		}
	case m.probedEarly(u, now):
		m.take(u, now, free.change)
	case m.claimedByOther(u, now):
		u.probe = probing{}
	case u.probe.token == 0 && !now.Before(u.nextProbe):
		u.probe = m.startProbe(u)
	}
}

// isOfferOverdue reports whether the owner cannot serve the VIP, but has not offered it in time. The owner is then probably not
// receiving this host's heartbeats, so this host takes the VIP without an offer.
func (m *machine) ownerIgnoresUs(u *vipState, owner *member, now time.Time) bool {
	wait, isCandidate := m.claimDelay(u, now)
	if owner.readyFor(owner.state.find(u.id)) || !isCandidate {
		u.ownerUnready = time.Time{}
		return false
	}
	if u.ownerUnready.IsZero() {
		u.ownerUnready = now
	}
	return now.Sub(u.ownerUnready) >= ownerOfferTimeout+wait && !now.Before(m.graceUntil)
}

// claimDelay returns how long this host waits before it takes a free VIP, and whether it is a candidate. The best candidate does not
// wait, and each further one waits claimStep longer.
func (m *machine) claimDelay(u *vipState, now time.Time) (time.Duration, bool) {
	ranked := election.Rank(u.Name, m.candidates(u, now))
	at := slices.IndexFunc(ranked, func(c election.Candidate) bool { return c.Host == m.Host })
	return time.Duration(at) * claimStep, at >= 0
}

// vacancy describes why a VIP has no owner, and how to take it safely.
type vacancy struct {
	change
	probe   bool
	contest time.Duration // how long the old owner's kernel may still respond, so that announcements must be repeated
}

func (m *machine) vacancy(u *vipState, now time.Time) vacancy {
	top := u.highestTerm()
	if f := u.freed; f.term == top && f.host != "" && now.Sub(f.at) < releaseValidFor {
		return vacancy{change: change{to: Active, reason: OwnerReleased, member: f.host}}
	}
	owner, claimed := m.owning(u, func(p *member) bool { return !p.alive })
	switch {
	case owner == nil:
		return vacancy{change: change{to: Active, reason: Vacant}, probe: true}
	case claimed.Term < top: // a later owner may still have it
		return vacancy{change: change{to: Active, reason: Vacant}, probe: true, contest: m.Timing.Lasting}
	}
	// Assume the long address lifetime unless the owner crashed with the short one. An owner that is cut off from the group switches to
	// the long lifetime, and cannot report that.
	lasts := m.Timing.Lasting
	if owner.proven && !owner.state.Lasting {
		lasts = m.Timing.Lifetime
	}
	f := vacancy{change: change{to: Active, reason: OwnerSilent, member: owner.host, detail: owner.reason}, probe: true, contest: lasts}
	// After the owner's process has crashed, its kernel responds until the address expires, so a probe would only delay the failover.
	// After that time, a response would come from another machine, so a probe is needed.
	if owner.proven && now.Sub(owner.since) < lasts+kernelMargin {
		f.reason = OwnerCrashed
		f.probe = false
	}
	return f
}

// claimedByOther reports whether a member is about to take the VIP and has precedence. That is the case if the member is adopting the
// VIP, if only the member is probing, or if both hosts are probing and the member has the better rank.
func (m *machine) claimedByOther(u *vipState, now time.Time) bool {
	if m.adopting(u, now) {
		return true
	}
	for _, p := range m.members {
		e := p.state.find(u.id)
		if !p.alive || e == nil || e.Claim != claimProbing || now.Sub(p.claiming[u.id]) > claimTimeout {
			continue
		}
		if u.probe.token == 0 || better(u, p, e, m.Host, u.priority()) {
			return true
		}
	}
	return false
}

// isMemberAdopting reports whether a member has just restarted with the VIP still in its kernel, and may keep it.
func (m *machine) adopting(u *vipState, now time.Time) bool {
	for _, p := range m.members {
		e := p.state.find(u.id)
		if p.alive && e != nil && e.Claim == claimAdopting && now.Sub(p.claiming[u.id]) <= claimTimeout {
			return true
		}
	}
	return false
}

// takeOwnership makes this host the owner, with a higher term than any that it has seen.
func (m *machine) take(u *vipState, now time.Time, c change) {
	free := vacancy{}
	if c.reason == OwnerCrashed || c.reason == OwnerSilent || c.reason == Vacant {
		free = m.vacancy(u, now)
	}
	u.reset()
	u.term = saturating(u.highestTerm())
	u.takenAlone = m.alone()
	u.moves++
	u.announced = now
	u.scheduleAnnounces(now, free.contest)
	if (c.reason == OwnerCrashed || c.reason == Adopted) && !u.Mode.BGP() {
		u.checkAt = now // the VIP was taken without a probe, so check now that no silent host responds for it
	}
	m.change(u, now, c)
}
