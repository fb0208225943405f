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
type peerPath struct {
	source netip.Addr // the local address of the session
	// localAddresses holds at most one address of each family, taken from the interface to which the source address belongs. These addresses
	// are announced as the next hops of this host's routes.
	localAddresses map[bgpconfig.Family]netip.Addr
	linkIndex      int
	nextHop        net.IP
	viaGateway     bool
}

func findPeerPath(p bgpconfig.Peer) (peerPath, error) {
	peerAddress := p.Address.Addr()
	routes, err := netlink.RouteGetWithOptions(peerAddress.AsSlice(),
		&netlink.RouteGetOptions{Oif: peerAddress.Zone(), SrcAddr: p.Source.AsSlice()})
	if err != nil || len(routes) == 0 {
		if p.Source.IsValid() {
			return peerPath{}, newFault(bgpconfig.Unreachable,
				"no route leads from %s to %s: check the link, and that the source is an address of this host", p.Source, peerAddress)
		}
		return peerPath{}, newFault(bgpconfig.Unreachable, "no route leads to %s: check the address and the link", peerAddress)
	}
	route := routes[0]
	path := peerPath{source: cmp.Or(p.Source, addrOf(route.Src)), linkIndex: route.LinkIndex, nextHop: peerAddress.AsSlice()}
	if !path.source.IsValid() {
		return peerPath{}, newFault(bgpconfig.Unreachable, "this host has no address from which to reach %s", peerAddress)
	}
	if route.Gw != nil {
		if !p.Multihop && !p.IsIBGP() {
			return peerPath{}, newFault(bgpconfig.Unreachable,
				"%s is not on a network of this host, but behind %s: write multihop: true, or check the address and the link", peerAddress, route.Gw)
		}
		path.nextHop = route.Gw
		path.viaGateway = true
	}
	if path.source.Is6() && path.source.IsLinkLocalUnicast() {
		path.source = path.source.WithZone(peerAddress.Zone())
	}
	path.localAddresses, err = pickLocalAddresses(path.source.WithZone(""))
	return path, err
}

// pickLocalAddresses picks one address of each family, from the interface that has the source address. It must avoid virtual IP addresses
// (VIPs), which can move to another host. headgate adds VIPs with a short lifetime, so this function skips short-lived addresses, and
// prefers the address with the longest lifetime.
func pickLocalAddresses(source netip.Addr) (map[bgpconfig.Family]netip.Addr, error) {
	all, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil && len(all) == 0 { // a list that was interrupted by a change is good enough
		return nil, err
	}
	picked := map[bgpconfig.Family]netip.Addr{}
	// For its own family, use the source address itself, unless it is an IPv6 address that is not global, such as a link-local one.
	if source.IsGlobalUnicast() || source.Is4() {
		picked[bgpconfig.FamilyOf(source)] = source
	}
	sourcePosition := slices.IndexFunc(all, func(a netlink.Addr) bool { return addrOf(a.IP) == source })
	if sourcePosition < 0 {
		return picked, nil
	}
	linkIndex := all[sourcePosition].LinkIndex
	slices.SortStableFunc(all, func(a, b netlink.Addr) int { return cmp.Compare(b.ValidLft, a.ValidLft) })
	for _, a := range all {
		ip := addrOf(a.IP)
		if a.LinkIndex != linkIndex || !ip.IsGlobalUnicast() {
			continue
		}
		const unusableFlags = unix.IFA_F_DEPRECATED | unix.IFA_F_TEMPORARY | unix.IFA_F_DADFAILED
		const maxVIPLifetime = 60 // seconds
		if a.Flags&unusableFlags != 0 || a.ValidLft <= maxVIPLifetime {
			continue
		}
		if family := bgpconfig.FamilyOf(ip); !picked[family].IsValid() {
			picked[family] = ip
		}
	}
	return picked, nil
}

func (path peerPath) nextHopIsSilent() bool {
	neighbours, _ := netlink.NeighList(path.linkIndex, netlink.FAMILY_ALL) // on an error, the empty list yields false
	return slices.ContainsFunc(neighbours, func(n netlink.Neigh) bool {
		return n.IP.Equal(path.nextHop) && n.State&(netlink.NUD_INCOMPLETE|netlink.NUD_FAILED) != 0
	})
}

func addrOf(ip net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(ip)
	return a.Unmap()
}
