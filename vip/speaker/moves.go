package speaker

// This file decides on voluntary moves of a virtual IP (VIP), which are not forced by a dead host or by a command. A VIP moves
// voluntarily when another host of the group (a member) is healthier, has a newer configuration, or has a higher priority.
//
// served.Compare rates a member against this host, and the functions here add the delays. In rising order, its verdicts are:
//   - Worse, Unrelated (not comparable) and Equal;
//   - Preferred: the member is the better choice for an unowned VIP, but that does not justify a move;
//   - Steadier: both serve the same configuration, but only the member can read updates to it;
//   - LessImpaired: both serve the same configuration, but this host has a partial fault such as a full disk;
//   - Better.

import (
	"time"

	"headgate/vip/election"
	"headgate/vip/grade"
	"headgate/vip/served"
)

// giveWayToSteadier is the delay before a handover to a Steadier member. It is long, because this host has not missed an update yet.
const giveWayToSteadier = 2 * time.Minute

// ownHost describes this host for served.Compare. An independent VIP needs no proxy, so only the health level is set for it.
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
		// A third host cannot reach the cluster's nodes, and this member does not probe them (it is "blind"), so it may have the same fault.
		// It could also pass the VIP on to the third host, which would pass it back here.
		return served.Preferred
	}
	return v
}

// onlyOthersLostNodes reports whether a live member cannot reach most nodes of the cluster, while this host can.
func (m *machine) onlyOthersLostNodes() bool {
	for _, p := range m.members {
		if p.alive && p.grade.Has(grade.Network) {
			return !m.grade.Has(grade.Network)
		}
	}
	return false
}

// mismatchesGroup reports whether this host's configuration does not match its group, for example because it reads another cluster.
func (m *machine) unfit() bool {
	own := served.Host{State: m.serves}
	for _, p := range m.members {
		if p.alive && p.state != nil && own.UnfitBeside(&served.Host{State: p.state.Serves}) {
			return true
		}
	}
	return m.serves.Is(served.Unfit)
}

// awaitsGroupCheck reports whether a host has just started, and has yet to compare its configuration with the partner's.
func unchecked(host, partner served.Summary) bool {
	return host.Is(served.Unchecked) && partner.Known()
}

// updateHandoverTimers starts or resets the two timers that isHandoverDue reads. best is the highest verdict among the members.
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

// isHandoverDue reports whether a member has been better for long enough. The delay gives other hosts time to notice a fault that
// affects them too. It is skipped for an impeded VIP, which this host cannot fully serve because of its own settings.
func (m *machine) waitedOut(u *vipState, now time.Time) bool {
	if u.unsteady.IsZero() {
		return false
	}
	premature := u.takenAlone && m.booting() // this host took the VIP at start-up only because it had not yet heard from any member
	return now.Sub(u.unsteady) >= giveWayToSteadier ||
		!u.outranked.IsZero() && (u.impeded || premature || now.Sub(u.outranked) >= patience(m.level(u)))
}

// preferredOwner names the host that should own a VIP that this host owns now.
func (m *machine) preferredOwner(u *vipState, policy election.Policy, candidates []election.Candidate, now time.Time) election.Host {
	u.pinnedAt = min(u.pinnedAt, m.level(u))
	// Health is not compared if this host is draining, or if the administrator has moved the VIP here and this host's health has not
	// become worse since.
	if pinned := u.sticky && m.level(u) == u.pinnedAt; pinned || m.draining {
		m.noteVerdict(u, served.Equal, now)
		return election.Owner(policy, candidates, m.Host)
	}
	best := served.Equal
	// healthier may get the VIP after a delay. rivals are this host and the members that may preempt it by priority.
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

// bothWithoutDaemon reports whether both hosts run only the VIP process, without the headgate daemon. Such hosts never reach the best
// health level, so they are treated as healthy in elections.
func (m *machine) bothWithoutDaemon(p *member) bool {
	return m.grade.HasOnly(grade.NoDaemon) && p.grade.HasOnly(grade.NoDaemon)
}

// ecmpView compares this host with the members that could announce a VIP in the mode ByAll, where many hosts announce it at once.
type sharedView struct {
	hosts      int // the hosts that could announce the VIP, including this host
	ahead      int // the members that are healthier, or equally healthy with a name that sorts first
	asGood     int // the members that announce the VIP and serve at least as well as this host
	announcing int // the members that announce the VIP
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

// yieldsToHealthier reports whether this host leaves a VIP in the mode ByAll to hosts that serve better.
func (m *machine) givesWay(u *vipState, now time.Time) bool {
	if u.state == Active {
		return m.waitedOut(u, now)
	}
	v := m.sharedView(u)
	if u.Independent {
		return v.best > served.Equal
	}
	// A host that is recovering, starting or still faulty may have an older configuration than the others, even if their health level is
	// as bad. It joins only if fewer than half of the hosts announce the VIP and serve at least as well.
	doubtful := m.holdsBack(now) || m.booting() || u.bgp.gaveWay && m.level(u) > 0
	return v.risky || v.announcing > 0 && m.unfit() || v.best > served.Equal || doubtful && v.asGood >= v.half()
}
