// Package addrconflict tracks who claims an address on the network. It turns the claims that vip/arp and vip/ndp receive into conflicts, and into
// answers to probes. It reads no socket and decides nothing.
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

// Conflict is the claim of somebody else on a watched address.
type Conflict struct {
	IP           netip.Addr
	HardwareAddr net.HardwareAddr // the claimant's
	At           time.Time        // of the newest claim
}

// Book tracks claims. Its methods may be called from any goroutine, and never wait for the reader of the conflicts.
type Book struct {
	conflicts chan Conflict // capacity 0: what waits is in pending, the newest of each address
	wake      chan struct{} // capacity 1: one token is enough to look again
	closed    chan struct{}
	ended     chan struct{}
	closing   sync.Once

	mu      sync.Mutex // guards what follows
	watched map[netip.Addr]bool
	pending map[netip.Addr]Conflict
	order   []netip.Addr // of pending, by their first claims; what is no longer pending may stand there, too
	probes  map[netip.Addr][]chan net.HardwareAddr
}

// Open makes a book that watches nothing and starts the goroutine that hands conflicts out. The caller closes it.
func Open() *Book {
	b := &Book{
		conflicts: make(chan Conflict), wake: make(chan struct{}, 1), closed: make(chan struct{}), ended: make(chan struct{}),
		watched: map[netip.Addr]bool{}, pending: map[netip.Addr]Conflict{}, probes: map[netip.Addr][]chan net.HardwareAddr{},
	}
	go b.handOut()
	return b
}

// Close ends the goroutine and returns when it has ended. The channel of the conflicts stays open. Closing
// twice does no harm.
func (b *Book) Close() {
	b.closing.Do(func() { close(b.closed) })
	<-b.ended
}

// Watch sets the addresses whose claims are conflicts. It replaces those of before, and forgets conflicts of
// addresses that are no longer among them.
func (b *Book) Watch(ips []netip.Addr) {
	b.mu.Lock()
	defer b.mu.Unlock()
	clear(b.watched)
	for _, ip := range ips {
		b.watched[ip.Unmap()] = true
	}
	maps.DeleteFunc(b.pending, func(ip netip.Addr, _ Conflict) bool { return !b.watched[ip] })
	b.lookAgain()
}

// Cares reports whether the address is watched or probed, so that a reader can skip other packets.
func (b *Book) Cares(ip netip.Addr) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.watched[ip] || len(b.probes[ip]) > 0
}

// Claim notes that another machine has claimed the address.
func (b *Book) Claim(ip netip.Addr, by net.HardwareAddr) {
	b.mu.Lock()
	defer b.mu.Unlock()
	by = slices.Clone(by)
	for _, answer := range b.probes[ip] {
		select {
		case answer <- by:
		default: // the first answer counts
		}
	}
	if !b.watched[ip] {
		return
	}
	if _, waits := b.pending[ip]; !waits {
		b.order = append(b.order, ip)
	}
	b.pending[ip] = Conflict{IP: ip, HardwareAddr: by, At: time.Now()}
	b.lookAgain()
}

// lookAgain withdraws an offered conflict that is no longer the newest.
func (b *Book) lookAgain() { wakeup.Send(b.wake) }

// Probe gives a channel that gets the first claimant of the address from now on, until stop is called.
func (b *Book) Probe(ip netip.Addr) (answer <-chan net.HardwareAddr, stop func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	mine := make(chan net.HardwareAddr, 1) // capacity 1: the first answer waits for the one who asked
	b.probes[ip] = append(b.probes[ip], mine)
	return mine, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.probes[ip] = slices.DeleteFunc(b.probes[ip], func(c chan net.HardwareAddr) bool { return c == mine })
		if len(b.probes[ip]) == 0 {
			delete(b.probes, ip)
		}
	}
}

// Conflicts gives the newest claim of each watched address. Nobody need read it.
func (b *Book) Conflicts() <-chan Conflict { return b.conflicts }

func (b *Book) handOut() {
	defer close(b.ended)
	for {
		next, ok := b.first()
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
			b.handedOut(next)
		case <-b.wake: // perhaps a newer claim, or it is no longer watched
		case <-b.closed:
			return
		}
	}
}

func (b *Book) first() (Conflict, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for len(b.order) > 0 {
		if c, waits := b.pending[b.order[0]]; waits {
			return c, true
		}
		b.order = b.order[1:]
	}
	return Conflict{}, false
}

// handedOut forgets the conflict, unless a newer claim took its place meanwhile.
func (b *Book) handedOut(c Conflict) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.pending[c.IP].At.Equal(c.At) {
		delete(b.pending, c.IP)
	}
}
