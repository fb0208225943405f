package conntracksync

import (
	"errors"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
)

// This file replicates the flows of "spread" addresses, which all hosts serve at once through ECMP routing. Routers may send the client's
// packets to one host and the pod's replies to another, and both hosts must apply the same NAT. So each host needs a conntrack entry for
// the flow. The life of a TCP connection looks like this:
//
//  1. Host A sees the connection open, and sends the record opPut to the hosts B and C. Each creates an entry, which is called a copy.
//  2. All three entries expire at the same time. A host that sees packets renews them all, with another opPut.
//  3. A host sees the first FIN or a reset. It reports that to the flow's "home", with opFIN, or with opClosed if the connection has
//     ended. The other hosts get opDelete, and forward any remaining packets to the home.
//
// The home of a flow is the host that allocates the flow's NAT source port (HomeOfPort). It is the last host to keep an entry, so that it
// never reuses a port that another host still translates.

const (
	// spreadLifetime is the timeout of a TCP connection's entries. They are renewed after half of it, so a connection may be idle for a day.
	spreadLifetime = 48 * time.Hour
	// unacknowledgedTimeout is the timeout that the kernel gives a connection with data whose acknowledgment it has not seen.
	unacknowledgedTimeout = 5 * time.Minute
	// idleForAMinute is what remains of that timeout after a minute without packets.
	idleForAMinute = unacknowledgedTimeout - time.Minute
	// timeoutTolerance allows for the rounding of timeouts, and for the time that listing the table takes.
	timeoutTolerance = 3 * time.Second
)

func timeoutOf(f conntrack.Flow) time.Duration { return time.Duration(f.TimeoutSeconds) * time.Second }

func withTimeout(f conntrack.Flow, d time.Duration) conntrack.Flow {
	f.TimeoutSeconds = uint32(max(d, time.Second) / time.Second)
	return f
}

func (rep *Replicator) applySpreadRecord(table *conntrack.Table, op byte, f conntrack.Flow) error {
	now := time.Now()
	if op == opPut {
		// Each host that connects sends all its flows, so the same flow arrives several times. Skip a record that would not make the local entry
		// last longer.
		registered, known := rep.spreadFlows.find(f)
		alreadyLastsAsLong := known && registered.expires.Sub(now) > timeoutOf(f)-timeoutTolerance
		if alreadyLastsAsLong {
			return nil
		}
		f.Assured = true // Only long-lived UDP flows of a spread address are copied.
		err := table.Add(f)
		if errors.Is(err, unix.EEXIST) {
			if rep.conflictsWithNewerConnection(table, f, now) {
				return nil
			}
			err = table.Put(f)
		}
		if err == nil {
			rep.spreadFlows.markOpen(f, now)
		}
		return err
	}
	// All other records say that the flow is ending.
	if registered, known := rep.spreadFlows.find(f); known && !registered.closing {
		rep.history.noteEnd(f, event{kind: reportedEnd, at: now, knownSince: registered.updated})
	}
	return rep.endSpreadFlow(table, op, f, isOpening)
}

// A snapshot may hold a connection whose end no host remembers. If its ports are in use again, it must not replace that entry.
func (rep *Replicator) conflictsWithNewerConnection(table *conntrack.Table, f conntrack.Flow, now time.Time) bool {
	if f.Protocol != unix.IPPROTO_TCP || timeoutOf(f) >= spreadLifetime {
		return false
	}
	copiedAt := now.Add(timeoutOf(f) - spreadLifetime)
	replies := conntrack.Key{Protocol: f.Protocol, Client: f.Backend, Service: f.Source}
	return slices.ContainsFunc([]conntrack.Key{f.Key, replies}, func(key conntrack.Key) bool {
		local, _ := table.Find(key)
		registered, known := rep.spreadFlows.find(local)
		isOtherConnection := known && !registered.closing && idOf(local) != idOf(f)
		return isOtherConnection && registered.lastSignOfLife().After(copiedAt)
	})
}

func isOpening(f conntrack.Flow) bool { return f.State != 0 && f.State < conntrack.Established } // State is 0 for UDP.

// endSpreadFlow spares an entry for which isSuccessor reports that it belongs to a new connection with the same ports.
func (rep *Replicator) endSpreadFlow(table *conntrack.Table, op byte, f conntrack.Flow, isSuccessor func(conntrack.Flow) bool) error {
	rep.spreadFlows.markClosing(f, time.Now())
	rep.spreadFlows.closeMu.Lock()
	defer rep.spreadFlows.closeMu.Unlock()
	local, found := table.Find(f.Key)
	isSameFlow := found && local.HasHeadgateMark && local.Source == f.Source && local.Backend == f.Backend
	if !isSameFlow || isSuccessor(local) {
		return nil
	}
	switch op {
	case opDelete:
		return table.Delete(f.Key)
	case opFIN:
		return table.RecordFIN(local)
	case opClosed:
		return table.RecordClose(local)
	}
	return nil
}

// worthCopying selects established TCP connections and long-lived UDP flows. Short UDP exchanges, such as DNS queries, need no copies:
// their replies reach the right host through the tunnel between the hosts.
func worthCopying(f conntrack.Flow) bool {
	if !f.Movable() { // The pod does not reply to the service's address, so no other host could take over the flow.
		return false
	}
	longLivedUDP := f.Protocol == unix.IPPROTO_UDP && f.Assured
	return f.State == conntrack.Established || longLivedUDP
}

func (s *sender) handleSpreadEvent(change conntrack.Change, f conntrack.Flow, now time.Time) {
	switch change {
	case conntrack.Opened:
		// A registration may belong to an earlier connection with the same ports, so the flow is sent in any case.
		if worthCopying(f) {
			s.pending[f.Key] = pendingFlow{f, now.Add(minAge)}
		}
	case conntrack.HalfClosed, conntrack.Closed:
		delete(s.pending, f.Key)
		if _, isRegistered := s.spreadFlows.find(f); isRegistered {
			s.handOverToHome(f, now)
		}
	case conntrack.Destroyed:
		delete(s.pending, f.Key)
	}
}

func (s *sender) queueSpreadCopy(f conntrack.Flow, now time.Time) {
	if f.Protocol == unix.IPPROTO_TCP {
		f = withTimeout(f, spreadLifetime)
	} else {
		f = withTimeout(f, timeoutOf(f)+copyTimeoutMargin)
	}
	s.spreadFlows.markOpen(f, now)
	s.queuedRecords = appendRecord(s.queuedRecords, opPut, f)
}

// handOverToHome reports a closing connection to its home, and makes all other hosts delete their entries. This host keeps its own
// entry if it is the home, or if the home is unreachable.
func (s *sender) handOverToHome(f conntrack.Flow, now time.Time) {
	op := byte(opClosed)
	home := s.HomeOfPort(f.Source.Port())
	if f.IsOpen() { // Only one side has sent its FIN.
		op = opFIN
	}
	registered, _ := s.spreadFlows.find(f)
	end := s.endSeenAt(now)
	end.knownSince = registered.updated
	s.history.noteEnd(f, end)
	s.broadcast() // Send the queued records first, because a copy of this flow may be among them.
	handedOver := false
	s.eachLink(func(l *link) {
		if l.host == home && l.status().InSync {
			handedOver = true
			l.send(appendRecord(nil, op, f))
		} else {
			l.send(appendRecord(nil, opDelete, f))
		}
	})
	switch {
	case handedOver:
		s.endLocalEntry(opDelete, f)
	case op == opClosed:
		s.endLocalEntry(opClosed, f)
	default: // The local kernel has seen the FIN itself, so its entry needs no change.
		s.spreadFlows.markClosing(f, now)
	}
}

func (s *sender) endLocalEntry(op byte, f conntrack.Flow) {
	// This kernel has seen the end itself. So an established entry is a new connection's, unless a copy has replaced it meanwhile.
	registered, _ := s.spreadFlows.find(f)
	isSuccessor := func(local conntrack.Flow) bool {
		return isOpening(local) || (local.State == conntrack.Established && !registered.expiresWith(local, time.Now()))
	}
	if err := s.endSpreadFlow(s.table, op, f, isSuccessor); err != nil {
		s.Log.Debug("a closed connection stays until it expires", "err", err)
	}
}

func (s *sender) sweepSpread(newLinks []*link, now time.Time) error {
	hasSpreadAddress := slices.ContainsFunc(s.Edge.Addresses(), s.IsSpread)
	if !hasSpreadAddress {
		return nil
	}
	var snapshot []byte
	var toRenew []conntrack.Flow
	listed := map[conntrack.Key]bool{}
	homeFlows := int64(0)
	kernelTimeout := establishedTimeout()
	err := s.table.List(conntrack.Mark|conntrack.Active, func(f conntrack.Flow) {
		if _, isTooYoungToSend := s.pending[f.Key]; isTooYoungToSend {
			return
		}
		if !s.IsSpread(f.Service.Addr()) || !worthCopying(f) {
			return
		}
		listed[f.Key] = true
		if s.spreadFlows.wasReplacedSince(f, now) { // The kernel has listed the entry just before a copy replaced it.
			return
		}
		if s.HomeOfPort(f.Source.Port()) == s.Host {
			homeFlows++
		}
		listedAt := time.Now()
		needsLocalRenewal := s.renewCopies(f, listedAt)
		if needsLocalRenewal {
			s.spreadFlows.noteLastUse(f, listedAt.Add(-minIdleTime(f, spreadLifetime, kernelTimeout)))
		}
		// Use the copies' remaining time both for the local entry and for the snapshot, so that all entries expire together.
		if registered, known := s.spreadFlows.find(f); known && !registered.closing {
			f = withTimeout(f, registered.expires.Sub(listedAt))
			if needsLocalRenewal {
				toRenew = append(toRenew, f)
			}
			if len(newLinks) > 0 {
				snapshot = appendRecord(snapshot, opPut, f)
			}
		}
	})
	if err != nil {
		return err
	}
	s.spreadFlows.homeFlows.Store(homeFlows)
	for _, l := range newLinks {
		l.send(snapshot)
	}
	// The table cannot be changed during a listing, so renew the local entries now.
	for _, f := range toRenew {
		if registered, _ := s.spreadFlows.find(f); !registered.closing {
			_ = s.table.Renew(f) // fails if the connection has just ended
		}
	}
	// The listing has only flows without a FIN. So a registered flow that is missing from it, and is not marked as closing, may have seen a
	// FIN whose event was lost. If its TCP state confirms that, hand it over now.
	for _, key := range s.spreadFlows.prune(listed, now) {
		f, found := s.table.Find(key)
		hasSeenFIN := f.State > conntrack.Established // the closing states of TCP have higher numbers
		if found && f.HasHeadgateMark && hasSeenFIN {
			s.handOverToHome(f, now)
		}
	}
	return nil
}

// renewCopies sends a flow again if its copies are missing or would expire too soon. It does not change the local entry. The result says
// whether the caller must set that entry's timeout to match the copies.
func (s *sender) renewCopies(f conntrack.Flow, now time.Time) (needsLocalRenewal bool) {
	registered, isRegistered := s.spreadFlows.find(f)
	if !isRegistered {
		if s.isUnusedCopyFromBeforeRestart(f) {
			return false // Its connection may have ended since, so it must not be sent to the other hosts.
		}
		s.queueSpreadCopy(f, now)
		return true
	}
	copiesTimeLeft := registered.expires.Sub(now)
	localTimeLeft := timeoutOf(f)
	if sawNoPacket := registered.expiresWith(f, now); registered.closing || sawNoPacket {
		return false
	}
	if copiesTimeLeft <= copyRenewalThreshold(f) {
		s.queueSpreadCopy(f, now)
		return true
	}
	// The copies last long enough, but the packet may have shortened the local timeout. For example, a host that sees only one direction
	// of a TCP connection gives it five minutes. If the connection then falls idle, the local entry would expire long before the copies.
	return localTimeLeft < min(localRenewalThreshold(f), copiesTimeLeft)
}

// isUnusedCopyFromBeforeRestart reports whether an unregistered flow is a copy from another host that no packet has used here. Such copies
// stay in the kernel when this process restarts with an empty registry.
//
// The timeout reveals them. An unused copy still counts down from the 48 hours of spreadLifetime. The first packet would have replaced that
// with one of the kernel's own timeouts, such as the five minutes of unacknowledgedTimeout. A flow whose home is this host is never treated
// as such a copy.
func (s *sender) isUnusedCopyFromBeforeRestart(f conntrack.Flow) bool {
	hasTimeoutOfCopy := timeoutOf(f) > unacknowledgedTimeout && timeoutOf(f) <= spreadLifetime
	return hasTimeoutOfCopy && s.HomeOfPort(f.Source.Port()) != s.Host
}

func copyRenewalThreshold(f conntrack.Flow) time.Duration {
	lifetime := timeoutOf(f)
	if f.Protocol == unix.IPPROTO_TCP {
		lifetime = spreadLifetime
	}
	return lifetime/2 + 2*sweepInterval
}

func localRenewalThreshold(f conntrack.Flow) time.Duration {
	if f.Protocol == unix.IPPROTO_TCP {
		return idleForAMinute
	}
	return time.Minute
}
