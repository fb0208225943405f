package noderoutes

import (
	"cmp"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/gateway/reach"
	"headgate/sync/backend/hostnet"
)

// Left alone, the kernel notices a dead neighbour after 30 s and more. Asked to probe, it sends three unicast requests and gives up
// after 3 s. A node is asked at most 1.1 s after its last sign of life, and is dead 3.5 s later.
const (
	lookInterval = 500 * time.Millisecond
	// fresh is how long a sign of life needs no check, in the kernel's 1/100 s. TCP traffic counts as one, so busy nodes are never asked.
	fresh = 60
	// deadLooks is how many checks in a row without an answer make a node dead. The kernel receives the answers, so a starved process judges
	// later, but not wrongly.
	deadLooks = 7
)

// neighbours judges nodes by the kernel's neighbour table.
type neighbours struct {
	netlink *netlink.Handle
	rest    func()
	log     *slog.Logger
	nodes   map[place]node
	warned  time.Time
}

// place is a key of the neighbour table.
type place struct {
	link    int
	address netip.Addr
}

// node is the result of the checks of one neighbour.
type node struct {
	verdict    reach.Neighbour
	unanswered int // looks since it was asked, that one included
}

// look reads the table, has the kernel ask the nodes that are due, and returns the verdicts.
func (n *neighbours) look(watch []netip.Addr, host hostnet.State) map[netip.Addr]reach.Neighbour {
	var err error
	if len(watch) == 0 {
		n.nodes = nil
	} else {
		err = n.update(watch, host)
	}
	if err != nil && time.Since(n.warned) > time.Hour {
		n.warned = time.Now()
		if errors.Is(err, unix.ENOBUFS) {
			n.log.Warn("the kernel's neighbour table is full: raise net.ipv4.neigh.default.gc_thresh3, and the same for ipv6", "nodes", len(watch))
		} else {
			n.log.Warn("cannot check whether nodes answer on the link; only probes will notice a dead one", "err", err)
		}
	}
	verdicts := make(map[netip.Addr]reach.Neighbour, len(n.nodes))
	for at, node := range n.nodes {
		if node.verdict != reach.NeighbourUnknown {
			verdicts[at.address] = node.verdict
		}
	}
	return verdicts
}

func (n *neighbours) update(watch []netip.Addr, host hostnet.State) error {
	list, err := n.netlink.NeighList(0, netlink.FAMILY_ALL)
	if err != nil {
		return err
	}
	table := make(map[place]netlink.Neigh, len(list))
	for _, entry := range list {
		table[place{entry.LinkIndex, hostnet.Addr(entry.IP)}] = entry
	}
	links := linksByName(host)
	nodes := make(map[place]node, len(watch))
	for _, address := range watch {
		n.rest()
		link := links[interfaceOf(address, host.Host)]
		if link == nil || link.RawFlags&unix.IFF_NOARP != 0 {
			continue
		}
		at := place{link.Index, address}
		next, request := n.nodes[at].next(table[at])
		if request != nil {
			request.LinkIndex, request.IP = at.link, address.AsSlice()
			// EINVAL: the entry has failed or was flushed since the listing.
			if failure := n.netlink.NeighSet(request); failure != nil && !errors.Is(failure, unix.EINVAL) {
				next, err = node{}, cmp.Or(err, failure) // a node that was not asked is not dead
			}
		}
		nodes[at] = next
	}
	n.nodes = nodes
	return err
}

// interfaceOf names the working link on which another machine has the address; "" if there is none.
func interfaceOf(address netip.Addr, host reach.Host) string {
	var best reach.Network
	for _, n := range host.Networks {
		if !n.Down && n.Prefix.Contains(address) && n.Prefix.Bits() > best.Prefix.Bits() {
			best = n
		}
	}
	if slices.Contains(host.Addresses, address) {
		return ""
	}
	return best.Interface
}

// next takes in the node's entry, which is zero if there is none. It also returns the request that makes the kernel ask, if one is due.
func (n node) next(entry netlink.Neigh) (node, *netlink.Neigh) {
	probe := &netlink.Neigh{State: unix.NUD_PROBE, Flags: entry.Flags & unix.NTF_ROUTER}
	switch {
	case entry.State&(unix.NUD_PERMANENT|unix.NUD_NOARP) != 0, entry.Flags&unix.NTF_EXT_LEARNED != 0, entry.FlagsExt != 0:
		return node{}, nil // somebody else manages the entry
	case entry.State == unix.NUD_REACHABLE && entry.Confirmed < fresh:
		return node{verdict: reach.NeighbourAlive}, nil
	case entry.State == unix.NUD_REACHABLE:
		return node{reach.NeighbourAlive, 1}, probe
	case entry.State == unix.NUD_STALE, entry.State == unix.NUD_DELAY:
		return node{n.verdict, 1}, probe
	case entry.State == unix.NUD_PROBE:
		return node{n.verdict, n.unanswered + 1}, nil
	}
	// Traffic turns FAILED into INCOMPLETE at once, so both count.
	if n.unanswered >= deadLooks {
		n.verdict = reach.NeighbourDead
	}
	return node{n.verdict, n.unanswered + 1}, &netlink.Neigh{Flags: unix.NTF_USE}
}
