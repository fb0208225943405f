package dsr

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/forward"
	"headgate/gateway/model"
)

const (
	// ClientBit marks the hash of a client with session affinity. The other 31 bits are the upper ones of the kernel's hash.
	ClientBit = 1 << 31
	// MaxFlows is how many flows the kernel records for one port, and how many of them can be pinned.
	MaxFlows = 1 << 18
	// pinMargin lets a pin outlast its flow until the next scan, because the flow may be a handshake whose time-out is about to grow.
	pinMargin = 30 * time.Second
)

// Flow is an entry of the kernel's flow table for one port: a connection, a UDP flow or a client.
type Flow struct {
	Hash uint32
	Node netip.Addr
	Left time.Duration
}

// BriefTimeout is how long the kernel remembers a TCP connection that is being opened or closed.
const BriefTimeout = 30 * time.Second

// Established reports whether an entry of a TCP port is an open connection.
func (f Flow) Established() bool { return f.Hash&ClientBit == 0 && f.Left > BriefTimeout }

// Pins lead the flows of one port to another node than the slots would. They are never changed once they are made.
type Pins struct {
	Nodes map[uint32]netip.Addr // by the hash of the flow
}

type pin struct {
	node     netip.Addr
	until    time.Time
	sequence uint64
	own      bool // this host has found it
}

type logEntry struct {
	sequence uint64
	port     forward.Key
	hash     uint32
}

// book holds the pins of the group. Of two for one flow, the one that ends later wins. A pin is never withdrawn: a new connection
// from the same port of the client follows it, too, so that hosts agree without knowing when a connection has ended.
type book struct {
	ports map[forward.Key]map[uint32]pin
	// shown lacks the ports whose nodes have changed since it was made.
	shown map[forward.Key]*Pins
	log   []logEntry // by sequence; it also has entries that were replaced
	// The last number that any pin got, and that one of this host got.
	sequence, lastOwn uint64
}

func newBook() book {
	return book{ports: map[forward.Key]map[uint32]pin{}, shown: map[forward.Key]*Pins{}}
}

// put reports whether the kernel needs a change.
func (b *book) put(port forward.Key, hash uint32, p pin) bool {
	old, known := b.ports[port][hash]
	if known && !p.until.After(old.until) || !known && len(b.ports[port]) >= MaxFlows {
		return false
	}
	if b.ports[port] == nil {
		b.ports[port] = map[uint32]pin{}
	}
	b.sequence++
	if p.sequence = b.sequence; p.own {
		b.lastOwn = b.sequence
	}
	b.ports[port][hash], b.log = p, append(b.log, logEntry{b.sequence, port, hash})
	if old.node == p.node {
		return false
	}
	delete(b.shown, port)
	return true
}

// note pins the flows that another host would send elsewhere, and renews the pins of flows that go on.
func (b *book) note(s *forward.Service, flows []Flow, now time.Time) (changed bool) {
	slots := s.Direct.Slots()
	for _, f := range flows {
		old, pinned := b.ports[s.Key][f.Hash]
		if pinned && old.node == f.Node && old.until.Sub(now) > (f.Left+pinMargin)/2 || !pinned && !strays(s, slots, f) {
			continue
		}
		changed = b.put(s.Key, f.Hash, pin{node: f.Node, until: now.Add(f.Left + pinMargin), own: true}) || changed
	}
	return changed
}

// strays reports whether a host that has not seen the flow would give it another node, although it should keep its own.
func strays(s *forward.Service, slots []netip.AddrPort, f Flow) bool {
	client := f.Hash&ClientBit != 0
	switch {
	case !s.Direct.Has(f.Node): // only connections stay with a node that gets no new ones
		return s.Transport == model.TCP && !client
	case s.Affinity > 0 && !client: // it follows its client
		return false
	}
	for lost := range uint32(2) { // the lowest bit of the kernel's hash
		if slots[uint64(f.Hash<<1|lost)*uint64(len(slots))>>32].Addr() != f.Node {
			return true
		}
	}
	return false
}

// expire reports whether it has removed a pin.
func (b *book) expire(now time.Time) (changed bool) {
	for port, pins := range b.ports {
		for hash, p := range pins {
			if !p.until.After(now) {
				delete(pins, hash)
				delete(b.shown, port)
				changed = true
			}
		}
		if len(pins) == 0 {
			delete(b.ports, port)
		}
	}
	b.log = slices.DeleteFunc(b.log, func(e logEntry) bool { return b.ports[e.port][e.hash].sequence != e.sequence })
	return changed
}

// pins returns nil for a port without any, and the same pointer until they change.
func (b *book) pins(port forward.Key) *Pins {
	if b.shown[port] == nil && len(b.ports[port]) > 0 {
		p := &Pins{Nodes: make(map[uint32]netip.Addr, len(b.ports[port]))}
		for hash, pin := range b.ports[port] {
			p.Nodes[hash] = pin.node
		}
		b.shown[port] = p
	}
	return b.shown[port]
}

// after lists the log behind a number.
func (b *book) after(sequence uint64) []logEntry {
	at, _ := slices.BinarySearchFunc(b.log, sequence+1, func(e logEntry, n uint64) int { return cmp.Compare(e.sequence, n) })
	return b.log[at:]
}
