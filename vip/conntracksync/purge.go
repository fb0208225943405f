package conntracksync

import (
	"time"

	"headgate/vip/conntrack"
)

// The kernel remembers a closed connection for two minutes. After a rehash, a new connection with the same ports may begin on another host.
// If one of its packets then arrived here, the old entry would translate it, and the connection would hang or be reset.

// purgeIfDue deletes or retires such entries after NotifyRehash. A second pass after settleDelay catches the connections that were still
// closing. The result says whether that second pass is still to come.
func (s *sender) purgeIfDue(now time.Time) (secondPassPending bool) {
	if s.rehashed.Swap(false) {
		s.secondPurgeAt = now.Add(settleDelay)
		s.purge()
		return true
	}
	if s.secondPurgeAt.IsZero() {
		return false
	}
	if now.Before(s.secondPurgeAt) {
		return true
	}
	s.secondPurgeAt = time.Time{}
	s.purge()
	return false
}

func (s *sender) purge() {
	var keys []conntrack.Key
	err := s.table.List(conntrack.Mark, func(f conntrack.Flow) {
		if s.purgeAction(f) != nil {
			keys = append(keys, f.Key)
		}
	})
	for i := 0; i < len(keys) && err == nil; i++ {
		// A new connection from the same client port may have replaced the entry since the listing.
		if f, found := s.table.Find(keys[i]); found && f.HasHeadgateMark {
			if act := s.purgeAction(f); act != nil {
				err = act(s.table, f.Key)
			}
		}
	}
	if err != nil {
		s.Log.Warn("closed connections may block the ports of new ones for two minutes", "err", err)
	}
}

// purgeAction returns nil for an entry that stays as it is.
func (s *sender) purgeAction(f conntrack.Flow) func(*conntrack.Table, conntrack.Key) error {
	if !f.IsClosed() || !s.IsRouted(f.Service.Addr()) {
		return nil
	}
	hasSourcePortOfOtherHome := f.Movable() && s.IsSpread(f.Service.Addr()) && s.HomeOfPort(f.Source.Port()) != s.Host
	switch {
	case hasSourcePortOfOtherHome, f.State == conntrack.Reset:
		return (*conntrack.Table).Delete
	case f.State == conntrack.TimeWait && !f.IsRetired:
		// The entry must keep its NAT source port from other clients, because the pod may still have a socket in TIME_WAIT for it.
		return (*conntrack.Table).Retire
	}
	return nil
}
