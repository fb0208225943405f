package bgp

import (
	"cmp"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/gateway/bgpconfig"
)

// site is how this host is connected to a peer.
type site struct {
	source netip.Addr
	// own holds this host's next hop in each family in which the interface of source has an address.
	own map[bgpconfig.Family]netip.Addr
	// link and nextHop are where packets to the peer go.
	link    int
	nextHop net.IP
	// distant is set if packets to the peer go through a gateway.
	distant bool
}

// locate asks the kernel for the way to a peer.
func locate(p bgpconfig.Peer) (site, error) {
	to := p.Address.Addr()
	routes, err := netlink.RouteGetWithOptions(to.AsSlice(), &netlink.RouteGetOptions{Oif: to.Zone(), SrcAddr: p.Source.AsSlice()})
	if err != nil || len(routes) == 0 {
		if p.Source.IsValid() {
			return site{}, failf(bgpconfig.Unreachable, "no route leads from %s to %s: check that the source is an address of this host, and the link", p.Source, to)
		}
		return site{}, failf(bgpconfig.Unreachable, "no route leads to %s: check the address and the link", to)
	}
	route := routes[0]
	at := site{source: cmp.Or(p.Source, addrOf(route.Src)), link: route.LinkIndex, nextHop: to.AsSlice()}
	if !at.source.IsValid() {
		return site{}, failf(bgpconfig.Unreachable, "this host has no address from which to reach %s", to)
	}
	if route.Gw != nil {
		if !p.Multihop && !p.Internal() {
			return site{}, failf(bgpconfig.Unreachable, "%s is not on a network of this host, but behind %s: write multihop: true, or check the address and the link", to, route.Gw)
		}
		at.nextHop = route.Gw
		at.distant = true
	}
	if at.source.Is6() && at.source.IsLinkLocalUnicast() {
		at.source = at.source.WithZone(to.Zone())
	}
	at.own, err = ownAddresses(at.source.WithZone(""))
	return at, err
}

// ownAddresses picks an address of each family from the interface that has the source. VIPs expire, so a permanent address comes first.
func ownAddresses(source netip.Addr) (map[bgpconfig.Family]netip.Addr, error) {
	all, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil && len(all) == 0 { // a list that was interrupted by a change is good enough
		return nil, err
	}
	own := map[bgpconfig.Family]netip.Addr{}
	if source.IsGlobalUnicast() || source.Is4() {
		own[bgpconfig.FamilyOf(source)] = source
	}
	at := slices.IndexFunc(all, func(a netlink.Addr) bool { return addrOf(a.IP) == source })
	if at < 0 {
		return own, nil
	}
	link := all[at].LinkIndex
	slices.SortStableFunc(all, func(a, b netlink.Addr) int { return cmp.Compare(b.ValidLft, a.ValidLft) })
	for _, a := range all {
		ip := addrOf(a.IP)
		const unfit = unix.IFA_F_DEPRECATED | unix.IFA_F_TEMPORARY | unix.IFA_F_DADFAILED
		const longestLifeOfVIP = 60 // seconds
		fit := a.LinkIndex == link && ip.IsGlobalUnicast() && a.Flags&unfit == 0 && a.ValidLft > longestLifeOfVIP
		if family := bgpconfig.FamilyOf(ip); fit && !own[family].IsValid() {
			own[family] = ip
		}
	}
	return own, nil
}

// nextHopIsSilent reports whether the neighbour towards the peer does not answer ARP or NDP.
func (at site) nextHopIsSilent() bool {
	neighbours, _ := netlink.NeighList(at.link, netlink.FAMILY_ALL) // without the list nothing is known
	return slices.ContainsFunc(neighbours, func(n netlink.Neigh) bool {
		return n.IP.Equal(at.nextHop) && n.State&(netlink.NUD_INCOMPLETE|netlink.NUD_FAILED) != 0
	})
}

func addrOf(ip net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(ip)
	return a.Unmap()
}
