package conntracksync

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
)

// A flow to a spread address has no owner. Routers send the client's packets to one host and the pod's to another, and both translate them.
// So no kernel may see the whole flow, and the hosts do for each other what connection tracking does for itself:
//
//   - All entries of a flow expire together. A host that sees packets renews them in time.
//   - The first FIN or reset takes the flow to its home, the host that hands out its source port. The others delete their entries and
//     forward what follows. The home thus never hands out a port that another host still translates.

const (
	// spreadLifetime is that of the entries of a TCP connection. They are renewed after half of it, so a connection may be idle for a day.
	spreadLifetime = 48 * time.Hour
	// unacknowledged is the time-out that the kernel gives a connection whose other direction it does not see.
	unacknowledged = 5 * time.Minute
	// tolerance covers the rounding of time-outs, and the time that a listing takes.
	tolerance = 3 * time.Second
)

// ledger is what the hosts have told each other about spread flows.
type ledger struct {
	homed atomic.Int64 // the open ones whose home is this host, at the last sweep
	// ending is held from reading the state of an entry to changing it: two hosts report the two FINs of a connection at the same moment.
	ending sync.Mutex

	mu    sync.Mutex // guards flows
	flows map[conntrack.Key]entry
}

type entry struct {
	source  uint16
	closing bool // this host may still have to report a FIN that it has seen
	expires time.Time
	noted   time.Time
}

// find reports whether the entry is of this flow, and not of another one from the same port of the client.
func (l *ledger) find(f conntrack.Flow) (entry, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e, found := l.flows[f.Key]
	return e, found && e.source == f.Source.Port()
}

func (l *ledger) open(f conntrack.Flow, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.flows == nil {
		l.flows = map[conntrack.Key]entry{}
	}
	l.flows[f.Key] = entry{source: f.Source.Port(), expires: now.Add(timeoutOf(f)), noted: now}
}

func (l *ledger) close(f conntrack.Flow, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if e, found := l.flows[f.Key]; found && e.source == f.Source.Port() {
		l.flows[f.Key] = entry{source: e.source, closing: true, noted: now}
	}
}

// prune forgets the flows that a listing has missed, and returns those of them that were open.
func (l *ledger) prune(listed map[conntrack.Key]bool, began time.Time) (open []conntrack.Key) {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.flows, func(k conntrack.Key, e entry) bool {
		gone := !listed[k] && began.Sub(e.noted) > tolerance
		if gone && !e.closing {
			open = append(open, k)
		}
		return gone
	})
	return open
}

func timeoutOf(f conntrack.Flow) time.Duration { return time.Duration(f.TimeoutSeconds) * time.Second }

func lasting(f conntrack.Flow, d time.Duration) conntrack.Flow {
	f.TimeoutSeconds = uint32(max(d, time.Second) / time.Second) //nolint:gosec // days at most
	return f
}

// takeSpread carries out a record, from another host or from this one.
func (c *Copier) takeSpread(table *conntrack.Table, op byte, f conntrack.Flow) error {
	now := time.Now()
	if op == opPut {
		if e, known := c.spread.find(f); known && e.expires.Sub(now) > timeoutOf(f)-tolerance {
			return nil // each host sends its snapshot
		}
		err := table.Put(f)
		if err == nil {
			c.spread.open(f, now)
		}
		return err
	}
	c.spread.close(f, now)
	c.spread.ending.Lock()
	defer c.spread.ending.Unlock()
	held, found := table.Find(f.Key)
	if !found || !held.Marked || held.Source != f.Source || held.State != 0 && held.State < conntrack.Established {
		return nil // the client has used its port again
	}
	switch op {
	case opDelete:
		return table.Delete(f.Key)
	case opFIN:
		return table.NoteFIN(held)
	case opClosed:
		return table.NoteEnd(held)
	}
	return nil
}

// worthCopying leaves out short exchanges of UDP, as those of DNS. Their replies reach their host through the tunnel.
func worthCopying(f conntrack.Flow) bool {
	return f.Movable() && (f.State == conntrack.Established || f.Protocol == unix.IPPROTO_UDP && f.Assured)
}

func (s *sender) noteSpread(change conntrack.Change, f conntrack.Flow, now time.Time) {
	e, copied := s.spread.find(f)
	switch change {
	case conntrack.Opened:
		if worthCopying(f) && (!copied || e.closing || f.Protocol == unix.IPPROTO_UDP) {
			s.young[f.Key] = youngFlow{f, now.Add(minAge)}
		}
	case conntrack.HalfClosed, conntrack.Closed:
		if delete(s.young, f.Key); copied {
			s.sendHome(f, now)
		}
	case conntrack.Forgotten:
		delete(s.young, f.Key)
	}
}

func (s *sender) putSpread(f conntrack.Flow, now time.Time) {
	if f.Protocol == unix.IPPROTO_TCP {
		f = lasting(f, spreadLifetime)
	} else {
		f = lasting(f, timeoutOf(f)+slack)
	}
	s.spread.open(f, now)
	s.records = appendRecord(s.records, opPut, f)
}

// sendHome leaves a closing connection to its home. If that is out of reach, this host keeps it.
func (s *sender) sendHome(f conntrack.Flow, now time.Time) {
	op := byte(opClosed)
	home := s.Home(f.Source.Port())
	if f.Open() {
		op = opFIN
	}
	s.broadcast() // the copy may still be among the records
	away := false
	s.eachLink(func(l *link) {
		if l.host == home && l.status().InSync {
			away = true
			l.send(appendRecord(nil, op, f))
		} else {
			l.send(appendRecord(nil, opDelete, f))
		}
	})
	switch {
	case away:
		op = opDelete
	case op == opFIN: // the kernel has seen it
		s.spread.close(f, now)
		return
	}
	if err := s.takeSpread(s.table, op, f); err != nil {
		s.Log.Debug("a closed connection stays until it expires", "err", err)
	}
}

// sweepSpread renews the flows whose packets this host has seen, sends all flows to the fresh links, and reports the FINs that events have missed.
func (s *sender) sweepSpread(fresh []*link, now time.Time) error {
	if !slices.ContainsFunc(s.Edge.Addresses(), s.Spread) {
		return nil
	}
	var snapshot []byte
	var renewed []conntrack.Flow
	listed := map[conntrack.Key]bool{}
	homed := int64(0)
	err := s.table.List(conntrack.Mark|conntrack.Active, func(f conntrack.Flow) {
		if _, young := s.young[f.Key]; young || !s.Spread(f.Service.Addr()) || !worthCopying(f) {
			return
		}
		listed[f.Key] = true
		if s.Home(f.Source.Port()) == s.Host {
			homed++
		}
		at := time.Now()
		changed := s.renewSpread(f, at)
		if e, known := s.spread.find(f); known && !e.closing {
			if f = lasting(f, e.expires.Sub(at)); changed {
				renewed = append(renewed, f)
			}
			if len(fresh) > 0 {
				snapshot = appendRecord(snapshot, opPut, f)
			}
		}
	})
	if err != nil {
		return err
	}
	s.spread.homed.Store(homed)
	for _, l := range fresh {
		l.send(snapshot)
	}
	for _, f := range renewed {
		if e, _ := s.spread.find(f); !e.closing {
			_ = s.table.Renew(f) // it may just have ended
		}
	}
	for _, key := range s.spread.prune(listed, now) {
		if f, found := s.table.Find(key); found && f.Marked && f.State > conntrack.Established {
			s.sendHome(f, now)
		}
	}
	return nil
}

// renewSpread sends a flow whose copies are missing, or would expire too soon. It reports whether the entry of this host needs their time-out.
func (s *sender) renewSpread(f conntrack.Flow, now time.Time) bool {
	e, known := s.spread.find(f)
	left := e.expires.Sub(now)
	own := timeoutOf(f)
	wanted := own
	short := time.Minute
	if f.Protocol == unix.IPPROTO_TCP {
		wanted = spreadLifetime
		short = unacknowledged - time.Minute
	}
	switch {
	case known && e.closing, known && (left-own).Abs() < tolerance: // a packet would have changed the time-out
		return false
	case known && left > wanted/2+2*sweepInterval:
		return own < min(short, left)
	case !known && own > unacknowledged && own <= spreadLifetime && s.Home(f.Source.Port()) != s.Host:
		return false // an unused copy from before a restart, whose connection may have ended since
	}
	s.putSpread(f, now)
	return true
}

// purgeIfDue deletes the closed connections whose source ports another host now hands out. This host would translate the replies to new
// ones. It does that again after a pause, for those that were just closing, and reports whether it waits for that.
func (s *sender) purgeIfDue(now time.Time) (waits bool) {
	switch {
	case s.reshared.Swap(false):
		s.purgeAt = now.Add(calm)
	case s.purgeAt.IsZero() || now.Before(s.purgeAt):
		return !s.purgeAt.IsZero()
	default:
		s.purgeAt = time.Time{}
	}
	err := s.table.DeleteFunc(conntrack.Mark, func(f conntrack.Flow) bool {
		return f.State > conntrack.Established && !f.Open() && f.Movable() && s.Spread(f.Service.Addr()) && s.Home(f.Source.Port()) != s.Host
	})
	if err != nil {
		s.Log.Warn("closed connections may block the source ports of new ones for two minutes", "err", err)
	}
	return !s.purgeAt.IsZero()
}
