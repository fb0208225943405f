package conntracksync

import (
	"maps"
	"slices"
	"sync"
	"time"

	"headgate/vip/conntrack"
)

const (
	// minHistoryAge is how long every event is kept. A snapshot that another host began before the event may arrive for that long.
	minHistoryAge = 2 * idleTimeout
	// maxAbsence is how long events are kept for a host that does not return. Its copies have expired by then.
	maxAbsence = 2 * spreadLifetime
	// maxHistory limits the memory, at about 200 bytes for each event. Further connections are not recorded.
	maxHistory = 1 << 18
	// Above crowdedHistory, the history drops the connections that both began and ended while a host was absent. That host can have a copy
	// of those only through a third host.
	crowdedHistory = maxHistory / 4
)

// connectionID holds all four addresses of a TCP connection. Two connections with the same ID can use each other's conntrack entries.
type connectionID [recordBytes]byte

func idOf(f conntrack.Flow) (id connectionID) {
	f.TimeoutSeconds = 0
	appendRecord(id[:0], opPut, f)
	return id
}

func (id *connectionID) flow() conntrack.Flow {
	_, f := parseRecord((*[recordBytes]byte)(id))
	return f
}

type eventKind uint8

const (
	noEvent eventKind = iota
	handshake
	// repeatedHandshake is the handshake of a client that is known to use the same addresses again.
	repeatedHandshake
	// witnessedEnd is a FIN or a reset that has passed through this host.
	witnessedEnd
	// reportedEnd is one that another host has seen. It is never passed on, because its time is only that of its arrival.
	reportedEnd
)

// event is the latest handshake or end of the connections with one ID.
type event struct {
	kind eventKind
	at   time.Time
	// knownSince is when the first of these connections appeared here. It is zero if that is too long ago to matter.
	knownSince time.Time
	maxDelay   time.Duration // how long before at a witnessed end may really have happened
}

func (e event) isEnd() bool       { return e.kind == witnessedEnd || e.kind == reportedEnd }
func (e event) isHandshake() bool { return e.kind == handshake || e.kind == repeatedHandshake }

// contact describes the link to another host. It outlasts that host's membership in the group.
type contact struct {
	lastAck time.Time // only acknowledgements after a snapshot count
	// lostAt and regainedAt are the limits of the latest absence. regainedAt is zero while it lasts.
	lostAt, regainedAt time.Time
	lastAckBeforeLoss  time.Time
}

// hasMissed reports whether a handshake fell into the host's absence.
//
// An absence begins before it is noticed. Most handshakes of that time have still reached the host, and their connections may have ended
// there. But a repeated one counts as missed, because the host may take it for its predecessor.
func (c contact) hasMissed(e event) bool {
	since := c.lostAt
	if e.kind == repeatedHandshake {
		since = c.lastAckBeforeLoss.Add(-settleDelay)
	}
	return e.isHandshake() && !c.lostAt.IsZero() && e.at.After(since) && (c.regainedAt.IsZero() || e.at.Before(c.regainedAt))
}

// An acknowledgement does not cover the records that were still on their way, hence the margin.
func (c contact) mayHaveMissed(e event) bool { return e.at.After(c.lastAck.Add(-idleTimeout)) }

// history remembers the handshakes and ends of TCP connections until every host has heard of them. It is safe for concurrent use.
type history struct {
	mu       sync.Mutex
	events   map[connectionID]event
	contacts map[string]contact
	// prune goes by the contacts as they were at its previous call, so that the ends outlast the snapshot of a host that has just returned.
	previousContacts []contact
	wasFull          bool
}

// update replaces a connection's event, which has the kind noEvent if there is none. That kind also deletes it.
func (h *history) update(f conntrack.Flow, change func(event) event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	id := idOf(f)
	previous := h.events[id]
	switch next := change(previous); {
	case next.kind == noEvent:
		delete(h.events, id)
	case previous.kind == noEvent && len(h.events) >= maxHistory:
		h.wasFull = true
	case h.events == nil:
		h.events = map[connectionID]event{id: next}
	default:
		h.events[id] = next
	}
}

func (h *history) find(f conntrack.Flow) event {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.events[idOf(f)]
}

func (h *history) hasEnded(f conntrack.Flow) bool { return h.find(f).isEnd() }

// noteHandshake takes a handshake for a repeated one if the history has an earlier connection, whatever kind says.
func (h *history) noteHandshake(f conntrack.Flow, kind eventKind, now time.Time) {
	h.update(f, func(e event) event {
		if e.kind == noEvent {
			return event{kind: kind, at: now, knownSince: now}
		}
		if e.kind != handshake {
			kind = repeatedHandshake
		}
		return event{kind: kind, at: now, knownSince: e.knownSince}
	})
}

// noteEnd uses end.knownSince only for a connection that the history does not know.
func (h *history) noteEnd(f conntrack.Flow, end event) {
	h.update(f, func(e event) event {
		if e.kind == witnessedEnd && end.kind == reportedEnd {
			return e
		}
		if e.kind != noEvent {
			end.knownSince = e.knownSince
		}
		return end
	})
}

// noteEndWithoutCopies is for a connection that was too short to be copied. Other hosts need to hear of it only if they may still have
// the entry of an earlier one.
func (h *history) noteEndWithoutCopies(f conntrack.Flow, end event) {
	h.update(f, func(e event) event {
		if e.kind == noEvent || e.kind == handshake {
			return event{}
		}
		end.knownSince = e.knownSince
		return end
	})
}

// forgetIf deletes a connection's event if it matches.
func (h *history) forgetIf(f conntrack.Flow, matches func(event) bool) {
	h.update(f, func(e event) event {
		if matches(e) {
			return event{}
		}
		return e
	})
}

// hasBegunAgain reports whether the connection with these addresses is a newer one than that whose end another host has seen. In doubt it
// is, because a stale entry does less harm than a missing one.
func (h *history) hasBegunAgain(f conntrack.Flow, witness string, endedAt time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	e := h.events[idOf(f)]
	if e.kind == repeatedHandshake { // The time of the end is late by the record's delay, and a client may reconnect at once.
		endedAt = endedAt.Add(-settleDelay)
	}
	// The clock of a suspended witness stops, so its time may be wrong. But it cannot have known a connection that began in its absence.
	return e.isHandshake() && (e.at.After(endedAt) || h.contacts[witness].hasMissed(e))
}

// isUnknownTo reports whether a connection has begun in a host's absence, which still lasts.
func (h *history) isUnknownTo(host string, f conntrack.Flow) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := h.contacts[host]
	return c.regainedAt.IsZero() && c.hasMissed(h.events[idOf(f)])
}

func (h *history) updateContact(host string, change func(*contact)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.contacts == nil {
		h.contacts = map[string]contact{}
	}
	c := h.contacts[host]
	change(&c)
	h.contacts[host] = c
}

func (h *history) noteAck(host string, now time.Time) {
	h.updateContact(host, func(c *contact) { c.lastAck = now })
}

func (h *history) noteLoss(host string, now time.Time) {
	h.updateContact(host, func(c *contact) { c.lostAt, c.regainedAt, c.lastAckBeforeLoss = now, time.Time{}, c.lastAck })
}

func (h *history) noteFailedReturn(host string) {
	h.updateContact(host, func(c *contact) { c.regainedAt = time.Time{} })
}

// noteReturn returns the records of the ends and the handshakes that a host has missed.
func (h *history) noteReturn(host string, now time.Time) (ends, handshakes []byte) {
	h.updateContact(host, func(c *contact) {
		c.regainedAt = now
		for id, e := range h.events {
			if e.kind == witnessedEnd && c.mayHaveMissed(e) {
				ends = appendMissedEnd(ends, id.flow(), now.Sub(e.at)+e.maxDelay)
			} else if c.hasMissed(e) {
				handshakes = appendRecord(handshakes, opStart, id.flow())
			}
		}
	})
	return ends, handshakes
}

// prune reports whether the history has been full since the previous call.
func (h *history) prune(now time.Time) (wasFull bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	isCrowded := len(h.events) > crowdedHistory
	maps.DeleteFunc(h.events, func(_ connectionID, e event) bool {
		isNeededBy := func(c contact) bool {
			beganInAbsence := e.knownSince.After(c.lastAck.Add(idleTimeout))
			isExpendable := isCrowded && e.isEnd() && beganInAbsence
			return c.mayHaveMissed(e) && !isExpendable
		}
		return now.Sub(e.at) > minHistoryAge && !slices.ContainsFunc(h.previousContacts, isNeededBy)
	})
	if len(h.events) == 0 {
		h.events = nil // A map does not shrink by itself.
	}
	maps.DeleteFunc(h.contacts, func(_ string, c contact) bool { return now.Sub(c.lastAck) > maxAbsence })
	h.previousContacts = slices.Collect(maps.Values(h.contacts))
	wasFull, h.wasFull = h.wasFull, false
	return wasFull
}
