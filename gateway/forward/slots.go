package forward

import (
	"crypto/sha256"
	"encoding/binary"
	"net/netip"
	"slices"
)

// Slots take memory in the kernel. Beyond namespaceSlots, the services of a namespace get only fewPeers each.
const namespaceSlots, fewPeers = 1 << 20, 16

// SlotCount is the number of hash slots: a prime that leaves each peer seven or more, up to 1,000 peers.
func (s *Service) SlotCount() int {
	switch n := len(s.Peers); {
	case n <= fewPeers && len(s.Shares) == 0: // weights need finer steps
		return 127
	case n <= 128:
		return 1021
	}
	return 8191
}

// Slots returns the peer of each slot, or nil without peers. A slot with the zero value refuses. Each share has a range of at least
// one slot, so a change of its peers leaves the other shares alone. Hosts of all releases must compute the same.
func (s *Service) Slots() []netip.AddrPort {
	if len(s.Peers) == 0 {
		return nil
	}
	size := uint32(s.SlotCount())
	slots := make([]netip.AddrPort, size)
	if len(s.Shares) == 0 {
		fill(slots, 0, size, s.Peers)
	}
	var total, sum uint64
	for _, share := range s.Shares {
		total += uint64(share.Weight)
	}
	from := uint32(0)
	for i, share := range s.Shares {
		sum += uint64(share.Weight)
		to := min(max(uint32((sum*uint64(size)+total/2)/total), from+1), size-uint32(len(s.Shares)-1-i))
		fill(slots, from, to, slices.DeleteFunc(slices.Clone(share.Peers), func(p Peer) bool { return !s.Has(p.Address) }))
		from = to
	}
	return slots
}

// fill spreads peers over a range of the slots. It is Maglev hashing (Eisenbud et al., NSDI 2016, section 3.4): their parts follow
// the weights, and a change of one peer moves few slots of the others.
func fill(slots []netip.AddrPort, from, to uint32, peers []Peer) {
	type walk struct{ at, step, credit uint32 }
	size := uint32(len(slots))
	heaviest := uint32(0)
	walks := make([]walk, len(peers))
	for i, p := range peers {
		// Without the port, a client with affinity reaches the same pod on all ports of a Service.
		sum := sha256.Sum256(p.Address.Addr().AsSlice())
		walks[i] = walk{at: binary.BigEndian.Uint32(sum[:]) % size, step: binary.BigEndian.Uint32(sum[4:])%(size-1) + 1}
		heaviest = max(heaviest, uint32(p.Weight))
	}
	for i, free := 0, to-from; free > 0 && len(peers) > 0; i = (i + 1) % len(walks) {
		w := &walks[i]
		if w.credit += uint32(peers[i].Weight); w.credit < heaviest {
			continue
		}
		w.credit -= heaviest
		for w.at < from || w.at >= to || slots[w.at].IsValid() {
			w.at = (w.at + w.step) % size
		}
		slots[w.at] = peers[i].Address
		free--
	}
}
