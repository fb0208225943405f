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

// This file replicates the flows of "spread" addresses, which all hosts serve at once through ECMP routing. Routers may send the
// client's packets to one host and the pod's replies to another, and both hosts must apply the same NAT. No single kernel is sure to
// see the whole flow, so the hosts manage the flow's conntrack entries together.
//
// All entries of a flow expire at the same time. A host that sees packets renews them on all hosts before they expire.
//
// Each flow has a "home": the host that allocates its NAT source port. At the first FIN or reset, the home takes the flow over. The
// other hosts delete their entries, and forward the remaining packets. So the home never reuses a port that another host still
// translates.

const (
	// spreadLifetime is the timeout of a TCP connection's entries. They are renewed after half of it, so a connection may be idle for a day.
	spreadLifetime = 48 * time.Hour
	// unacknowledgedTimeout is the timeout that the kernel gives a connection of which it sees only one direction.
	unacknowledged = 5 * time.Minute
	// timeoutTolerance allows for the rounding of timeouts, and for the time that listing the table takes.
	tolerance = 3 * time.Second
)

// spreadRegistry records the spread flows that this host has sent or received, and when their copies expire.
type ledger struct {
	homed atomic.Int64 // the number of open flows whose home is this host, as of the last sweep
	// closeMu is held between reading and changing the state of a conntrack entry, because two hosts can report the two FINs of a
	// connection at the same moment.
	ending sync.Mutex

	mu    sync.Mutex // guards flows
	flows map[conntrack.Key]entry
}

type entry struct {
	source  uint16
	closing bool // the entry is kept, because this host may still have to report a FIN
	expires time.Time
	noted   time.Time
}

// find returns the entry of a flow. It returns false if there is none, or if the entry has a different NAT source port and thus
// belongs to another connection from the same client port.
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

// prune removes the flows that were missing from a listing of the conntrack table, except for very recent ones. It returns the removed
// flows that were not known to be closing.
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

// applySpreadRecord applies a record about a spread flow to the local conntrack table. The record may come from any host, including
// this one.
func (c *Copier) takeSpread(table *conntrack.Table, op byte, f conntrack.Flow) error {
	now := time.Now()
	if op == opPut {
		if e, known := c.spread.find(f); known && e.expires.Sub(now) > timeoutOf(f)-tolerance {
			return nil // a duplicate, because the snapshots of all hosts contain the flow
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
		return nil // the entry is gone, or belongs to a new connection from the same client port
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

// worthCopying selects established TCP connections and long-lived UDP flows. Short UDP exchanges, such as DNS queries, need no copies:
// their replies reach the right host through the tunnel between the hosts.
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
		delete(s.young, f.Key)
		if copied {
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

// handOverToHome reports a closing connection to its home, and makes all other hosts delete their entries. This host keeps its own
// entry if it is the home, or if the home is unreachable.
func (s *sender) sendHome(f conntrack.Flow, now time.Time) {
	op := byte(opClosed)
	home := s.Home(f.Source.Port())
	if f.Open() {
		op = opFIN
	}
	s.broadcast() // a queued copy of this flow must be sent first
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
	case op == opFIN: // the local kernel has already seen this FIN
		s.spread.close(f, now)
		return
	}
	if err := s.takeSpread(s.table, op, f); err != nil {
		s.Log.Debug("a closed connection stays until it expires", "err", err)
	}
}

// sweepSpread lists the spread flows in the conntrack table. It renews the flows for which this host has seen packets, sends all flows
// to newly connected hosts, and reports the FINs whose events were missed.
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
			_ = s.table.Renew(f) // fails if the connection has just ended
		}
	}
	for _, key := range s.spread.prune(listed, now) {
		if f, found := s.table.Find(key); found && f.Marked && f.State > conntrack.Established {
			s.sendHome(f, now)
		}
	}
	return nil
}

// renewSpread sends a flow again if its copies are missing or would expire too soon. It returns true if the local entry's timeout must
// be set to match the copies.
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
	case known && e.closing, known && (left-own).Abs() < tolerance:
		return false // closing, or idle: a packet would have changed the local timeout
	case known && left > wanted/2+2*sweepInterval:
		return own < min(short, left) // the copies last long enough, but the local entry may not
	case !known && own > unacknowledged && own <= spreadLifetime && s.Home(f.Source.Port()) != s.Host:
		return false // an unused copy from before a restart, whose connection may have ended since
	}
	s.putSpread(f, now)
	return true
}

// purgeIfDue runs after the source ports have been reassigned. It deletes the closed connections whose source ports now belong to
// another host, because their entries would mistranslate the replies to new connections on these ports. A second pass after
// settleDelay catches connections that were still closing. The result says whether that second pass is still to come.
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
