package hostnet

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/gateway/reach"
)

// stateBuilder assembles a State, which describes this host's addresses, networks and routes, from netlink dumps. Call newStateBuilder,
// addAddresses, addRoute for each route, and sortedState, in that order.
//
// The State leaves out virtual IP addresses (VIPs), because they can move to another host at any time.
type stateBuilder struct {
	State
	vips               map[netip.Addr]bool
	sourcesByLinkIndex map[int][]netip.Addr // usable source addresses by link index, the preferred one first
}

func newStateBuilder(links []netlink.Link, vips map[netip.Addr]bool) *stateBuilder {
	builder := &stateBuilder{State: State{Links: map[int]netlink.Link{}}, vips: vips, sourcesByLinkIndex: map[int][]netip.Addr{}}
	for _, l := range links {
		builder.Links[l.Attrs().Index] = l
	}
	return builder
}

func (s *stateBuilder) addAddresses(addresses []netlink.Addr) {
	const (
		unusable   = unix.IFA_F_TENTATIVE | unix.IFA_F_DADFAILED
		lastResort = unix.IFA_F_SECONDARY | unix.IFA_F_DEPRECATED // for IPv6, the bit IFA_F_SECONDARY marks a temporary address
	)
	// Move the last-resort addresses to the end, so that the others are preferred as sources.
	slices.SortStableFunc(addresses, func(a, b netlink.Addr) int { return cmp.Compare(a.Flags&lastResort, b.Flags&lastResort) })
	for _, a := range addresses {
		ip := Addr(a.IP) // Addr and Prefix convert to the types of net/netip.
		if !ip.IsGlobalUnicast() || s.vips[ip] || isServiceVIP(a) {
			continue
		}
		s.Addresses = append(s.Addresses, ip)
		if a.Flags&unusable != 0 {
			continue
		}
		s.sourcesByLinkIndex[a.LinkIndex] = append(s.sourcesByLinkIndex[a.LinkIndex], ip)
		if prefix := Prefix(a.IPNet); !prefix.IsSingleIP() {
			s.addNetwork(prefix, a.LinkIndex, ip)
		}
	}
}

// addNetwork records a directly connected network, unless it is on loopback or already known.
func (s *stateBuilder) addNetwork(prefix netip.Prefix, index int, source netip.Addr) {
	link := s.Links[index]
	if link == nil || link.Attrs().RawFlags&unix.IFF_LOOPBACK != 0 || s.hasNetwork(prefix, link.Attrs().Name) {
		return
	}
	s.Networks = append(s.Networks, reach.Network{
		Prefix: prefix, Interface: link.Attrs().Name, Source: source, Down: link.Attrs().RawFlags&unix.IFF_LOWER_UP == 0,
	})
}

func (s *stateBuilder) hasNetwork(prefix netip.Prefix, iface string) bool {
	return slices.ContainsFunc(s.Networks, func(n reach.Network) bool { return n.Prefix == prefix && n.Interface == iface })
}

func (s *stateBuilder) addRoute(r netlink.Route) {
	to := Prefix(r.Dst)
	if !to.IsValid() {
		return
	}
	if ip := to.Addr(); ip.IsLinkLocalUnicast() || ip.IsMulticast() || ip.IsLoopback() {
		return
	}
	switch {
	case len(r.MultiPath) > 0: // record each next hop as a separate route; r is a copy, so it can be overwritten for each hop
		for _, hop := range r.MultiPath {
			r.LinkIndex = hop.LinkIndex
			r.Gw = hop.Gw
			r.Via = hop.Via
			s.addForeignRoute(to, r)
		}
	case r.Protocol == Protocol: // installed by headgate
		s.OwnRoutes = append(s.OwnRoutes, r)
	default:
		s.addForeignRoute(to, r)
	}
}

// addForeignRoute classifies a route that headgate has not installed: as a default route, a connected network, or an ordinary route.
func (s *stateBuilder) addForeignRoute(to netip.Prefix, r netlink.Route) {
	// Discards is set for routes of types such as blackhole and unreachable.
	foreign := reach.ForeignRoute{
		To: to, Via: Addr(r.Gw), Protocol: r.Protocol.String(), Metric: r.Priority, Discards: r.Type != unix.RTN_UNICAST,
	}
	if via, ok := r.Via.(*netlink.Via); ok { // a gateway of the other family (RFC 8950)
		foreign.Via = Addr(via.Addr)
	}
	if link := s.Links[r.LinkIndex]; link != nil && !foreign.Discards {
		foreign.Interface = link.Attrs().Name
		foreign.Source = s.sourceAddress(foreign, r)
	}
	switch {
	case to.Bits() == 0:
		s.DefaultRoutes = append(s.DefaultRoutes, foreign)
	case foreign.Via.IsValid() || foreign.Discards:
		s.Routes = append(s.Routes, foreign)
	default:
		s.addOnLinkRoute(foreign, r)
	}
}

// addOnLinkRoute classifies a route without a gateway, such as "192.0.2.0/24 dev eth0".
func (s *stateBuilder) addOnLinkRoute(foreign reach.ForeignRoute, r netlink.Route) {
	if s.hasNetwork(foreign.To, foreign.Interface) {
		return // The usual case: an address such as 192.0.2.5/24 has already revealed this network.
	}
	if foreign.To.Contains(foreign.Source) {
		// The host has an address in this network, but with another prefix length. For example, DHCPv6 assigns 2001:db8::5/128,
		// and a router advertisement adds the route to 2001:db8::/64.
		if !foreign.To.IsSingleIP() {
			s.addNetwork(foreign.To, r.LinkIndex, foreign.Source)
		}
		return
	}
	if !s.belongsToSkippedAddress(foreign, r) {
		s.Routes = append(s.Routes, foreign)
	}
}

// belongsToSkippedAddress reports whether an on-link route exists only because of an address that addAddresses has skipped: a VIP, or an
// address that is not usable yet. For example, the VIP 198.51.100.7/24 makes the kernel add a route to 198.51.100.0/24, which
// disappears when the VIP moves.
func (s *stateBuilder) belongsToSkippedAddress(foreign reach.ForeignRoute, r netlink.Route) bool {
	if s.vips[Addr(r.Src)] {
		return true
	}
	if r.Protocol != unix.RTPROT_KERNEL {
		return false
	}
	// The kernel has added this route for one of the host's addresses. The caller has already handled the networks of usable addresses, so
	// this one probably belongs to a skipped address. For IPv6 that must be assumed, because the route does not name its address. For IPv4 it
	// is assumed only if the route has no usable source address.
	return foreign.To.Addr().Is6() || !foreign.Source.IsValid()
}

// sourceAddress returns the address from which this host would send over a route. It prefers the route's src attribute, then the
// host's address in the gateway's network, then an address within the destination, and last any address of the link.
func (s *stateBuilder) sourceAddress(foreign reach.ForeignRoute, r netlink.Route) netip.Addr {
	if routeSource := Addr(r.Src); routeSource.IsGlobalUnicast() && !s.vips[routeSource] {
		return routeSource
	}
	for _, n := range s.Networks {
		if n.Interface == foreign.Interface && n.Prefix.Contains(foreign.Via) && n.Source.Is6() == foreign.To.Addr().Is6() {
			return n.Source
		}
	}
	var firstOfFamily netip.Addr
	for _, a := range s.sourcesByLinkIndex[r.LinkIndex] {
		if foreign.To.Contains(a) {
			return a
		}
		if a.Is6() == foreign.To.Addr().Is6() {
			firstOfFamily = cmp.Or(firstOfFamily, a)
		}
	}
	return firstOfFamily
}

func (s *stateBuilder) sortedState() State {
	slices.SortFunc(s.Addresses, netip.Addr.Compare)
	s.Addresses = slices.Compact(s.Addresses)
	slices.SortFunc(s.Networks, func(a, b reach.Network) int {
		return cmp.Or(a.Prefix.Compare(b.Prefix), cmp.Compare(a.Interface, b.Interface))
	})
	// Sort stably, because among equal routes the kernel prefers the one that it lists first.
	order := func(a, b reach.ForeignRoute) int { return cmp.Or(a.To.Compare(b.To), cmp.Compare(a.Metric, b.Metric)) }
	slices.SortStableFunc(s.Routes, order)
	slices.SortStableFunc(s.DefaultRoutes, order)
	return s.State
}

// isServiceVIP recognizes the VIPs of Services and Gateways. They are allocated at run time, and so are not in stateBuilder.vips.
//
// headgate adds such an address as a /32 or /128, with the flag noprefixroute and a limited lifetime. On a network interface, that lifetime
// is at most a minute. On loopback it can be longer, because the address must outlast the draining of connections.
func isServiceVIP(a netlink.Addr) bool {
	const loopbackIndex = 1
	const maxLifetimeSeconds = 60
	hasNoPrefixRoute := a.Flags&unix.IFA_F_NOPREFIXROUTE != 0
	isPermanent := a.Flags&unix.IFA_F_PERMANENT != 0
	if !Prefix(a.IPNet).IsSingleIP() || !hasNoPrefixRoute || isPermanent {
		return false
	}
	return a.ValidLft <= maxLifetimeSeconds || a.LinkIndex == loopbackIndex
}
