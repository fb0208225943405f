package vipd

import (
	"slices"
	"time"

	"headgate/vip/firewall"
	"headgate/vip/nat"
)

const (
	// manyDrops are more than one client causes with one attempt.
	manyDrops = 8
	// chainsCheck is how often the rules of the firewalls are read while they drop all connections.
	chainsCheck = 5 * time.Second
)

// counters is the last reading of the kernel's counters. It is never changed once it is made.
type counters struct {
	totals nat.Totals
	drops  []nat.Drops
	// firewalled are those of the drops that a forward chain without a rule for the services explains. The others may be bans of single
	// clients. Neither moves an address, because any client can cause them.
	firewalled []nat.Drops

	closed     firewall.Chains
	closedRead time.Time
}

// count needs the lock.
func (s *services) count() {
	if s.rules == nil {
		return
	}
	old := s.counters.Load()
	next := &counters{totals: s.rules.Totals()}
	next.drops = s.rules.Drops()
	for _, d := range next.drops {
		if d.InARow < manyDrops {
			continue
		}
		if next.closedRead.IsZero() { // the chains are remembered only while the drops go on
			next.closed = old.closed
			next.closedRead = old.closedRead
		}
		if time.Since(next.closedRead) > chainsCheck {
			chains, _ := firewall.ReadNFTables(s.p.throttle.yield) // the next check tries again
			next.closed = chains.Closed(firewall.Forward)
			next.closedRead = time.Now()
		}
		if slices.ContainsFunc(next.closed, func(c firewall.Chain) bool { return c.Sees(d.Family) }) {
			next.firewalled = append(next.firewalled, d)
		}
	}
	s.counters.Store(next)
}

// dropsNow does not wait for the next check.
func (s *services) dropsNow() []nat.Drops {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.count()
	return s.counters.Load().drops
}
