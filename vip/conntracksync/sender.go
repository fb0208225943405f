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
	// drainInterval is how often events are read while there are any, and maxEvents how many.
	drainInterval, maxEvents = 10 * time.Millisecond, 4096
	// minAge spares the hosts connections that end at once. Younger ones survive by the hash.
	minAge = 50 * time.Millisecond
	// A sweep finds what events have missed, and renews copies before they expire.
	sweepInterval = 10 * time.Second
	// slack is how much longer a copy lasts than its original.
	slack = 3 * sweepInterval
	// A snapshot also has the receivers delete what they hold beyond it.
	snapshotInterval = 5 * time.Minute
	// calm is the pause after a takeover or an overrun, when the host is busy.
	calm = time.Second
)

// sender decides which flows are sent. It belongs to one goroutine.
type sender struct {
	*Copier
	table   *conntrack.Table
	events  *conntrack.Events
	young   map[conntrack.Key]youngFlow
	copies  map[conntrack.Key]time.Time // when each expires at the other hosts
	records []byte

	sweepAt, snapshotAt time.Time
	purgeAt             time.Time // of the closed flows on source ports that have gone to other hosts; zero: none is due
	// thorough says that copies may lack flows that are not conntrack.Active, so the next sweep must list those, too.
	thorough bool
}

type youngFlow struct {
	conntrack.Flow
	due time.Time
}

func newSender(c *Copier, table *conntrack.Table, events *conntrack.Events) *sender {
	return &sender{Copier: c, table: table, events: events, young: map[conntrack.Key]youngFlow{}, copies: map[conntrack.Key]time.Time{}}
}

// run sleeps while no connections come or go: waking up costs more than reading events does.
func (s *sender) run(ctx context.Context) {
	var waiter sync.WaitGroup
	defer waiter.Wait()
	idle, arrived := make(chan struct{}, 1), make(chan struct{}, 1) // one token is enough
	waiter.Go(func() { s.awaitEvents(ctx, idle, arrived) })
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			s.drain(minAge)
			return
		case <-s.flush:
			s.drain(minAge)
		case <-s.taken:
			s.snapshotAt = time.Now().Add(calm)
		case <-s.linked:
		case <-arrived:
		case <-timer.C:
		}
		next := time.Now().Add(drainInterval)
		busy := s.drain(0)
		s.sweepIfDue(time.Now())
		if !s.purgeIfDue(time.Now()) && !busy {
			wakeup.Send(idle)
			if next = s.sweepAt; s.snapshotAt.Before(next) {
				next = s.snapshotAt
			}
		}
		timer.Reset(time.Until(next))
	}
}

// awaitEvents answers each token from idle with one to arrived.
func (s *sender) awaitEvents(ctx context.Context, idle <-chan struct{}, arrived chan<- struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-idle:
		}
		if s.events.Wait(ctx) != nil { // as without a free descriptor: look again soon
			retry.Sleep(ctx, drainInterval)
		}
		wakeup.Send(arrived)
	}
}

func (s *sender) carries(f conntrack.Flow) bool {
	_, carried := s.Edge.Owner(f.Service.Addr())
	return carried && f.Movable()
}

// drain reads the events, and sends the flows that are due within ahead. It reports whether there were events, or flows are left.
func (s *sender) drain(ahead time.Duration) (busy bool) {
	now := time.Now()
	if err := s.events.Drain(maxEvents, func(c conntrack.Change, f conntrack.Flow) { busy = true; s.note(c, f, now) }); err != nil {
		s.missed.Add(1)
		s.thorough = true
		if soon := now.Add(calm); soon.Before(s.sweepAt) {
			s.sweepAt = soon
		}
	}
	for key, f := range s.young {
		if !f.due.After(now.Add(ahead)) {
			delete(s.young, key)
			s.put(f.Flow, now)
		}
	}
	s.broadcast()
	return busy || len(s.young) > 0
}

func (s *sender) note(change conntrack.Change, f conntrack.Flow, now time.Time) {
	if s.Spread(f.Service.Addr()) {
		s.noteSpread(change, f, now)
		return
	}
	if change == conntrack.HalfClosed {
		return
	}
	if change == conntrack.Opened {
		if f.Source.Port() == f.Client.Port() { // no other host could guess a changed port
			now = now.Add(minAge)
		}
		if s.carries(f) {
			s.young[f.Key] = youngFlow{f, now}
		}
		return
	}
	_, young := s.young[f.Key]
	_, copied := s.copies[f.Key]
	delete(s.young, f.Key)
	delete(s.copies, f.Key)
	// A connection that is neither may have been sent by the previous owner.
	if (copied || !young && change == conntrack.Closed) && s.carries(f) {
		s.records = appendRecord(s.records, opDelete, f)
	}
}

func (s *sender) put(f conntrack.Flow, now time.Time) {
	if s.Spread(f.Service.Addr()) {
		s.putSpread(f, now)
		return
	}
	// While data is unacknowledged the kernel shows five minutes, but the connection may then be idle for hours.
	const day = 24 * 60 * 60
	if f.Protocol == unix.IPPROTO_TCP && f.State == conntrack.Established && f.TimeoutSeconds > 4*60 {
		f.TimeoutSeconds = max(f.TimeoutSeconds, day)
	}
	f.TimeoutSeconds += uint32(slack / time.Second)
	s.copies[f.Key] = now.Add(time.Duration(f.TimeoutSeconds) * time.Second)
	s.records = appendRecord(s.records, opPut, f)
}

func (s *sender) broadcast() {
	s.sent.Store(int64(len(s.copies)))
	if len(s.records) > 0 {
		s.eachLink(func(l *link) { l.send(s.records) })
		s.records = nil
	}
}

func (s *sender) sweepIfDue(now time.Time) {
	whole := now.After(s.snapshotAt)
	var fresh []*link
	s.eachLink(func(l *link) {
		l.locked(func() {
			if l.fresh {
				fresh, whole, l.fresh = append(fresh, l), true, false
			}
		})
	})
	if !whole && now.Before(s.sweepAt) {
		return
	}
	s.sweepAt = now.Add(sweepInterval)
	carried := map[netip.Addr]bool{}
	for _, a := range slices.DeleteFunc(s.Edge.Addresses(), s.Spread) {
		if _, carried[a] = s.Edge.Owner(a); carried[a] && whole {
			s.records = appendRecord(s.records, opCover, conntrack.Flow{Key: conntrack.Key{Service: netip.AddrPortFrom(a, 0)}})
		}
	}
	if whole {
		clear(s.copies)
		s.thorough = true
		s.resend.Store(true)
		s.snapshotAt = now.Add(snapshotInterval)
	}
	if err := errors.Join(s.sweep(carried, now), s.sweepSpread(fresh, now)); err != nil {
		s.Log.Error("connections are not copied completely", "err", err)
		s.records = nil
		s.snapshotAt = s.sweepAt
		for _, l := range fresh {
			l.restart(err)
		}
		return
	}
	if whole {
		s.records = appendRecord(s.records, opEnd, conntrack.Flow{})
	}
	s.broadcast()
}

// sweep sends the flows whose copies are missing or about to expire, and deletes the copies of those that have ended.
func (s *sender) sweep(carried map[netip.Addr]bool, now time.Time) error {
	old := s.copies
	mark := conntrack.Mark | conntrack.Active
	if s.thorough {
		mark = conntrack.Mark
	}
	s.copies = make(map[conntrack.Key]time.Time, len(old))
	s.thorough = false
	// A listing takes 20 ms even if it is empty: the kernel visits each bucket of its table.
	if !slices.Contains(slices.Collect(maps.Values(carried)), true) {
		return nil
	}
	renew := func(f conntrack.Flow) {
		if !f.Open() || !f.Movable() || !carried[f.Service.Addr()] {
			return
		}
		if expires := old[f.Key]; expires.Sub(now) > time.Duration(f.TimeoutSeconds)*time.Second/2+2*sweepInterval {
			s.copies[f.Key] = expires
		} else {
			s.put(f, now)
		}
	}
	if err := s.table.List(mark, renew); err != nil {
		return err
	}
	for key := range old {
		if _, listed := s.copies[key]; listed || !carried[key.Service.Addr()] {
			continue
		}
		if f, found := s.table.Find(key); found && f.Marked { // it may be half closed, or a copy that release 0.2 has added
			renew(f)
		}
		if _, open := s.copies[key]; !open {
			s.records = appendRecord(s.records, opDelete, conntrack.Flow{Key: key})
		}
	}
	return nil
}
