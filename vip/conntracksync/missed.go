package conntracksync

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"headgate/internal/wakeup"
	"headgate/vip/conntrack"
)

// A host that is cut off or stopped keeps the entries of the TCP connections that end meanwhile. They would lead a new connection from the
// same client port to the old pod, and the host's snapshot would give them back to all others. So the hosts catch up when it returns:
//
//  1. Each host sends the ends that it has seen meanwhile. The receivers remove their entries. If the connection has begun again,
//     they send a new copy instead.
//  2. Until two hosts have caught up with each other, neither accepts the other's copy of a connection that it knows to have ended.
//  3. opStart exempts a copy from that refusal. A host sends it for the connections that have begun meanwhile, and for any that repeats
//     the addresses of an earlier one.
//
// Only a FIN or a reset counts as an end. A missing entry proves nothing, because its host may have rebooted.

// updateHistory must see an event before the other handlers, which forget whether the connection has copies.
func (s *sender) updateHistory(change conntrack.Change, f conntrack.Flow, now time.Time) {
	if f.Protocol != unix.IPPROTO_TCP || !f.Movable() {
		return
	}
	switch {
	case change == conntrack.Opened:
		kind := handshake
		if _, hasPredecessor := s.spreadFlows.find(f); hasPredecessor {
			kind = repeatedHandshake
		}
		s.history.noteHandshake(f, kind, now)
	case change == conntrack.Destroyed:
		s.history.forgetIf(f, event.isHandshake)
	case s.IsSpread(f.Service.Addr()):
		if _, hasCopies := s.spreadFlows.find(f); !hasCopies {
			s.history.noteEndWithoutCopies(f, s.endSeenAt(now))
		}
	case change == conntrack.Closed && f.Assured: // A refused connection is not assured.
		s.noteEndAtOwner(f, now)
	}
}

func (s *sender) endSeenAt(now time.Time) event {
	return event{kind: witnessedEnd, at: now, maxDelay: s.stalls.maxEventDelay(now)}
}

func (s *sender) noteEndAtOwner(f conntrack.Flow, now time.Time) {
	if _, isTooYoungToSend := s.pending[f.Key]; isTooYoungToSend {
		s.history.noteEndWithoutCopies(f, s.endSeenAt(now))
		return
	}
	end := s.endSeenAt(now)
	if _, wasSent := s.copyExpiry[f.Key]; !wasSent && s.inherited.takeoverUntil.IsZero() {
		end.knownSince = now // Probably a reset has followed the FINs of a short connection.
	}
	s.history.noteEnd(f, end)
}

// sendMissedEvents must precede the snapshot, because the entry of an ended connection can be in the way of a copy.
func (s *sender) sendMissedEvents(newLinks []*link) {
	var allEnds []byte
	for _, l := range newLinks {
		ends, handshakes := s.history.noteReturn(l.host, time.Now())
		l.sendMissedEvents(handshakes)
		if len(ends) > len(allEnds) { // The ends of a longer absence include those of a shorter one.
			allEnds = ends
		}
	}
	// All hosts get the ends, because a returning host sends them its stale entries too.
	s.eachLink(func(l *link) { l.sendMissedEvents(allEnds) })
}

func (s *sender) queueNewFlow(f conntrack.Flow, now time.Time) {
	last := s.history.find(f)
	if last.isEnd() { // It has ended on another host, which still had the entry of its predecessor.
		return
	}
	if last.kind == repeatedHandshake {
		s.queuedRecords = appendRecord(s.queuedRecords, opStart, f)
	}
	s.queueCopy(f, now)
}

func (rep *Replicator) queueCorrection(f conntrack.Flow) {
	rep.mu.Lock()
	defer rep.mu.Unlock()
	rep.corrections = append(rep.corrections, f)
	wakeup.Send(rep.flush)
}

func (s *sender) queueCorrections(now time.Time) {
	s.mu.Lock()
	corrections := s.corrections
	s.corrections = nil
	s.mu.Unlock()
	for _, f := range corrections {
		if local, _ := s.table.Find(f.Key); idOf(local) == idOf(f) && worthCopying(local) {
			s.queuedRecords = appendRecord(s.queuedRecords, opStart, local)
			s.queueCopy(local, now)
		}
	}
}

func (s *sender) pruneHistory(now time.Time) {
	wasFull := s.history.prune(now)
	if wasFull && !s.historyIsFull {
		s.Log.Warn("too many connections end to remember them all, so a host that is cut off may keep some of them until they expire")
	}
	s.historyIsFull = wasFull
}

// admitsCopy decides whether a received copy is of a connection that has ended, or of a new one with the same addresses.
func (r *receiver) admitsCopy(f conntrack.Flow) bool {
	if !r.history.hasEnded(f) {
		return true
	}
	if !r.isOldRelease && !r.hasCaughtUp() { // An old release could not correct a wrong refusal.
		return false
	}
	r.history.forgetIf(f, event.isEnd)
	return true
}

func (r *receiver) applyStart(f conntrack.Flow) {
	if _, isRegistered := r.spreadFlows.find(f); isRegistered || r.history.hasEnded(f) {
		r.history.noteHandshake(f, repeatedHandshake, time.Now())
	}
}

// After a short pause, a host still has its old link, and reports the ends that its kernel has seen as if they were new.
func (r *receiver) isEndOfPredecessor(op byte, f conntrack.Flow) bool {
	isEnd := op == opDelete || op == opFIN || op == opClosed
	return isEnd && r.IsSpread(f.Service.Addr()) && r.history.isUnknownTo(r.senderHost, f)
}

// After a short fault, the connection from before it can still deliver its last records.
func (r *receiver) supersedeOlderConnections() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.newestReceivers[r.senderHost] = r
	r.connectedAt = time.Now()
}

// hasCaughtUp reports whether the other host knew of all ends in this host's history when it sent the current record. If this host cannot
// reach it, the answer becomes true after a while, because its new connections need their copies.
func (r *receiver) hasCaughtUp() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	isCurrent := r.newestReceivers[r.senderHost] == r
	l := r.links[r.senderHost]
	isOverdue := time.Since(r.connectedAt) > idleTimeout
	return isCurrent && r.hasFirstSnapshot && (isOverdue || (l != nil && l.status().InSync))
}

func (r *receiver) applyMissedEnd(f conntrack.Flow) error {
	now := time.Now()
	endedAt := now.Add(-ageOfMissedEnd(f))
	if r.history.hasEnded(f) {
		return nil
	}
	r.spreadFlows.closeMu.Lock()
	defer r.spreadFlows.closeMu.Unlock()
	local, found := r.table.Find(f.Key)
	isSameFlow := found && local.HasHeadgateMark && idOf(local) == idOf(f)
	wasUsedLater := isSameFlow && local.State == conntrack.Established && r.lastUse(local, endedAt).After(endedAt)
	if wasUsedLater || r.history.hasBegunAgain(f, r.senderHost, endedAt) {
		r.queueCorrection(f)
		return nil
	}
	r.history.noteEnd(f, event{kind: reportedEnd, at: now, knownSince: now})
	if !isSameFlow {
		return nil
	}
	r.spreadFlows.markClosing(f, now)
	if local.State != conntrack.Established { // This host has seen a new SYN, or a FIN.
		return nil
	}
	isHome := r.IsSpread(f.Service.Addr()) && !r.hasSourcePortOfOtherHome(f)
	if isHome { // The other hosts may have left a half-closed connection to this entry.
		return errors.Join(r.table.RecordClose(local), r.table.Retire(f.Key))
	}
	return r.table.Delete(f.Key)
}

// lastUse stands in for the time of a handshake that this process has not seen, and is zero if it must have seen them all. A restart hides
// a handshake. On a spread address, so do the stale entries of two hosts, if the SYN passes through one and its response through the other.
func (r *receiver) lastUse(local conntrack.Flow, endedAt time.Time) time.Time {
	now := time.Now()
	if r.IsSpread(local.Service.Addr()) {
		if registered, known := r.spreadFlows.find(local); known && registered.expiresWith(local, now) {
			return registered.lastUse
		}
		return now.Add(-minIdleTime(local, spreadLifetime, r.kernelTimeout))
	}
	if _, isForwardedHere := r.Edge.Owner(local.Service.Addr()); isForwardedHere && endedAt.Before(r.createdAt) {
		return now.Add(-minIdleTime(local, r.kernelTimeout))
	}
	return time.Time{}
}

// minIdleTime tells from a TCP entry's timeout for how long it has at least been unused. The timeout counts down from
// unacknowledgedTimeout, or from one of the given values.
func minIdleTime(f conntrack.Flow, fullTimeouts ...time.Duration) time.Duration {
	idle := maxAbsence
	for _, full := range append(fullTimeouts, unacknowledgedTimeout) {
		if full >= timeoutOf(f) {
			idle = min(idle, full-timeoutOf(f))
		}
	}
	return idle
}
