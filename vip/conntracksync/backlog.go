package conntracksync

import (
	"maps"
	"time"

	"headgate/vip/conntrack"
)

// maxBacklog limits the memory for one host to about 25 MB, and the time that it needs for a replay to about two seconds.
const maxBacklog = 1 << 17

// connectionID holds all four addresses of a flow. Two connections with the same ID can use each other's conntrack entries.
type connectionID [recordBytes]byte

func idOf(f conntrack.Flow) (id connectionID) {
	f.TimeoutSeconds = 0
	appendRecord(id[:0], opPut, f)
	return id
}

// backlog is the queue of the events that one host has not acknowledged. It keeps only the latest event of each connection. Their order
// does not matter, because an end applies to its own connection only.
type backlog struct {
	events        map[connectionID]event
	hasOverflowed bool
	lostAt        time.Time // when this host noticed that the other one gets no events
}

type event struct {
	op             byte // opOpened or opEnded
	timeoutSeconds uint32
	at             time.Time
	batch          uint64 // 0 if the event belongs to a replay
}

// add reports whether the backlog has just overflowed. It then gives up its openings, which a snapshot can replace, to make room for ends.
func (b *backlog) add(op byte, f conntrack.Flow, batch uint64) (overflows bool) {
	id := idOf(f)
	delete(b.events, id)
	if overflows = len(b.events) >= maxBacklog && !b.hasOverflowed; overflows {
		b.hasOverflowed = true
		b.dropOpenings()
	}
	if b.events == nil {
		b.events = map[connectionID]event{}
	}
	if len(b.events) < maxBacklog && (op == opEnded || !b.hasOverflowed) {
		b.events[id] = event{op, f.TimeoutSeconds, time.Now(), batch}
	}
	return overflows
}

func (b *backlog) drop(op byte, f conntrack.Flow) {
	if id := idOf(f); b.events[id].op == op {
		delete(b.events, id)
	}
}

func (b *backlog) dropOpenings() {
	maps.DeleteFunc(b.events, func(_ connectionID, e event) bool { return e.op == opOpened })
}

func (b *backlog) dropUpTo(batch uint64) {
	maps.DeleteFunc(b.events, func(_ connectionID, e event) bool { return e.batch <= batch })
	if len(b.events) == 0 || batch == 0 {
		b.events = maps.Collect(maps.All(b.events)) // A map does not shrink by itself.
	}
	b.hasOverflowed = false
}

// isMissedOpening is false for a connection that began before the loss was noticed. This host may be the one that was cut off, and the
// clients may have used the same ports again since.
func (b *backlog) isMissedOpening(e event) bool {
	return e.op == opOpened && e.batch == 0 && e.at.Sub(b.lostAt) > minAge
}

func (b *backlog) hasMissedOpening(f conntrack.Flow) bool {
	return b.isMissedOpening(b.events[idOf(f)])
}

func (b *backlog) keepAllForReplay() {
	for id, e := range b.events {
		e.batch = 0
		b.events[id] = e
	}
}

// replay returns the openings first, because a failover would break their connections.
func (b *backlog) replay() []byte {
	var openings, ends []byte
	for id, e := range b.events {
		_, f := parseRecord((*[recordBytes]byte)(&id))
		f = withTimeout(f, time.Duration(e.timeoutSeconds)*time.Second-time.Since(e.at))
		switch {
		case e.op == opEnded:
			ends = appendRecord(ends, opEnded, f)
		case b.isMissedOpening(e):
			openings = appendRecord(openings, opOpened, f)
		default:
			openings = appendRecord(openings, opPut, f)
		}
	}
	return append(openings, ends...)
}
