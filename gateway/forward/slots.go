package forward

import (
	"crypto/sha256"
	"encoding/binary"
	"net/netip"
)

// Slots take memory in the kernel. Beyond namespaceSlots, the services of a namespace get only fewPeers each.
const namespaceSlots, fewPeers = 1 << 20, 16

// SlotCount is the number of hash slots: a prime that leaves each peer seven or more, up to 1,000 peers.
func (s *Service) SlotCount() int {
	switch n := len(s.Peers); {
	case n <= fewPeers:
		return 127
	case n <= 128:
		return 1021
	}
	return 8191
}

// Slots returns the peer of each slot, or nil without peers. It is Maglev hashing (Eisenbud et al., NSDI 2016, section 3.4): shares
// follow the weights, and a change of one peer moves few slots of the others. Hosts of all releases must compute the same.
func (s *Service) Slots() []netip.AddrPort {
	if len(s.Peers) == 0 {
		return nil
	}
	type walk struct{ at, step, credit uint32 }
	size, heaviest := uint32(s.SlotCount()), uint32(0)
	walks := make([]walk, len(s.Peers))
	for i, p := range s.Peers {
		// Without the port, a client with affinity reaches the same pod on all ports of a Service.
		sum := sha256.Sum256(p.Address.Addr().AsSlice())
		walks[i] = walk{at: binary.BigEndian.Uint32(sum[:]) % size, step: binary.BigEndian.Uint32(sum[4:])%(size-1) + 1}
		heaviest = max(heaviest, uint32(p.Weight))
	}
	slots := make([]netip.AddrPort, size)
	for i, free := 0, size; free > 0; i = (i + 1) % len(walks) {
		w := &walks[i]
		if w.credit += uint32(s.Peers[i].Weight); w.credit < heaviest {
			continue
		}
		w.credit -= heaviest
		for slots[w.at].IsValid() {
			w.at = (w.at + w.step) % size
		}
		slots[w.at] = s.Peers[i].Address
		free--
	}
	return slots
}
