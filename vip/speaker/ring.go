package speaker

import (
	"cmp"
	"slices"
	"time"

	"headgate/vip/election"
)

// Holder is another host that may hold connections of a VIP.
type Holder struct {
	Host  election.Host
	Owner bool // otherwise it handed the VIP over, and drains its connections
	Ended bool // its speaker has ended or is silent, and perhaps the host is gone
}

// Next returns the host after self in the forwarding ring of all hosts that may hold connections of a VIP; "" if there is no other. All hosts
// use the same order, so a packet passes them all, wherever it starts. Forwarding to the previous owner instead would skip a host when a VIP
// moves back. Hosts whose speaker has ended come last, so that no host is missed if they are gone.
func Next(self election.Host, others []Holder) election.Host {
	if len(others) == 0 {
		return ""
	}
	all := append([]Holder{{Host: self}}, others...)
	slices.SortFunc(all, func(a, b Holder) int {
		if a.Ended != b.Ended {
			if b.Ended {
				return -1
			}
			return 1
		}
		return cmp.Compare(a.Host, b.Host)
	})
	at := slices.IndexFunc(all, func(h Holder) bool { return h.Host == self })
	return all[(at+1)%len(all)].Host
}

// silentHolds is how long a silent host stays in the ring. On a busy machine it may be heard again.
const silentHolds = 10 * time.Second

// sharing returns the other hosts that may hold connections of the VIP, including those whose speaker has ended. It returns nil while there is
// a host of an older release, which always forwards to the previous owner.
func (m *machine) sharing(u *vipState, now time.Time) []Holder {
	holders := []Holder{}
	for _, p := range m.members {
		if p.older && (p.alive || now.Sub(p.since) < m.KeepFlows) {
			return nil
		}
		e := p.state.find(u.id)
		_, keeps := p.keeping[u.id]
		keeps = keeps || p.gave(e, u.highestTerm())
		owns := e != nil && p.state.Sharing && (e.Claim == claimActive || e.Claim == claimAdopting)
		gracePeriod := silentHolds
		if p.proven {
			gracePeriod = m.KeepFlows
		}
		if p.alive && (keeps || owns) || !p.alive && keeps && now.Sub(p.since) < gracePeriod {
			holders = append(holders, Holder{Host: p.host, Owner: !keeps, Ended: !p.alive})
		}
	}
	slices.SortFunc(holders, func(a, b Holder) int { return cmp.Compare(a.Host, b.Host) })
	return holders
}

// gave reports that the host's speaker ended during a handover that succeeded. Its last message may have been lost.
func (p *member) gave(e *entry, top uint32) bool {
	return p.proven && e != nil && p.state.Sharing && e.Claim == claimActive && e.Offered != 0 && top > e.Term
}

// keeps reports that the host is draining connections of the VIP of e.
func (p *member) keeps(e *entry) bool {
	return p.state.Sharing && e.Claim != claimActive && e.Offered == p.id
}

// updateRing calls Config.Share if the holders of a VIP have changed.
func (m *machine) updateRing(u *vipState, now time.Time) {
	if m.Share == nil || m.KeepFlows == 0 || u.Mode.BGP() || !m.settled { // a host that just started has not heard all members
		return
	}
	holders := m.sharing(u, now)
	if u.shared && (holders == nil) == (u.sharing == nil) && slices.Equal(holders, u.sharing) {
		return
	}
	u.sharing = holders
	u.shared = true
	m.Share(u.Name, holders)
}

// drainsConnections reports that this host is draining connections of a VIP that it handed over.
func (m *machine) drainsConnections(u *vipState, now time.Time) bool {
	return u.state != Active && now.Before(u.drainUntil)
}
