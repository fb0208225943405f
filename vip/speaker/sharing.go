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
	Owner bool // else it gave the VIP away, and answers what was open
	Ended bool // its speaker has ended or is silent, and perhaps the host is gone
}

// Next gives the host after self in the circle of all that may hold connections of a VIP; "" when there is no other. All hosts
// have the same order, so a packet that goes from each one to the next passes them all, wherever it begins and wherever the
// VIP was before: had each host the owner before it for a target, a VIP that comes back would leave one out. Those whose
// speaker has ended come last: should they be gone, nothing behind them is missed.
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

// silentHolds is how long a silent host counts as one that holds connections: on a busy machine it may speak again.
const silentHolds = 10 * time.Second

// sharing gives the other hosts that may hold connections of the VIP; nil while there is a host of an older version, which sends on
// to the owner before it, whatever others do. Where only the speaker ended the host lives on.
func (m *machine) sharing(u *unit, now time.Time) []Holder {
	holders := []Holder{}
	for _, p := range m.members {
		if p.older && (p.alive || now.Sub(p.since) < m.KeepFlows) {
			return nil
		}
		e := p.state.find(u.id)
		_, keeps := p.keeping[u.id]
		keeps = keeps || p.gave(e, u.top())
		owns := e != nil && p.state.Sharing && (e.Claim == claimActive || e.Claim == claimAdopting)
		patience := silentHolds
		if p.proven {
			patience = m.KeepFlows
		}
		if p.alive && (keeps || owns) || !p.alive && keeps && now.Sub(p.since) < patience {
			holders = append(holders, Holder{Host: p.host, Owner: !keeps, Ended: !p.alive})
		}
	}
	slices.SortFunc(holders, func(a, b Holder) int { return cmp.Compare(a.Host, b.Host) })
	return holders
}

// gave reports that the host's speaker ended while it handed the VIP of e over, and that somebody took it: its last word may be lost.
func (p *member) gave(e *entry, top uint32) bool {
	return p.proven && e != nil && p.state.Sharing && e.Claim == claimActive && e.Offered != 0 && top > e.Term
}

// keeps reports that the host goes on answering connections of the VIP of e, which it gave away.
func (p *member) keeps(e *entry) bool {
	return p.state.Sharing && e.Claim != claimActive && e.Offered == p.id
}

// tellSharing says who may hold connections of a VIP, when that changed.
func (m *machine) tellSharing(u *unit, now time.Time) {
	if m.Share == nil || m.KeepFlows == 0 || !m.settled { // who just started has not heard of everybody
		return
	}
	holders := m.sharing(u, now)
	if u.shared && (holders == nil) == (u.sharing == nil) && slices.Equal(holders, u.sharing) {
		return
	}
	u.sharing, u.shared = holders, true
	m.Share(u.Name, holders)
}

// answersOn reports that connections of a VIP that this host gave away go on here.
func (m *machine) answersOn(u *unit, now time.Time) bool {
	return u.state != Active && now.Before(u.keepsTill)
}
