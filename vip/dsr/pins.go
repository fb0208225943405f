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
	// ClientBit is the highest bit of Flow.Hash. If it is set, the entry is for session affinity, and stands for a client IP instead of a
	// flow. The other 31 bits are the kernel's 32-bit hash, without its lowest bit.
	ClientBit = 1 << 31
	// MaxFlows is how many flows the kernel records for one port, and how many of them can be pinned.
	MaxFlows = 1 << 18
	// pinMargin is added to the lifetime of a pin, so that it lasts until the next scan renews it. A connection that a scan sees in its
	// handshake has only a few seconds left, but lives much longer once it is established.
	pinMargin = 30 * time.Second
)

// Flow is an entry of the kernel's flow table for a port with direct server return. It maps the hash of a TCP connection, a UDP flow
// or a client to the Kubernetes node that serves it.
type Flow struct {
	Hash      uint32
	Node      netip.Addr
	ExpiresIn time.Duration
}

// BriefTimeout is how long the kernel remembers a TCP connection that is being opened or closed.
const BriefTimeout = 30 * time.Second

// Established reports whether an entry of a TCP port is an open connection. It is not if it stands for a client, or if it only has the
// short timeout of a connection that is being opened or closed.
func (f Flow) Established() bool { return f.Hash&ClientBit == 0 && f.ExpiresIn > BriefTimeout }

// Pins override the choice of node for some flows of one port. Normally a flow's hash selects a slot in a table of nodes. When that
// table changes, pins keep the existing flows on their old nodes, on every gateway host. A Pins value is immutable.
type Pins struct {
	Nodes map[uint32]netip.Addr // by the hash of the flow
}

type pin struct {
	node           netip.Addr
	until          time.Time
	sequence       uint64 // its number in the order in which this host stored the pins
	createdLocally bool   // created by this host, not received from another
}

type logEntry struct {
	sequence uint64
	port     forward.Key
	hash     uint32
}

// pinStore holds the pins of all hosts. If a flow has two pins, the one that expires later wins.
//
// Pins are never withdrawn, they only expire, so hosts need not tell each other when a connection ends. A pin that outlives its connection
// does no harm: a new connection with the same hash goes to the pinned node, and does so on every host.
type pinStore struct {
	pinsByPort map[forward.Key]map[uint32]pin
	// snapshots caches the results of snapshotOf. A port's entry is removed when its pins change.
	snapshots map[forward.Key]*Pins
	log       []logEntry // sorted by sequence; may include pins that were replaced since
	// lastSequence is the sequence number of the newest pin, and lastLocalSequence is the number of the newest pin that this host has
	// created. Other hosts use the numbers to fetch only new pins.
	lastSequence, lastLocalSequence uint64
}

func newPinStore() pinStore {
	return pinStore{pinsByPort: map[forward.Key]map[uint32]pin{}, snapshots: map[forward.Key]*Pins{}}
}

// put stores a pin, unless the flow already has a pin that lasts at least as long, or the port has MaxFlows pins. It returns true if the
// kernel must be updated.
func (ps *pinStore) put(port forward.Key, hash uint32, p pin) bool {
	old, known := ps.pinsByPort[port][hash]
	if known && !p.until.After(old.until) {
		return false
	}
	if !known && len(ps.pinsByPort[port]) >= MaxFlows {
		return false
	}
	if ps.pinsByPort[port] == nil {
		ps.pinsByPort[port] = map[uint32]pin{}
	}
	ps.lastSequence++
	p.sequence = ps.lastSequence
	if p.createdLocally {
		ps.lastLocalSequence = ps.lastSequence
	}
	ps.pinsByPort[port][hash] = p
	ps.log = append(ps.log, logEntry{sequence: ps.lastSequence, port: port, hash: hash})
	// If the node is the same, the pin was only renewed. The kernel's copy maps hashes to nodes and has no deadlines, so it is still correct.
	if old.node == p.node {
		return false
	}
	delete(ps.snapshots, port)
	return true
}

// pinFlows creates the pins that the flows of the service port s need. It renews a pin once less than half of the needed lifetime is left.
// It returns true if the kernel must be updated.
func (ps *pinStore) pinFlows(s *forward.Service, flows []Flow, now time.Time) (changed bool) {
	slots := s.Direct.Slots()
	for _, f := range flows {
		old, pinned := ps.pinsByPort[s.Key][f.Hash]
		lifetime := f.ExpiresIn + pinMargin
		pinIsFresh := pinned && old.node == f.Node && old.until.Sub(now) > lifetime/2
		if pinIsFresh {
			continue
		}
		// A flow that already has a pin must keep a correct one, even if its hash selects the right node again. The reason is that all hosts
		// follow the pin instead of the hash.
		if pinned || needsPin(s, slots, f) {
			pinChanged := ps.put(s.Key, f.Hash, pin{node: f.Node, until: now.Add(lifetime), createdLocally: true})
			changed = changed || pinChanged
		}
	}
	return changed
}

// needsPin reports whether a flow needs a pin: it must stay on its node, but a host that has not seen the flow would choose another node.
func needsPin(s *forward.Service, slots []netip.AddrPort, f Flow) bool {
	isAffinityEntry := f.Hash&ClientBit != 0
	if !s.Direct.Has(f.Node) {
		// The flow's node gets no new flows any more, so no hash selects it. A TCP connection would break if it moved. A UDP flow
		// stays only while its pod serves, and a client's affinity can go to another node.
		mustStay := s.Transport == model.TCP || slices.Contains(s.Direct.Lingering, f.Node)
		return mustStay && !isAffinityEntry
	}
	if s.AffinityTimeout > 0 && !isAffinityEntry {
		return false // The flow follows the affinity entry of its client, which gets a pin if it needs one.
	}
	return mayHashToOtherNode(f, slots)
}

// mayHashToOtherNode repeats the kernel's choice of a slot, hash * len(slots) / 2^32, and compares the slot's node with the flow's.
func mayHashToOtherNode(f Flow, slots []netip.AddrPort) bool {
	// The lowest bit of the kernel's hash was lost when it was stored, so try both values.
	for lowestBit := range uint32(2) {
		kernelHash := uint64(f.Hash<<1 | lowestBit) // the shift also discards ClientBit
		slot := (kernelHash * uint64(len(slots))) >> 32
		if slots[slot].Addr() != f.Node {
			return true
		}
	}
	return false
}

func (ps *pinStore) expire(now time.Time) (changed bool) {
	for port, pins := range ps.pinsByPort {
		for hash, p := range pins {
			if !p.until.After(now) {
				delete(pins, hash)
				delete(ps.snapshots, port)
				changed = true
			}
		}
		if len(pins) == 0 {
			delete(ps.pinsByPort, port)
		}
	}
	ps.log = slices.DeleteFunc(ps.log, func(e logEntry) bool { return ps.pinsByPort[e.port][e.hash].sequence != e.sequence })
	return changed
}

// snapshotOf returns an immutable copy of a port's pins, or nil if it has none. It returns the same pointer until the pins change.
func (ps *pinStore) snapshotOf(port forward.Key) *Pins {
	if ps.snapshots[port] == nil && len(ps.pinsByPort[port]) > 0 {
		p := &Pins{Nodes: make(map[uint32]netip.Addr, len(ps.pinsByPort[port]))}
		for hash, pin := range ps.pinsByPort[port] {
			p.Nodes[hash] = pin.node
		}
		ps.snapshots[port] = p
	}
	return ps.snapshots[port]
}

func (ps *pinStore) logAfter(sequence uint64) []logEntry {
	at, _ := slices.BinarySearchFunc(ps.log, sequence+1, func(e logEntry, n uint64) int { return cmp.Compare(e.sequence, n) })
	return ps.log[at:]
}
