package noderoutes

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"headgate/gateway/reach"
	"headgate/sync/backend/hostnet"
)

// The shortest prefix lengths that are accepted as the pod network of one node.
const minBits4, minBits6 = 12, 40

// routeValidator rejects routes to pods that could cut this host off from the network.
// The daemon already validates routes when it plans them. They are checked again here because the daemon parses untrusted cluster
// objects, and because the host's network may have changed when a stored route is restored after a reboot.
type routeValidator struct {
	host           reach.Host
	links          map[string]*netlink.LinkAttrs
	localAddresses map[netip.Addr]bool // this host's addresses and the virtual IPs (VIPs)
	protected      []protectedAddress  // sorted by address
}

// protectedAddress is an address that no route may cover.
type protectedAddress struct {
	address     netip.Addr
	description string // for error messages, such as "the default gateway"
}

func newRouteValidator(s hostnet.State, vips, otherEdgeHosts []netip.Addr) *routeValidator {
	v := &routeValidator{host: s.Host, links: linksByName(s), localAddresses: map[netip.Addr]bool{}}
	for _, a := range slices.Concat(s.Addresses, vips) {
		v.localAddresses[a] = true
	}
	protect := func(what string, addresses ...netip.Addr) {
		for _, a := range addresses {
			v.protected = append(v.protected, protectedAddress{a, what})
		}
	}
	protect("an address of this host", s.Addresses...)
	protect("a VIP", vips...)
	protect("another edge host", otherEdgeHosts...)
	protect("a name server of this host", s.Resolvers...)
	for _, d := range s.DefaultRoutes {
		protect("the default gateway", d.Via)
	}
	slices.SortStableFunc(v.protected, func(a, b protectedAddress) int { return a.address.Compare(b.address) })
	return v
}

func linksByName(s hostnet.State) map[string]*netlink.LinkAttrs {
	links := map[string]*netlink.LinkAttrs{}
	for _, l := range s.Links {
		links[l.Attrs().Name] = l.Attrs()
	}
	return links
}

func (v *routeValidator) validate(r reach.Route) (*netlink.LinkAttrs, error) {
	if err := checkWellFormed(r); err != nil {
		return nil, err
	}
	if err := v.checkNoConflict(r); err != nil {
		return nil, err
	}
	link := v.links[r.Interface]
	containsNode := func(n reach.Network) bool { return n.Interface == r.Interface && n.Prefix.Contains(r.Via) }
	usesTunnel := r.Tunnel != reach.Tunnel{}
	switch {
	case link == nil:
		return nil, fmt.Errorf("this host has no interface %q", r.Interface)
	case link.Flags&net.FlagUp == 0:
		return nil, fmt.Errorf("%s is down", r.Interface)
	case !slices.Contains(v.host.Addresses, r.Source):
		return nil, fmt.Errorf("the source %s is not a fixed address of this host", r.Source)
	case !usesTunnel && !slices.ContainsFunc(v.host.Networks, containsNode): // Without a tunnel, the node must be directly connected.
		return nil, fmt.Errorf("the node %s is not on a network of %s", r.Via, r.Interface)
	}
	return link, nil
}

func (v *routeValidator) checkNoConflict(r reach.Route) error {
	if v.localAddresses[r.Via] {
		return fmt.Errorf("the node's address %s belongs to this host or is a VIP", r.Via)
	}
	// v.protected is sorted, so it is enough to test one address: the lowest one that is not below the start of the pod network r.To.
	at, _ := slices.BinarySearchFunc(v.protected, r.To.Addr(), func(p protectedAddress, a netip.Addr) int { return p.address.Compare(a) })
	if at < len(v.protected) && r.To.Contains(v.protected[at].address) {
		return fmt.Errorf("%s covers %s, %s", r.To, v.protected[at].address, v.protected[at].description)
	}
	for _, n := range v.host.Networks {
		if n.Prefix.Overlaps(r.To) {
			return fmt.Errorf("%s overlaps %s, the network of %s", r.To, n.Prefix, n.Interface)
		}
	}
	return nil
}

func checkWellFormed(r reach.Route) error {
	firstPodAddress := r.To.Addr()
	minPrefixLength := minBits4
	if firstPodAddress.Is6() {
		minPrefixLength = minBits6
	}
	// A large prefix can start at a routable address and still include 169.254.0.0/16.
	coversLinkLocal := r.To.Contains(netip.AddrFrom4([4]byte{169, 254, 0, 0}))
	switch {
	case !r.To.IsValid() || r.To != r.To.Masked():
		return fmt.Errorf("the destination %s is not a network address", r.To)
	case r.To.Bits() < minPrefixLength:
		return fmt.Errorf("%s is too large for the pods of a node: the limit is /%d", r.To, minPrefixLength)
	case !isRoutableUnicast(firstPodAddress) || coversLinkLocal:
		return fmt.Errorf("%s holds loopback, link-local, multicast or unspecified addresses", r.To)
	case !isRoutableUnicast(r.Via):
		return fmt.Errorf("the node's address %s is not a routable unicast address", r.Via)
	case r.Via.Is6() != firstPodAddress.Is6() || r.Source.Is6() != firstPodAddress.Is6():
		return errors.New("the destination, the node and the source are not all in the same address family")
	case r.To.Contains(r.Via):
		return fmt.Errorf("%s covers %s, the node itself", r.To, r.Via)
	}
	return nil
}

// isRoutableUnicast is stricter than IsGlobalUnicast: it also rejects zones, 0.0.0.0/8, and ::/8, which contains the IPv4-mapped
// addresses.
func isRoutableUnicast(a netip.Addr) bool {
	return a.IsGlobalUnicast() && a.Zone() == "" && a.AsSlice()[0] != 0
}
