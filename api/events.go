package api

import (
	"sync"
	"time"
)

// A slow or reconnecting client can catch up on this many events.
const eventHistorySize = 256

// Events distributes published events to the API's server-sent event streams. It is safe for concurrent use.
type Events struct {
	mu      sync.Mutex
	lastID  uint64
	history []event       // the most recent events, oldest first
	arrived chan struct{} // each Publish closes and replaces it, to wake all streams
	closed  chan struct{}
}

type event struct {
	id   uint64
	name string
	data any
}

// NewEvents returns an empty history. Event IDs start at the current time in microseconds, so that an ID which a client got before a
// restart of the daemon is not mistaken for a current one.
func NewEvents() *Events {
	return &Events{lastID: uint64(time.Now().UnixMicro()), arrived: make(chan struct{}), closed: make(chan struct{})}
}

// Publish sends an event to all streams without blocking. data is encoded later, so the caller must not modify it afterwards.
func (e *Events) Publish(name string, data any) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.lastID++
	dropCount := max(0, len(e.history)+1-eventHistorySize)
	e.history = append(e.history[dropCount:], event{id: e.lastID, name: name, data: data})
	close(e.arrived)
	e.arrived = make(chan struct{})
}

// Close ends all streams, and must be called at most once.
func (e *Events) Close() { close(e.closed) }

// An id that is unknown or too old yields a single event "reset", which tells the client that it has missed events.
func (e *Events) eventsAfter(id uint64) ([]event, <-chan struct{}) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if id > e.lastID || e.lastID-id > uint64(len(e.history)) {
		return []event{{id: e.lastID, name: Reset().ID, data: None{}}}, e.arrived
	}
	newerCount := int(e.lastID - id) // IDs are consecutive.
	return e.history[len(e.history)-newerCount:], e.arrived
}

func (e *Events) newestID() uint64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.lastID
}

// Reset declares the event that tells a client that it has missed events.
func Reset() Operation {
	return Event[None]("reset", "Events were missed, or the daemon was restarted: fetch the data that you need again.")
}
