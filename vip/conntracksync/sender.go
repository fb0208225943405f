package conntracksync

import (
	"context"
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
	// maxEventAge is the time after which an unread event counts as lost. The kernel keeps forwarding while this process is paused, and by
	// then a client may have a new connection that uses the other hosts' entries of the old one.
	maxEventAge = time.Second
	// maxOpeningAge is the time after which an opening is sent as a mere entry, because the address may have moved meanwhile.
	maxOpeningAge = 300 * time.Millisecond
	// settleDelay postpones a sweep after a takeover or after lost events, because the host is busy at that time.
	settleDelay = time.Second
)

// sender watches the local conntrack table, and sends the other hosts copies of its flows. After a failover, the copy makes the next owner
// of the address send the connection's packets to the same pod.
//
// A sender is used by a single goroutine.
type sender struct {
	*Replicator
	table       flowTable
	listings    flowTable // a second handle, because events are handled during a listing
	events      flowEvents
	updateLinks func()                        // follows the members of the group
	pending     map[conntrack.Key]pendingFlow // new flows that wait for minAge
	copies      map[conntrack.Key]sentCopy    // of the addresses with one owner

	drainedAt   time.Time // no unread event is older
	processedAt time.Time
	inherited   inheritedFlows
	sweep       *sweep // nil between sweeps
	sweeps      uint32 // how many have begun

	sweepAt, snapshotAt time.Time
	secondPurgeAt       time.Time // when purgeIfDue makes its second pass; zero if not scheduled
	// A sweep normally lists only the flows that have seen no FIN. This flag makes the next sweep list half-closed flows too. It is set
	// when such flows may not have been sent.
	listHalfClosed bool
}

type pendingFlow struct {
	conntrack.Flow
	seenAfter, due time.Time
}

type sentCopy struct {
	expires   time.Time // on the other hosts
	lastSweep uint32    // the latest sweep that found the flow open
}

func newSender(rep *Replicator, table, listings flowTable, events flowEvents, updateLinks func()) *sender {
	s := &sender{
		Replicator: rep, table: table, listings: listings, events: events, updateLinks: updateLinks,
		drainedAt: time.Now(), processedAt: time.Now(),
		pending: map[conntrack.Key]pendingFlow{}, copies: map[conntrack.Key]sentCopy{},
		inherited: inheritedFlows{idleTimeout: establishedTimeout},
	}
	listings.OnProgress(s.keepUp)
	return s
}

// While connections come and go, run reads their events in batches, because waking up costs more than reading an event.
func (s *sender) run(ctx context.Context) {
	var waiter sync.WaitGroup
	defer waiter.Wait()
	idle, eventsReady := make(chan struct{}, 1), make(chan struct{}, 1)
	waiter.Go(func() { s.awaitEvents(ctx, idle, eventsReady) })
	timer, members := time.NewTimer(0), time.NewTicker(retryInterval)
	defer timer.Stop()
	defer members.Stop()
	s.updateLinks()
	for {
		select {
		case <-ctx.Done():
			s.processEvents(minAge) // Looking ahead by minAge makes all pending flows due at once.
			return
		case <-s.flush:
			s.updateLinks()
			s.processEvents(minAge)
		case <-members.C:
			s.updateLinks()
		case <-s.tookOver:
			s.snapshotAt = time.Now().Add(settleDelay)
			s.inherited.noteTakeover(s.snapshotAt)
		case <-s.linkChanged:
		case <-eventsReady:
		case <-timer.C:
		}
		next := time.Now().Add(drainInterval)
		busy := s.processEvents(0)
		s.advanceSweep(time.Now())
		s.purgeIfDue(time.Now())
		if busy || s.sweep != nil {
			timer.Reset(time.Until(next))
		} else {
			wakeup.Send(idle)
		}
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

// keepUp must be called between the steps of long work, so that new flows do not wait for it. The caller must not hold tableMu.
func (s *sender) keepUp() {
	if time.Since(s.processedAt) >= drainInterval {
		s.updateLinks()
		s.processEvents(0)
	}
}

// processEvents handles the waiting events, and sends the pending flows that are due by now+lookahead.
func (s *sender) processEvents(lookahead time.Duration) (busy bool) {
	now, count, hasLateEvents := time.Now(), 0, false
	err := s.events.Drain(maxEvents, func(c conntrack.Change, f conntrack.Flow) {
		count++
		if time.Since(s.drainedAt) > maxEventAge {
			hasLateEvents = true
			s.discardEvent(c, f)
		} else {
			s.handleEvent(c, f, now)
		}
	})
	if count < maxEvents {
		s.drainedAt = now
	}
	if err != nil {
		s.overruns.Add(1)
		s.eachLink(func(l *link) { l.backlog.dropOpenings() }) // Their ends may be among the lost events.
	}
	if err != nil || hasLateEvents {
		s.listHalfClosed = true
		if soon := now.Add(settleDelay); soon.Before(s.sweepAt) {
			s.sweepAt = soon
		}
	}
	for key, f := range s.pending {
		if isDue := !f.due.After(now.Add(lookahead)); !isDue {
			continue
		}
		delete(s.pending, key)
		if s.IsSpread(f.Service.Addr()) {
			s.sendNewSpreadFlow(f, now)
		} else if !s.Edge.WithholdsCopy(key) {
			s.sendCopy(f.op(), f.Flow, now)
		}
	}
	s.endBatch()
	return count > 0 || len(s.pending) > 0
}

func (s *sender) endBatch() {
	s.sentFlows.Store(int64(len(s.copies)))
	wasPaused := time.Since(s.processedAt) > maxEventAge
	s.eachLink(func(l *link) {
		if wasPaused { // The other hosts may have taken this one for absent, so it must catch up as they do.
			l.disconnect(errPaused)
		} else {
			l.endBatch()
		}
	})
	s.processedAt = time.Now()
}

// UDP has no events for the backlog, because its entries soon expire, and none stays behind to block a port.
func (f pendingFlow) op() byte {
	if f.Protocol == unix.IPPROTO_TCP && time.Since(f.seenAfter) < maxOpeningAge {
		return opOpened
	}
	return opPut
}

func (s *sender) discardEvent(change conntrack.Change, f conntrack.Flow) {
	if change != conntrack.Opened {
		delete(s.pending, f.Key)
		s.spreadFlows.forget(f) // Otherwise the next sweep would report the end.
		s.eachLink(func(l *link) { l.backlog.drop(opOpened, f) })
	}
}

func (s *sender) handleEvent(change conntrack.Change, f conntrack.Flow, now time.Time) {
	if change == conntrack.Destroyed {
		s.eachLink(func(l *link) { l.backlog.drop(opOpened, f) })
	}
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

// A TCP event counts even if the address has moved away since its packet.
func (s *sender) shouldReplicate(f conntrack.Flow) bool {
	owner, isForwardedHere := s.Edge.Owner(f.Service.Addr())
	return f.Movable() && (isForwardedHere || (owner != "" && f.Protocol == unix.IPPROTO_TCP))
}

func (s *sender) scheduleCopy(f conntrack.Flow, now time.Time) {
	if !s.shouldReplicate(f) {
		return
	}
	due := now.Add(minAge)
	if natChangedPort := f.Source.Port() != f.Client.Port(); natChangedPort {
		due = now // No other host could guess the new source port, so the flow cannot survive a failover without a copy.
	}
	s.pending[f.Key] = pendingFlow{f, s.drainedAt, due}
}

func (s *sender) deleteCopiesOfEndedFlow(change conntrack.Change, f conntrack.Flow) {
	_, wasPending := s.pending[f.Key]
	_, wasSent := s.copies[f.Key]
	delete(s.pending, f.Key)
	delete(s.copies, f.Key)
	// An inherited flow has copies that this host has never sent. A pending flow began here, and a refused one is not assured.
	mayBeInherited := !wasPending && f.Assured
	switch {
	case change == conntrack.Closed && (wasSent || mayBeInherited) && s.shouldReplicate(f):
		s.broadcast(opEnded, f)
	case change == conntrack.Destroyed && wasSent: // An entry that has expired here may be in use on another host, so this is no end.
		s.broadcast(opDelete, f)
	}
}

func (s *sender) sendCopy(op byte, f conntrack.Flow, now time.Time) {
	// The timeout of an established TCP flow can be misleadingly short. While data is unacknowledged, the kernel lowers it to five minutes,
	// and restores the long timeout afterwards. A copy that was made in between would expire while the connection is idle. So raise a timeout
	// of about five minutes or more to at least a day.
	const day = 24 * 60 * 60
	if f.Protocol == unix.IPPROTO_TCP && f.State == conntrack.Established && timeoutOf(f) > idleForAMinute {
		f.TimeoutSeconds = max(f.TimeoutSeconds, day)
	}
	f = withTimeout(f, timeoutOf(f)+copyTimeoutMargin)
	s.copies[f.Key] = sentCopy{expires: now.Add(timeoutOf(f)), lastSweep: s.sweeps}
	s.broadcast(op, f)
	if f.Protocol == unix.IPPROTO_UDP && f.Assured {
		s.broadcast(opAssure, f)
	}
}
