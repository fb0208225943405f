package conntracksync

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"headgate/vip/conntrack"
)

// spreadRegistry records the spread flows that this host has sent or received, and when their copies expire.
type spreadRegistry struct {
	homeFlows atomic.Int64 // the number of open flows whose home is this host, as of the last sweep

	mu    sync.Mutex // guards flows
	flows map[conntrack.Key]registration
}

// registration is what the registry knows about one flow. It is separate from the flow's conntrack entry in the kernel.
type registration struct {
	id      connectionID
	closing bool      // the flow is ending; it stays registered, because this host may still have to report a FIN
	expires time.Time // when the copies expire
	updated time.Time
}

// The local entry and the copies count down together, until a packet makes the kernel reset the local timeout.
func (e registration) expiresWith(local conntrack.Flow, now time.Time) bool {
	return (e.expires.Sub(now) - timeoutOf(local)).Abs() < timeoutTolerance
}

// find returns false if the translation differs, because the registration then belongs to another connection from the same client port.
func (r *spreadRegistry) find(f conntrack.Flow) (registration, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	e, found := r.flows[f.Key]
	return e, found && e.id == idOf(f)
}

func (r *spreadRegistry) markOpen(f conntrack.Flow, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.flows[f.Key] = registration{id: idOf(f), expires: now.Add(timeoutOf(f)), updated: now}
}

// markClosing also registers an unknown flow, because a third host's snapshot may still bring its copy.
func (r *spreadRegistry) markClosing(f conntrack.Flow, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if e, found := r.flows[f.Key]; !found || e.id == idOf(f) {
		r.flows[f.Key] = registration{id: idOf(f), closing: true, updated: now}
	}
}

func (r *spreadRegistry) forget(f conntrack.Flow) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.flows[f.Key].id == idOf(f) {
		delete(r.flows, f.Key)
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
