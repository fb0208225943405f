package speaker

import (
	"slices"
	"time"

	"headgate/vip/election"
	"headgate/vip/served"
)

// obstacle returns why this host cannot own the virtual IP (VIP), or "" if it can. The health of the proxy is checked elsewhere.
func (m *machine) obstacle(u *vipState, now time.Time) string {
	for _, name := range u.interfaces {
		switch l := m.links[name]; {
		case !l.Up:
			return name + " is down or does not exist"
		case u.bare && l.Mute != "":
			return l.Mute
		}
	}
	switch {
	case len(u.Addresses) == 0:
		return "none of its addresses is known to be free"
	case u.released:
		return "released by the administrator: 'headgate undrain' or 'headgate vip move' makes it a candidate again"
	case now.Before(u.blocked):
		return "the kernel refused its addresses"
	case u.Mode.BGP():
		return m.pathObstacle(u)
	}
	return ""
}

// candidates lists the hosts that take part in the election of the VIP's owner: this host, and the other live hosts (members) that are
// configured for the VIP. A member that has ignored a handover offer counts as not ready for a while.
func (m *machine) candidates(u *vipState, now time.Time) []election.Candidate {
	list := []election.Candidate{m.self(u, now)}
	hosts := append(make([]served.Host, 0, MaxHosts), m.ownHost(u))
	for _, p := range m.members {
		e := p.state.find(u.id)
		if !p.alive || e == nil {
			continue
		}
		hosts = append(hosts, m.memberHost(p, e))
		since, able := p.able[u.id]
		list = append(list, election.Candidate{
			Host: p.host, Priority: e.Priority, Draining: p.state.Draining,
			Ready:   able && !now.Before(u.skipped[p.host]),
			Settled: able && now.Sub(since) >= u.PreemptDelay,
		})
	}
	setLevels(list, hosts)
	return list
}

// setLevels sets the Level of each candidate to the number of ready hosts that are healthier or have a newer configuration, so 0 is
// the best level. hosts[i] describes candidates[i].
func setLevels(candidates []election.Candidate, hosts []served.Host) {
	if !slices.ContainsFunc(hosts, func(h served.Host) bool { return h.Level != 0 || h.State != hosts[0].State }) {
		return // usually all hosts are healthy and serve the same configuration, so all levels stay 0
	}
	for i := range hosts {
		for j := range hosts {
			if i != j && candidates[j].Ready && served.Compare(&hosts[i], &hosts[j]) > served.Equal {
				candidates[i].Level++
			}
		}
	}
}

// ownCandidate returns this host as a candidate.
func (m *machine) self(u *vipState, now time.Time) election.Candidate {
	return election.Candidate{
		Host: m.Host, Priority: u.priority(), Draining: m.draining, Settled: true,
		Ready: m.healthFor(u).Ready && (u.state == Active || m.obstacle(u, now) == ""),
	}
}

// strongestLiveOwner is like strongestOwner, for all live members.
func (m *machine) strongest(u *vipState) (*member, *entry) {
	return m.owning(u, func(p *member) bool { return p.alive })
}

// strongestOwner returns the member that reports owning the VIP, with its entry for the VIP, or nil if there is none. It considers
// only members for which include is true. If several report ownership, the highest term wins, and then the election rank. The term is
// a counter that rises with each change of owner.
func (m *machine) owning(u *vipState, which func(*member) bool) (*member, *entry) {
	var best *member
	var claimed *entry
	for _, p := range m.members {
		e := p.state.find(u.id)
		if e == nil || e.Claim != claimActive || !which(p) {
			continue
		}
		if best == nil || e.Term > claimed.Term || e.Term == claimed.Term && better(u, p, e, best.host, claimed.Priority) {
			best = p
			claimed = e
		}
	}
	return best, claimed
}

// ranksBefore reports whether peer ranks before the other host in the election.
func better(u *vipState, p *member, e *entry, other election.Host, priority uint8) bool {
	return election.Better(u.Name, election.Candidate{Host: p.host, Priority: e.Priority}, election.Candidate{Host: other, Priority: priority})
}
