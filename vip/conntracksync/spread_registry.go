package conntracksync

import (
	"maps"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"headgate/vip/conntrack"
)

// spreadRegistry records the spread flows that this host has sent or received, and when their copies expire.
type spreadRegistry struct {
	homeFlows atomic.Int64 // the number of open flows whose home is this host, as of the last sweep
	// closeMu is held between reading and changing the state of a conntrack entry, because two hosts can report the two FINs of a
	// connection at the same moment.
	closeMu sync.Mutex

	mu    sync.Mutex // guards flows
	flows map[conntrack.Key]registration
}

// registration is what the registry knows about one flow. It is separate from the flow's conntrack entry in the kernel.
type registration struct {
	sourcePort uint16 // the NAT source port
	backend    netip.AddrPort
	closing    bool      // the flow is ending; it stays registered, because this host may still have to report a FIN
	expires    time.Time // when the copies expire
	updated    time.Time
	// lastUse is the time of the last packet before a sweep overwrote the timeout that tells it, or zero.
	lastUse time.Time
}

// The local entry and the copies count down together, until a packet makes the kernel reset the local timeout.
func (e registration) expiresWith(local conntrack.Flow, now time.Time) bool {
	return (e.expires.Sub(now) - timeoutOf(local)).Abs() < timeoutTolerance
}

func (e registration) describes(f conntrack.Flow) bool {
	return e.sourcePort == f.Source.Port() && e.backend == f.Backend
}

// lastSignOfLife is a time at which a TCP connection was known to be open.
func (e registration) lastSignOfLife() time.Time {
	if !e.lastUse.IsZero() {
		return e.lastUse
	}
	return e.expires.Add(-spreadLifetime)
}

// find returns false if the translation differs, because the registration then belongs to another connection from the same client port.
func (r *spreadRegistry) find(f conntrack.Flow) (registration, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	e, found := r.flows[f.Key]
	return e, found && e.describes(f)
}

// wasReplacedSince reports whether another connection from the same client port has been registered since that time.
func (r *spreadRegistry) wasReplacedSince(f conntrack.Flow, since time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	e, found := r.flows[f.Key]
	return found && !e.describes(f) && e.updated.After(since)
}

func (r *spreadRegistry) markOpen(f conntrack.Flow, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.flows == nil {
		r.flows = map[conntrack.Key]registration{}
	}
	r.flows[f.Key] = registration{sourcePort: f.Source.Port(), backend: f.Backend, expires: now.Add(timeoutOf(f)), updated: now}
}

func (r *spreadRegistry) noteLastUse(f conntrack.Flow, at time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if e, found := r.flows[f.Key]; found {
		e.lastUse = at
		r.flows[f.Key] = e
	}
}

func (r *spreadRegistry) markClosing(f conntrack.Flow, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if e, found := r.flows[f.Key]; found && e.describes(f) {
		r.flows[f.Key] = registration{sourcePort: e.sourcePort, backend: e.backend, closing: true, updated: now}
	}
}

// prune spares the flows that were registered too recently to be listed.
func (r *spreadRegistry) prune(listed map[conntrack.Key]bool, listingStart time.Time) (removedWhileOpen []conntrack.Key) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.flows, func(k conntrack.Key, e registration) bool {
		gone := !listed[k] && listingStart.Sub(e.updated) > timeoutTolerance
		if gone && !e.closing {
			removedWhileOpen = append(removedWhileOpen, k)
		}
		return gone
	})
	return removedWhileOpen
}
