package vipd

import (
	"slices"
	"time"

	"headgate/vip/firewall"
	"headgate/vip/nat"
)

const (
	// minSuspiciousDrops is the number of consecutive drops that suggests a firewall. A single connection attempt causes fewer.
	manyDrops = 8
	// firewallCheckInterval is how often the host's firewall rules are read while the drops continue.
	chainsCheck = 5 * time.Second
)

// counters is an immutable reading of the kernel's counters for forwarded ports. It is used to detect a host firewall that drops
// forwarded connections.
type counters struct {
	totals nat.Totals
	drops  []nat.Drops
	// firewalled holds the drops that are explained by a forward chain without a rule for the services. Other drops may be bans of
	// individual clients. Drops never cause a failover, because any client could provoke them.
	firewalled []nat.Drops

	closed     firewall.Chains // the forward chains that block the services
	closedRead time.Time
}

// readCounters updates s.counters. The caller must hold s.mu.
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
		if next.closedRead.IsZero() { // Reuse the cached chains, but only while the drops continue.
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

// readDrops reads the counters immediately, and returns the drops.
func (s *services) dropsNow() []nat.Drops {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.count()
	return s.counters.Load().drops
}
