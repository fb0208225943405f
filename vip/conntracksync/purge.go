package conntracksync

import (
	"time"

	"headgate/vip/conntrack"
)

// The kernel remembers a closed connection for two minutes. After a rehash, a new connection with the same ports may begin on another host.
// If one of its packets then arrived here, the old entry would translate it, and the connection would hang or be reset.

// purgeIfDue deletes or retires such entries after NotifyRehash. A second pass after settleDelay catches the connections that were still
// closing.
func (s *sender) purgeIfDue(now time.Time) {
	switch {
	case s.rehashed.Swap(false):
		s.secondPurgeAt = now.Add(settleDelay)
	case s.secondPurgeAt.IsZero() || now.Before(s.secondPurgeAt):
		return
	default:
		s.secondPurgeAt = time.Time{}
	}
	err := s.listings.UpdateFunc(conntrack.Mark, s.needsPurge, func(f conntrack.Flow) error {
		if f.State == conntrack.TimeWait && !s.hasSourcePortOfOtherHome(f) {
			// The entry must keep its NAT source port from other clients, because the pod may still have a socket in TIME_WAIT for it.
			return s.table.Retire(f.Key)
		}
		return s.table.Delete(f.Key)
	})
	if err != nil {
		s.Log.Warn("closed connections may block the ports of new ones for two minutes", "err", err)
	}
}

func (s *sender) needsPurge(f conntrack.Flow) bool {
	if !f.IsClosed() || !s.IsRouted(f.Service.Addr()) {
		return false
	}
	return f.State == conntrack.Reset || (f.State == conntrack.TimeWait && !f.IsRetired) || s.hasSourcePortOfOtherHome(f)
}

func (c *Config) hasSourcePortOfOtherHome(f conntrack.Flow) bool {
	return f.Movable() && c.IsSpread(f.Service.Addr()) && c.HomeOfPort(f.Source.Port()) != c.Host
}
