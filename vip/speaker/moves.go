package speaker

// This file decides on voluntary moves: those that neither a dead host nor a command forces. vip/served compares two hosts, and the
// functions here add the waiting times.

import (
	"time"

	"headgate/vip/election"
	"headgate/vip/grade"
	"headgate/vip/served"
)

// giveWayToSteadier is how long only this host must be unable to read its source before it hands over, although it has missed nothing.
const giveWayToSteadier = 2 * time.Minute

func (m *machine) ownHost(u *vipState) served.Host {
	if u.Independent {
		return served.Host{Level: m.level(u)}
	}
	return served.Host{Grade: m.grade, Level: m.level(u), State: m.serves}
}

func (m *machine) memberHost(p *member, e *entry) served.Host {
	if e.independent {
		return served.Host{Level: m.levelOf(p, e)}
	}
	return served.Host{Grade: p.grade, Level: m.levelOf(p, e), State: p.state.Serves}
}

// verdict says how a member would serve a VIP, compared with this host.
func (m *machine) verdict(u *vipState, p *member, e *entry) served.Verdict {
	own, other := m.ownHost(u), m.memberHost(p, e)
	v := served.Compare(&own, &other)
	if v > served.Preferred && other.Blind() && !own.Blind() && !m.unfit() && m.onlyOthersLostNodes() {
		// The member may have lost the nodes too. It could also pass the VIP on to the host that has, which would pass it back here.
		return served.Preferred
	}
	return v
}

func (m *machine) onlyOthersLostNodes() bool {
	for _, p := range m.members {
		if p.alive && p.grade.Has(grade.Network) {
			return !m.grade.Has(grade.Network)
		}
	}
	return false
}

// unfit reports that this host does not fit its group, for example because it reads another cluster.
func (m *machine) unfit() bool {
	own := served.Host{State: m.serves}
	for _, p := range m.members {
		if p.alive && p.state != nil && own.UnfitBeside(&served.Host{State: p.state.Serves}) {
			return true
		}
	}
	return m.serves.Is(served.Unfit)
}

// unchecked reports that a host has yet to find out whether it fits a partner.
func unchecked(host, partner served.Summary) bool {
	return host.Is(served.Unchecked) && partner.Known()
}

// noteVerdict records since when another host has had an advantage. best is the highest verdict among the other hosts.
func (m *machine) noteVerdict(u *vipState, best served.Verdict, now time.Time) {
	if m.IgnoreGrade && !u.impeded {
		best = served.Equal
	}
	if best < served.LessImpaired {
		u.outranked = time.Time{}
	} else if u.outranked.IsZero() {
		u.outranked = now
	}
	if best < served.Steadier {
		u.unsteady = time.Time{}
	} else if u.unsteady.IsZero() {
		u.unsteady = now
	}
}

// waitedOut reports whether another host has had its advantage for long enough. An impeded VIP does not wait, because a setting of
// this host causes that, and not an event that other hosts may be about to notice.
func (m *machine) waitedOut(u *vipState, now time.Time) bool {
	if u.unsteady.IsZero() {
		return false
	}
	premature := u.takenAlone && m.booting() // it would not have taken the VIP if it had heard the others in time
	return now.Sub(u.unsteady) >= giveWayToSteadier ||
		!u.outranked.IsZero() && (u.impeded || premature || now.Sub(u.outranked) >= patience(m.level(u)))
}

// preferredOwner names the host that should own a VIP that this host owns now.
func (m *machine) preferredOwner(u *vipState, policy election.Policy, candidates []election.Candidate, now time.Time) election.Host {
	u.pinnedAt = min(u.pinnedAt, m.level(u))
	if pinned := u.sticky && m.level(u) == u.pinnedAt; pinned || m.draining {
		m.noteVerdict(u, served.Equal, now)
		return election.Owner(policy, candidates, m.Host)
	}
	best := served.Equal
	var better, rivals []election.Candidate
	for _, c := range candidates {
		if p := m.members[c.Host]; p != nil {
			if !c.Ready || c.Draining || !u.Independent && unchecked(p.state.Serves, m.serves) {
				continue
			}
			e := p.state.find(u.id)
			v := m.verdict(u, p, e)
			best = max(best, v)
			if v >= served.Steadier {
				better = append(better, c)
			}
			if v < served.Equal || !m.mayPreempt(u, p, m.levelOf(p, e)) {
				continue
			}
		}
		c.Level = 0 // among the rivals, only the priority counts
		rivals = append(rivals, c)
	}
	m.noteVerdict(u, best, now)
	switch {
	case m.waitedOut(u, now):
		return election.Rank(u.Name, better)[0].Host
	case !u.unsteady.IsZero() || len(rivals) == 1:
		return m.Host
	}
	return election.Owner(policy, rivals, m.Host)
}

// mayPreempt reports whether a member that serves no worse may get the VIP by its priority. Nothing moves between faulty hosts.
func (m *machine) mayPreempt(u *vipState, p *member, level int) bool {
	return !u.impeded && !p.state.HoldsBack && (level == 0 || !u.Independent && m.bothWithoutDaemon(p))
}

// bothWithoutDaemon recognizes hosts that run only the VIP process. They never get a better grade, so they elect as current hosts do.
func (m *machine) bothWithoutDaemon(p *member) bool {
	return m.grade.HasOnly(grade.NoDaemon) && p.grade.HasOnly(grade.NoDaemon)
}

// sharedView compares this host with the other hosts that could announce a VIP of the mode ByAll.
type sharedView struct {
	hosts      int // including this one
	ahead      int // are healthier, or equally healthy with a lower name
	asGood     int // announce the VIP, and serve at least as well
	announcing int // other hosts that announce the VIP
	// best is the highest verdict about a host that announces the VIP.
	best served.Verdict
	// risky is set if this host might serve worse than one that announces the VIP.
	risky bool
}

func (m *machine) sharedView(u *vipState) sharedView {
	view := sharedView{hosts: 1}
	for _, p := range m.members {
		e := p.state.find(u.id)
		if !p.alive || !p.can(e) || p.state.Draining {
			continue
		}
		view.hosts++
		v := m.verdict(u, p, e)
		if v > served.Equal || v == served.Equal && p.host < m.Host {
			view.ahead++
		}
		if e.Claim != claimActive {
			continue
		}
		view.announcing++
		if v >= served.Equal && !m.bothWithoutDaemon(p) {
			view.asGood++
		}
		if v == served.Unrelated || v > served.Equal && v != served.LessImpaired || unchecked(m.serves, p.state.Serves) {
			view.risky = true
		}
		if u.Independent || !unchecked(p.state.Serves, m.serves) {
			view.best = max(view.best, v)
		}
	}
	// An impaired host withdraws only if it is in the worse half of the group, and the better half announces. All hosts compute the
	// same order, so they cannot withdraw too many at the same moment.
	if view.best == served.LessImpaired && (view.ahead < view.half() || view.asGood < view.half()) {
		view.best = served.Equal
	}
	return view
}

// half is the number of hosts that make up at least half of the group.
func (v sharedView) half() int { return (v.hosts + 1) / 2 }

// givesWay reports whether this host leaves a VIP of the mode ByAll to hosts that serve better.
func (m *machine) givesWay(u *vipState, now time.Time) bool {
	if u.state == Active {
		return m.waitedOut(u, now)
	}
	v := m.sharedView(u)
	if u.Independent {
		return v.best > served.Equal
	}
	// Such a host may have an older state than the others, even if their grade is as bad. It joins only if too few of them are left.
	doubtful := m.holdsBack(now) || m.booting() || u.bgp.gaveWay && m.level(u) > 0
	return v.risky || v.announcing > 0 && m.unfit() || v.best > served.Equal || doubtful && v.asGood >= v.half()
}
