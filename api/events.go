package api

import (
	"sync"
	"time"
)

// keptEvents is how far a stream may fall behind, or be away, without missing one.
const keptEvents = 256

// Events hands published events to the open streams. It is safe for concurrent use.
type Events struct {
	mu      sync.Mutex
	last    uint64 // ID of the newest event
	kept    []event
	arrived chan struct{} // closed and replaced by each event
	closed  chan struct{}
}

type event struct {
	id   uint64
	name string
	data any
}

// NewEvents begins its IDs at the time, so that those of an earlier process are not mistaken for its own.
func NewEvents() *Events {
	return &Events{last: uint64(time.Now().UnixMicro()), arrived: make(chan struct{}), closed: make(chan struct{})}
}

// Publish never blocks. data is encoded later and must not be changed any more.
func (e *Events) Publish(name string, data any) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.last++
	e.kept = append(e.kept[max(0, len(e.kept)+1-keptEvents):], event{e.last, name, data})
	close(e.arrived)
	e.arrived = make(chan struct{})
}

// Close ends all streams. It must be called at most once.
func (e *Events) Close() { close(e.closed) }

// after returns the events that follow id, or a reset if some are lost, and a channel that is closed by the next one.
func (e *Events) after(id uint64) ([]event, <-chan struct{}) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if id > e.last || e.last-id > uint64(len(e.kept)) {
		return []event{{e.last, Reset().ID, None{}}}, e.arrived
	}
	return e.kept[len(e.kept)-int(e.last-id):], e.arrived
}

func (e *Events) newest() uint64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.last
}

// Reset describes the event that every stream may get.
func Reset() Operation {
	return Event[None]("reset", "Events were missed, or the daemon was restarted: read again what you need.")
}
