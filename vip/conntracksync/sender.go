package conntracksync

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"headgate/internal/retry"
	"headgate/internal/wakeup"
	"headgate/vip/conntrack"
)

const (
	// While conntrack events keep arriving, up to maxEvents of them are read every drainInterval.
	drainInterval = 10 * time.Millisecond
	maxEvents     = 4096
	// minAge delays the replication of a new flow, so that very short connections are never sent. A flow that is younger than this at a
	// failover usually survives without a copy, because all hosts choose the backend with the same hash.
	minAge = 50 * time.Millisecond
	// sweepInterval is the time between sweeps. A sweep lists the conntrack table, to catch missed events and to renew expiring copies.
	sweepInterval = 10 * time.Second
	// copyTimeoutMargin is how much longer a copy lasts than its original.
	copyTimeoutMargin = 3 * sweepInterval
	// snapshotInterval is the time between snapshots. A snapshot is a sweep that sends all flows, and makes the receivers delete all others.
	snapshotInterval = 5 * time.Minute
	// settleDelay postpones a sweep after a takeover or after lost events, because the host is busy at that time.
	settleDelay = time.Second
)

// sender watches the local conntrack table, and sends the other hosts copies of its flows. After a failover, the copy makes the next owner
// of the address send the connection's packets to the same pod.
//
// A sender is used by a single goroutine.
type sender struct {
	*Replicator
	table         *conntrack.Table
	events        *conntrack.Events
	pending       map[conntrack.Key]pendingFlow // new flows that wait for minAge
	copyExpiry    map[conntrack.Key]time.Time   // when each sent copy expires on the other hosts
	queuedRecords []byte
	inherited     inheritedFlows

	sweepAt, snapshotAt time.Time
	secondPurgeAt       time.Time // when purgeIfDue makes its second pass; zero if not scheduled
	// A sweep normally lists only the flows that have seen no FIN. This flag makes the next sweep list half-closed flows too. It is set
	// when such flows may not have been sent.
	listHalfClosed bool
	historyIsFull  bool // as of the last sweep
}

type pendingFlow struct {
	conntrack.Flow
	due time.Time
}

func newSender(rep *Replicator, table *conntrack.Table, events *conntrack.Events) *sender {
	return &sender{
		Replicator: rep, table: table, events: events,
		pending: map[conntrack.Key]pendingFlow{}, copyExpiry: map[conntrack.Key]time.Time{},
		inherited: inheritedFlows{idleTimeout: establishedTimeout},
	}
}

// While connections come and go, run reads their events in batches, because waking up costs more than reading an event.
func (s *sender) run(ctx context.Context) {
	var waiter sync.WaitGroup
	defer waiter.Wait()
	idle, eventsReady := make(chan struct{}, 1), make(chan struct{}, 1)
	waiter.Go(func() { s.awaitEvents(ctx, idle, eventsReady) })
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			s.processEvents(minAge) // Looking ahead by minAge makes all pending flows due at once.
			return
		case <-s.flush:
			s.processEvents(minAge)
		case <-s.tookOver:
			s.snapshotAt = time.Now().Add(settleDelay)
			s.inherited.noteTakeover(s.snapshotAt)
		case <-s.connected:
		case <-eventsReady:
		case <-timer.C:
		}
		next := time.Now().Add(drainInterval)
		busy := s.processEvents(0)
		s.sweepIfDue(time.Now())
		purgePending := s.purgeIfDue(time.Now())
		if !purgePending && !busy {
			wakeup.Send(idle)
			next = s.sweepAt
			if s.snapshotAt.Before(next) {
				next = s.snapshotAt
			}
		}
		timer.Reset(time.Until(next))
	}
}

func (s *sender) awaitEvents(ctx context.Context, idle <-chan struct{}, eventsReady chan<- struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-idle:
		}
		if s.events.Wait(ctx) != nil { // for example, out of file descriptors: fall back to polling
			retry.Sleep(ctx, drainInterval)
		}
		wakeup.Send(eventsReady)
	}
}

func (s *sender) shouldReplicate(f conntrack.Flow) bool {
	_, isForwardedHere := s.Edge.Owner(f.Service.Addr())
	return isForwardedHere && f.Movable()
}

// processEvents handles the waiting events, and sends the pending flows that are due by now+lookahead.
func (s *sender) processEvents(lookahead time.Duration) (busy bool) {
	now := time.Now()
	err := s.events.Drain(maxEvents, func(c conntrack.Change, f conntrack.Flow) {
		busy = true
		s.handleEvent(c, f, now)
	})
	if err != nil {
		s.overruns.Add(1)
		s.listHalfClosed = true
		if soon := now.Add(settleDelay); soon.Before(s.sweepAt) {
			s.sweepAt = soon
		}
	}
	for key, f := range s.pending {
		if isDue := !f.due.After(now.Add(lookahead)); isDue {
			delete(s.pending, key)
			s.queueNewFlow(f.Flow, now)
		}
	}
	s.queueCorrections(now)
	s.broadcast()
	return busy || len(s.pending) > 0
}

func (s *sender) handleEvent(change conntrack.Change, f conntrack.Flow, now time.Time) {
	s.updateHistory(change, f, now)
	switch {
	case s.IsSpread(f.Service.Addr()):
		s.handleSpreadEvent(change, f, now)
	case change == conntrack.Opened:
		s.scheduleCopy(f, now)
	case change == conntrack.HalfClosed:
		// The connection still carries data in one direction, so its copies stay.
	default:
		s.deleteCopiesOfEndedFlow(change, f)
	}
}

func (s *sender) scheduleCopy(f conntrack.Flow, now time.Time) {
	if !s.shouldReplicate(f) {
		return
	}
	due := now.Add(minAge)
	if natChangedPort := f.Source.Port() != f.Client.Port(); natChangedPort {
		due = now // No other host could guess the new source port, so the flow cannot survive a failover without a copy.
	}
	s.pending[f.Key] = pendingFlow{f, due}
}

func (s *sender) deleteCopiesOfEndedFlow(change conntrack.Change, f conntrack.Flow) {
	_, wasPending := s.pending[f.Key]
	_, copied := s.copyExpiry[f.Key]
	delete(s.pending, f.Key)
	delete(s.copyExpiry, f.Key)
	// A flow can have copies that this host has never sent, because it has inherited the flow. For example, host A sends a copy to B and C,
	// and then the address moves to B. When the connection closes, B must delete the copy on C. A flow that was still pending began on this
	// host, so it is not inherited.
	mayBeInherited := !wasPending && change == conntrack.Closed
	mayHaveCopies := copied || mayBeInherited
	if mayHaveCopies && s.shouldReplicate(f) {
		s.queuedRecords = appendRecord(s.queuedRecords, opDelete, f)
	}
}

func (s *sender) queueCopy(f conntrack.Flow, now time.Time) {
	if s.IsSpread(f.Service.Addr()) {
		s.queueSpreadCopy(f, now)
		return
	}
	if s.Edge.WithholdsCopy(f.Key) {
		return
	}
	// The timeout of an established TCP flow can be misleadingly short. While data is unacknowledged, the kernel lowers it to five minutes,
	// and restores the long timeout afterwards. A copy that was made in between would expire while the connection is idle. So raise a timeout
	// of about five minutes or more to at least a day.
	const day = 24 * 60 * 60
	if f.Protocol == unix.IPPROTO_TCP && f.State == conntrack.Established && timeoutOf(f) > idleForAMinute {
		f.TimeoutSeconds = max(f.TimeoutSeconds, day)
	}
	f.TimeoutSeconds += uint32(copyTimeoutMargin / time.Second)
	s.copyExpiry[f.Key] = now.Add(time.Duration(f.TimeoutSeconds) * time.Second)
	s.queuedRecords = appendRecord(s.queuedRecords, opPut, f)
	if f.Protocol == unix.IPPROTO_UDP && f.Assured {
		s.queuedRecords = appendRecord(s.queuedRecords, opAssure, f)
	}
}

func (s *sender) broadcast() {
	s.sentFlows.Store(int64(len(s.copyExpiry)))
	if len(s.queuedRecords) > 0 {
		s.eachLink(func(l *link) { l.send(s.queuedRecords) })
		s.queuedRecords = nil
	}
}

func (s *sender) takeLinksNeedingSnapshot() (links []*link) {
	s.eachLink(func(l *link) {
		l.withLock(func() {
			if l.needsSnapshot {
				links = append(links, l)
				l.needsSnapshot, l.hasSnapshot = false, true
			}
		})
	})
	return links
}

func (s *sender) sweepIfDue(now time.Time) {
	newLinks := s.takeLinksNeedingSnapshot()
	isSnapshot := now.After(s.snapshotAt) || len(newLinks) > 0
	if !isSnapshot && now.Before(s.sweepAt) {
		return
	}
	s.sweepAt = now.Add(sweepInterval)
	defer s.pruneHistory(now)
	// A new link may be the end of a partition, and the other host's flows may still be on their way here. So its snapshot covers no address,
	// and deletes nothing. A second snapshot follows.
	coversAddresses := isSnapshot && len(newLinks) == 0
	isForwardedHere, isOwned := map[netip.Addr]bool{}, map[netip.Addr]bool{}
	singleOwnerAddresses := slices.DeleteFunc(s.Edge.Addresses(), s.IsSpread)
	for _, a := range singleOwnerAddresses {
		var owner string
		owner, isForwardedHere[a] = s.Edge.Owner(a)
		isOwned[a] = owner == s.Host
		if isForwardedHere[a] && coversAddresses {
			onlyAddress := conntrack.Flow{Key: conntrack.Key{Service: netip.AddrPortFrom(a, 0)}}
			s.queuedRecords = appendRecord(s.queuedRecords, opCover, onlyAddress)
		}
	}
	if isSnapshot {
		// Forget what was sent, so that the sweep sends every flow again.
		clear(s.copyExpiry)
		s.listHalfClosed = true
		s.resendBindings.Store(true)
		s.snapshotAt = now.Add(snapshotInterval)
	}
	if len(newLinks) > 0 {
		s.snapshotAt = now.Add(settleDelay)
	}
	err := s.sweep(isForwardedHere, isOwned, now)
	// This follows the listing, because an owner that removes a stale entry also deletes this host's newer one from the same client port.
	s.sendMissedEvents(newLinks)
	if err := errors.Join(err, s.sweepSpread(newLinks, now)); err != nil {
		s.Log.Error("connections are not copied completely", "err", err)
		// An incomplete snapshot would make the receivers delete live flows. Discard it, and try again at the next sweep.
		s.queuedRecords = nil
		s.snapshotAt = s.sweepAt
		for _, l := range newLinks {
			l.restart(err)
		}
		return
	}
	if isSnapshot {
		snapshot := appendRecord(s.queuedRecords, opEnd, conntrack.Flow{})
		s.queuedRecords = nil
		s.eachLink(func(l *link) { l.sendSnapshot(snapshot) })
	}
	s.broadcast()
}

func (s *sender) sweep(isForwardedHere, isOwned map[netip.Addr]bool, now time.Time) error {
	previousExpiry := s.copyExpiry
	requiredMarkBits := conntrack.Mark | conntrack.Active
	if s.listHalfClosed {
		requiredMarkBits = conntrack.Mark
	}
	s.copyExpiry = make(map[conntrack.Key]time.Time, len(previousExpiry))
	s.listHalfClosed = false
	// Skip the listing if this host has no address. Even an empty listing takes 20 ms, because the kernel visits every hash bucket.
	forwardsAnyAddress := slices.Contains(slices.Collect(maps.Values(isForwardedHere)), true)
	if !forwardsAnyAddress {
		s.inherited.endSweep(s.table, now)
		return nil
	}
	keepOrRenewCopy := func(f conntrack.Flow) {
		if !f.IsOpen() || !f.Movable() || !isForwardedHere[f.Service.Addr()] {
			return
		}
		if isOwned[f.Service.Addr()] {
			f = s.inherited.visit(f, now)
		}
		// To save traffic, a copy is renewed only when it has about half as much time left as the local entry.
		minRemaining := timeoutOf(f)/2 + 2*sweepInterval
		expires := previousExpiry[f.Key]
		if expires.Sub(now) > minRemaining {
			s.copyExpiry[f.Key] = expires
		} else {
			s.queueCopy(f, now)
		}
	}
	if err := s.table.List(requiredMarkBits, keepOrRenewCopy); err != nil {
		return err
	}
	defer s.inherited.endSweep(s.table, now)
	for key := range previousExpiry {
		if _, listed := s.copyExpiry[key]; listed || !isForwardedHere[key.Service.Addr()] {
			continue
		}
		// The listing skips flows without the mark Active. Such a flow may still be alive: half closed, or added as a copy by release 0.2.
		if f, found := s.table.Find(key); found && f.HasHeadgateMark {
			keepOrRenewCopy(f)
		}
		// keepOrRenewCopy has put the flow back into s.copyExpiry if it is still open.
		if _, stillOpen := s.copyExpiry[key]; !stillOpen {
			s.queuedRecords = appendRecord(s.queuedRecords, opDelete, conntrack.Flow{Key: key})
		}
	}
	return nil
}
