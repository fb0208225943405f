package forwarder

import (
	"sync"

	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
)

// maxFlowsBehind bounds the memory on a host that routes for a large network.
const maxFlowsBehind = 16384

// flowsBehind holds the UDP flows for whose client this host is a router or a bridge, such as those of its containers and virtual machines.
// While another host has the service's address, this host must not translate them, or the replies would be lost on their way back.
// So it neither accepts nor sends their copies. A copy that it had sent would return after a restart, when this set is empty.
//
// A flow that a local program answers during a takeover looks the same. The set holds flows, so that its client's other flows keep copies.
// The zero value is ready for use.
type flowsBehind struct {
	mu   sync.Mutex
	keys map[conntrack.Key]struct{}
}

// learnFrom must be called before the flow's entry is deleted, because until then that entry keeps the owner's copy out.
// It requires a reply, because any client can send a few datagrams here during a move.
func (b *flowsBehind) learnFrom(f conntrack.Flow) {
	if f.Protocol != unix.IPPROTO_UDP || f.HasHeadgateMark || !f.HasSeenReply {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.keys == nil {
		b.keys = map[conntrack.Key]struct{}{}
	}
	b.keys[f.Key] = struct{}{}
	for other := range b.keys {
		if len(b.keys) <= maxFlowsBehind {
			break
		}
		if other != f.Key {
			delete(b.keys, other)
		}
	}
}

func (b *flowsBehind) contains(key conntrack.Key) bool {
	if key.Protocol != unix.IPPROTO_UDP {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	_, found := b.keys[key]
	return found
}
