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

// peerPath describes how this host reaches a BGP peer, according to the kernel's routing table.
type site struct {
	source netip.Addr
	// localAddresses holds at most one address of each family from the interface that has source. These addresses are announced as the
	// next hops of this host's routes.
	own map[bgpconfig.Family]netip.Addr
	// linkIndex and nextHop are the outgoing interface and the next hop for packets to the peer.
	link    int
	nextHop net.IP
	// distant is set if packets to the peer go through a gateway.
	distant bool
}

// findPeerPath looks up the kernel's route to a peer. It rejects an external peer behind a gateway unless multihop is configured.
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

// pickLocalAddresses picks one address of each family from the interface that has source. It must avoid virtual IP addresses (VIPs),
// which can move to another host. VIPs are configured with a short lifetime, so it prefers the address with the longest lifetime.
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

// nextHopIsSilent reports whether the next hop towards the peer fails to respond to ARP or NDP.
func (at site) nextHopIsSilent() bool {
	neighbours, _ := netlink.NeighList(at.link, netlink.FAMILY_ALL) // on an error, the empty list yields false
	return slices.ContainsFunc(neighbours, func(n netlink.Neigh) bool {
		return n.IP.Equal(at.nextHop) && n.State&(netlink.NUD_INCOMPLETE|netlink.NUD_FAILED) != 0
	})
}

func addrOf(ip net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(ip)
	return a.Unmap()
}
