package conntracksync

import (
	"net/netip"
	"slices"
	"time"

	"headgate/vip/conntrack"
)

const (
	// sweepInterval is the time between sweeps. A sweep lists the conntrack table, to catch missed events and to renew expiring copies.
	sweepInterval = 10 * time.Second
	// copyTimeoutMargin is how much longer a copy lasts than its original.
	copyTimeoutMargin = 3 * sweepInterval
	// snapshotInterval is the time between snapshots. A snapshot is a sweep that sends all flows, and makes the receivers delete all others.
	snapshotInterval = 5 * time.Minute
	// portionSize is the most flows of a sweep that can be ahead of a new one. A receiver needs about 40 ms for them.
	portionSize = 2048
)

// sweep notes the flows that may need a record, and then sends them in portions. It reads each entry again at its turn, so that no record
// contradicts an event that has gone before it.
type sweep struct {
	began        time.Time
	isSnapshot   bool
	isForNewLink bool
	// addresses has those with one owner whose flows this host forwards. The value says whether this host is that owner.
	addresses map[netip.Addr]bool
	due       []conntrack.Key
}

func (w *sweep) includes(k conntrack.Key) bool {
	_, isForwardedHere := w.addresses[k.Service.Addr()]
	return isForwardedHere
}

// advanceSweep waits for the replays of the other hosts, because this host's table may be stale until then.
func (s *sender) advanceSweep(now time.Time) {
	if s.anyLink(func(l *link) bool { return l.awaitsReplay() || l.unacknowledged < l.afterPortion }) {
		return
	}
	if s.sweep == nil && !s.beginSweepIfDue(now) {
		return
	}
	portion := s.sweep.due[:min(portionSize, len(s.sweep.due))]
	s.sweep.due = s.sweep.due[len(portion):]
	for _, key := range portion {
		s.refresh(key, now)
	}
	if len(s.sweep.due) == 0 {
		s.endSweep()
	}
	s.endBatch()
	if s.sweep != nil {
		s.eachLink(func(l *link) {
			if l.needsSnapshot || l.hasSnapshot { // A host that does not respond must not hold up the others.
				l.afterPortion = l.batch
			}
		})
	}
}

func (s *sender) beginSweepIfDue(now time.Time) (hasBegun bool) {
	w := &sweep{began: now, addresses: map[netip.Addr]bool{}}
	s.eachLink(func(l *link) {
		if l.needsSnapshot {
			w.isForNewLink, l.needsSnapshot, l.hasSnapshot = true, false, true
		}
	})
	// A snapshot must not delete flows that another host has yet to send here. So the one for a new link covers no address.
	coversAddresses := !w.isForNewLink && !now.Before(s.snapshotAt) && s.snapshotsAwaited.Load() == 0
	w.isSnapshot = w.isForNewLink || coversAddresses
	if !w.isSnapshot && now.Before(s.sweepAt) {
		return false
	}
	for _, a := range slices.DeleteFunc(s.Edge.Addresses(), s.IsSpread) {
		if owner, isForwardedHere := s.Edge.Owner(a); isForwardedHere {
			w.addresses[a] = owner == s.Host
			if coversAddresses {
				s.broadcast(opCover, conntrack.Flow{Key: conntrack.Key{Service: netip.AddrPortFrom(a, 0)}})
			}
		}
	}
	s.sweep, s.sweeps, s.sweepAt = w, s.sweeps+1, now.Add(sweepInterval)
	if w.isSnapshot {
		s.listHalfClosed, s.snapshotAt = true, now.Add(snapshotInterval)
		s.resendBindings.Store(true)
	}
	if w.isForNewLink {
		s.snapshotAt = now.Add(settleDelay)
	}
	if err := s.listDueFlows(now); err != nil {
		s.Log.Error("connections are not copied completely", "err", err)
		// An incomplete snapshot would make the receivers delete live flows. A new connection discards it, and asks for another.
		if s.sweep = nil; w.isSnapshot {
			s.eachLink(func(l *link) { l.disconnect(err) })
		}
	}
	return s.sweep != nil
}

func (s *sender) listDueFlows(now time.Time) error {
	w, requiredMarkBits := s.sweep, conntrack.Mark|conntrack.Active
	if s.listHalfClosed {
		requiredMarkBits, s.listHalfClosed = conntrack.Mark, false
	}
	listedSpread, homeFlows := map[conntrack.Key]bool{}, int64(0)
	visit := func(f conntrack.Flow) {
		var isDue bool
		if sent, wasSent := s.copies[f.Key]; wasSent && f.IsOpen() && w.includes(f.Key) {
			s.copies[f.Key] = sentCopy{expires: sent.expires, lastSweep: s.sweeps}
		}
		if w.includes(f.Key) {
			isDue = f.IsOpen() && f.Movable() && (s.inheritedRenewal(f, now) > 0 || s.needsCopy(f, now))
		} else if s.IsSpread(f.Service.Addr()) && worthCopying(f) {
			listedSpread[f.Key] = true
			if !s.hasSourcePortOfOtherHome(f) {
				homeFlows++
			}
			_, needsRenewal := s.spreadRenewals(f, time.Now())
			isDue = needsRenewal || w.isForNewLink
		}
		if isDue {
			w.due = append(w.due, f.Key)
		}
	}
	// Skip the listing if this host has no address. Even an empty listing takes 20 ms, because the kernel visits every hash bucket.
	if len(w.addresses) > 0 || slices.ContainsFunc(s.Edge.Addresses(), s.IsSpread) {
		if err := s.listings.List(requiredMarkBits, visit); err != nil {
			return err
		}
	}
	s.spreadFlows.homeFlows.Store(homeFlows)
	s.pruneSpreadFlows(listedSpread, now)
	// A flow that the listing has skipped may still be alive, for example half closed.
	for key, sent := range s.copies {
		if wasSkipped := sent.lastSweep != s.sweeps; wasSkipped && w.includes(key) {
			w.due = append(w.due, key)
		} else if wasSkipped {
			delete(s.copies, key)
		}
	}
	return nil
}

// To save traffic, a copy is renewed only when it has about half as much time left as the local entry.
func (s *sender) needsCopy(f conntrack.Flow, now time.Time) bool {
	return s.sweep.isSnapshot || s.copies[f.Key].expires.Sub(now) <= timeoutOf(f)/2+2*sweepInterval
}

func (s *sender) inheritedRenewal(f conntrack.Flow, now time.Time) time.Duration {
	if isOwner := s.sweep.addresses[f.Service.Addr()]; !isOwner {
		return 0
	}
	return s.inherited.visit(f, now)
}

func (s *sender) refresh(key conntrack.Key, now time.Time) {
	s.tableMu.Lock()
	defer s.tableMu.Unlock()
	f, _ := s.table.Find(key)
	isForwarded := f.Key == key && f.HasHeadgateMark && f.Movable()
	_, wasSent := s.copies[key]
	switch {
	case s.IsSpread(key.Service.Addr()):
		if isForwarded && worthCopying(f) {
			s.refreshSpreadFlow(f, time.Now())
		}
	case isForwarded && f.IsOpen() && !s.Edge.WithholdsCopy(key):
		if timeout := s.inheritedRenewal(f, now); timeout > 0 {
			f = withTimeout(f, timeout)
			_ = s.table.Renew(f) // fails if the connection has just ended
		}
		if s.needsCopy(f, now) {
			s.sendCopy(opPut, f, now)
		}
	case wasSent:
		delete(s.copies, key)
		s.broadcast(opDelete, conntrack.Flow{Key: key})
	}
}

func (s *sender) endSweep() {
	s.inherited.endSweep(s.sweep.began)
	// A connection that began during the snapshot lacks a part of it.
	s.eachLink(func(l *link) {
		if s.sweep.isSnapshot && l.hasSnapshot {
			l.send(opEnd, conntrack.Flow{})
		}
	})
	s.sweep = nil
}
