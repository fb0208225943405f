// Package addrconflict detects when another machine uses one of this host's IP addresses. A "claim" is an ARP or NDP packet in which a
// machine says that it has an address. The packages vip/arp and vip/ndp receive these packets and pass them to a [Tracker], which
// reports them as conflicts or as responses to probes. The caller decides how to react.
package addrconflict

import (
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"headgate/internal/wakeup"
)

// Conflict reports that another machine has claimed a watched address.
type Conflict struct {
	IP           netip.Addr
	HardwareAddr net.HardwareAddr // the MAC address of the other machine
	At           time.Time        // the time of the newest claim
}

// Tracker collects claims. It is safe for concurrent use, and its methods do not block if nobody reads the conflicts.
type Tracker struct {
	conflicts chan Conflict // unbuffered, so that a newer claim can still replace a conflict in pending
	wake      chan struct{} // capacity 1; tells deliverLoop that pending has changed
	closed    chan struct{} // closed by Close, to stop deliverLoop
	ended     chan struct{} // closed when deliverLoop has returned
	closeOnce sync.Once

	mu      sync.Mutex // guards the fields below
	watched map[netip.Addr]bool
	pending map[netip.Addr]Conflict                // the newest undelivered conflict of each address
	order   []netip.Addr                           // the delivery order of pending, by first claim; may contain stale addresses
	probes  map[netip.Addr][]chan net.HardwareAddr // the response channels of the running probes
}

// Open creates a Tracker without watched addresses, and starts the goroutine that delivers conflicts. The caller must close it.
func Open() *Tracker {
	t := &Tracker{
		conflicts: make(chan Conflict), wake: make(chan struct{}, 1), closed: make(chan struct{}), ended: make(chan struct{}),
		watched: map[netip.Addr]bool{}, pending: map[netip.Addr]Conflict{}, probes: map[netip.Addr][]chan net.HardwareAddr{},
	}
	go t.deliverLoop()
	return t
}

// Close stops the goroutine and waits for it. It does not close the Conflicts channel, and may be called more than once.
func (b *Tracker) Close() {
	b.closeOnce.Do(func() { close(b.closed) })
	<-b.ended
}

// Watch replaces the set of addresses for which conflicts are reported. Undelivered conflicts of other addresses are dropped.
func (b *Tracker) Watch(ips []netip.Addr) {
	b.mu.Lock()
	defer b.mu.Unlock()
	clear(b.watched)
	for _, ip := range ips {
		b.watched[ip.Unmap()] = true
	}
	maps.DeleteFunc(b.pending, func(ip netip.Addr, _ Conflict) bool { return !b.watched[ip] })
	b.wakeDelivery()
}

// IsWatched reports whether the address is watched or probed, so that a reader can skip other packets.
func (b *Tracker) IsWatched(ip netip.Addr) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.watched[ip] || len(b.probes[ip]) > 0
}

// Claim notes that another machine has claimed the address.
func (b *Tracker) Claim(ip netip.Addr, claimant net.HardwareAddr) {
	b.mu.Lock()
	defer b.mu.Unlock()
	claimant = slices.Clone(claimant)
	for _, response := range b.probes[ip] {
		select {
		case response <- claimant:
		default: // a probe only needs the first response
		}
	}
	if !b.watched[ip] {
		return
	}
	if _, isPending := b.pending[ip]; !isPending {
		b.order = append(b.order, ip)
	}
	b.pending[ip] = Conflict{IP: ip, HardwareAddr: claimant, At: time.Now()}
	b.wakeDelivery()
}

// wakeDelivery makes deliverLoop read pending again, so that it does not keep trying to deliver an outdated conflict.
func (b *Tracker) wakeDelivery() { wakeup.Send(b.wake) }

// Probe returns a channel that receives the MAC address of the next machine that claims ip. The caller sends the probe packet itself,
// and calls stop when it no longer waits for a response.
func (b *Tracker) Probe(ip netip.Addr) (response <-chan net.HardwareAddr, stop func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	result := make(chan net.HardwareAddr, 1) // buffers the first response until the caller reads it
	b.probes[ip] = append(b.probes[ip], result)
	return result, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.probes[ip] = slices.DeleteFunc(b.probes[ip], func(c chan net.HardwareAddr) bool { return c == result })
		if len(b.probes[ip]) == 0 {
			delete(b.probes, ip)
		}
	}
}

// Conflicts returns a channel that delivers the newest claim of each watched address. Reading it is optional.
func (b *Tracker) Conflicts() <-chan Conflict { return b.conflicts }

func (b *Tracker) deliverLoop() {
	defer close(b.ended)
	for {
		next, ok := b.nextPending()
		if !ok {
			select {
			case <-b.wake:
			case <-b.closed:
				return
			}
			continue
		}
		select {
		case b.conflicts <- next:
			b.markDelivered(next)
		case <-b.wake: // next may have been replaced by a newer claim, or may no longer be watched
		case <-b.closed:
			return
		}
	}
}

// nextPending returns the conflict that has waited longest, and drops addresses from order that are no longer pending.
func (b *Tracker) nextPending() (Conflict, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for len(b.order) > 0 {
		if c, isPending := b.pending[b.order[0]]; isPending {
			return c, true
		}
		b.order = b.order[1:]
	}
	return Conflict{}, false
}

// markDelivered removes the conflict from pending, unless a newer claim has replaced it in the meantime.
func (b *Tracker) markDelivered(c Conflict) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.pending[c.IP].At.Equal(c.At) {
		delete(b.pending, c.IP)
	}
}
