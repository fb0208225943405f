package vipd

import (
	"net/netip"
	"sync"

	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
)

// maxClientsBehind bounds the memory on a host that routes for a large network.
const maxClientsBehind = 16384

// clientsBehind holds the UDP clients for which this host is a router or a bridge, such as its containers and virtual machines. While
// another host has the service's address, this host must not translate their flows, or the replies would be lost on their way back.
// The zero value is ready for use.
type clientsBehind struct {
	mu        sync.Mutex
	addresses map[netip.Addr]struct{}
}

// learnFrom must be called before the flow's entry is deleted, because until then that entry keeps the owner's copy out.
// Only a reply proves that this host is on the client's path. Any client can send a few datagrams here during a move.
func (c *clientsBehind) learnFrom(f conntrack.Flow) {
	if f.Protocol != unix.IPPROTO_UDP || f.HasHeadgateMark || !f.HasSeenReply {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.addresses == nil {
		c.addresses = map[netip.Addr]struct{}{}
	}
	c.addresses[f.Client.Addr()] = struct{}{}
	for other := range c.addresses {
		if len(c.addresses) <= maxClientsBehind {
			break
		}
		if other != f.Client.Addr() {
			delete(c.addresses, other)
		}
	}
}

func (c *clientsBehind) includesClientOf(f conntrack.Flow) bool {
	if f.Protocol != unix.IPPROTO_UDP {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	_, found := c.addresses[f.Client.Addr()]
	return found
}
