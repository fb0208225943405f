package forwarder

import (
	"slices"
	"time"

	"headgate/vip/firewall"
	"headgate/vip/nat"
)

const (
	// minSuspiciousDrops is the number of consecutive drops that suggests a firewall. A single connection attempt causes fewer.
	minSuspiciousDrops    = 8
	firewallCheckInterval = 5 * time.Second
)

// counters is an immutable reading of the kernel's counters for forwarded ports. It is used to detect a host firewall that drops forwarded
// connections. That happens, for example, if the firewall's forward chain has the policy "drop" and no rule that accepts the traffic of the
// Services.
type counters struct {
	totals nat.Totals
	drops  []nat.Drops // the dropped new connections, with at most one entry for each IP family
	// firewalled is the subset of drops that such a forward chain explains. Other drops may be deliberate bans of individual clients. Drops
	// never cause a failover, because any client could provoke them.
	firewalled []nat.Drops

	blockingChains firewall.Chains // the forward chains that block the services
	chainsReadAt   time.Time
}

// The caller must hold s.mu.
func (s *Services) readCounters() {
	if s.rules == nil {
		return
	}
	old := s.counters.Load()
	next := &counters{totals: s.rules.Totals()}
	next.drops = s.rules.Drops()
	for _, d := range next.drops {
		if d.InARow < minSuspiciousDrops {
			continue
		}
		// Reading the firewall is slow, so its chains are cached. The first suspicious entry copies the cache from the previous reading. If no
		// entry is suspicious, nothing is copied, and the next suspicious drops cause a fresh read.
		if next.chainsReadAt.IsZero() {
			next.blockingChains = old.blockingChains
			next.chainsReadAt = old.chainsReadAt
		}
		if time.Since(next.chainsReadAt) > firewallCheckInterval {
			// After an error, the next check tries again.
			chains, _ := firewall.ReadNFTables()
			next.blockingChains = chains.DroppingByDefault(firewall.Forward)
			next.chainsReadAt = time.Now()
		}
		if slices.ContainsFunc(next.blockingChains, func(c firewall.Chain) bool { return c.AppliesTo(d.Family) }) {
			next.firewalled = append(next.firewalled, d)
		}
	}
	s.counters.Store(next)
}

func (s *Services) ReadDrops() []nat.Drops {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.readCounters()
	return s.counters.Load().drops
}
