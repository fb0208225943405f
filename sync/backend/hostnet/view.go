package hostnet

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/gateway/reach"
)

// Call newStateBuilder, addAddresses, addRoute for each route, and sortedState, in that order.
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
		if l.Attrs().EncapType == "none" {
			builder.Tunnels = append(builder.Tunnels, l.Attrs().Name)
		}
	}
	slices.Sort(builder.Tunnels)
	return builder
}

func (builder *stateBuilder) addAddresses(addresses []netlink.Addr) {
	const (
		unusable   = unix.IFA_F_TENTATIVE | unix.IFA_F_DADFAILED
		lastResort = unix.IFA_F_SECONDARY | unix.IFA_F_DEPRECATED // for IPv6, the bit IFA_F_SECONDARY marks a temporary address
	)
	// Move the last-resort addresses to the end, so that the others are preferred as sources.
	slices.SortStableFunc(addresses, func(a, b netlink.Addr) int { return cmp.Compare(a.Flags&lastResort, b.Flags&lastResort) })
	for _, a := range addresses {
		ip := Addr(a.IP)
		if !ip.IsGlobalUnicast() || builder.vips[ip] || isServiceVIP(a) {
			continue
		}
		builder.Addresses = append(builder.Addresses, ip)
		if a.Flags&unusable != 0 { // Duplicate address detection is still running or has failed, so the address cannot be a source.
			continue
		}
		builder.sourcesByLinkIndex[a.LinkIndex] = append(builder.sourcesByLinkIndex[a.LinkIndex], ip)
		if prefix := Prefix(a.IPNet); !prefix.IsSingleIP() {
			builder.addNetwork(prefix, a.LinkIndex, ip)
		}
	}
}

func (builder *stateBuilder) addNetwork(prefix netip.Prefix, linkIndex int, source netip.Addr) {
	link := builder.Links[linkIndex]
	if link == nil || link.Attrs().RawFlags&unix.IFF_LOOPBACK != 0 || builder.hasNetwork(prefix, link.Attrs().Name) {
		return
	}
	builder.Networks = append(builder.Networks, reach.Network{
		Prefix: prefix, Interface: link.Attrs().Name, Source: source, Down: link.Attrs().RawFlags&unix.IFF_LOWER_UP == 0,
	})
}

func (builder *stateBuilder) hasNetwork(prefix netip.Prefix, iface string) bool {
	return slices.ContainsFunc(builder.Networks, func(n reach.Network) bool { return n.Prefix == prefix && n.Interface == iface })
}

func (builder *stateBuilder) addRoute(r netlink.Route) {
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
			builder.addForeignRoute(to, r)
		}
	case r.Protocol == Protocol:
		builder.OwnRoutes = append(builder.OwnRoutes, r)
	default:
		builder.addForeignRoute(to, r)
	}
}

func (builder *stateBuilder) addForeignRoute(to netip.Prefix, kernelRoute netlink.Route) {
	foreign := reach.ForeignRoute{
		To: to, Via: Addr(kernelRoute.Gw), Protocol: kernelRoute.Protocol.String(), Metric: kernelRoute.Priority,
		Discards: kernelRoute.Type != unix.RTN_UNICAST,
	}
	if kernelRoute.Table != unix.RT_TABLE_MAIN {
		foreign.Table = kernelRoute.Table
	}
	if via, ok := kernelRoute.Via.(*netlink.Via); ok { // a gateway of the other family (RFC 8950)
		foreign.Via = Addr(via.Addr)
	}
	if link := builder.Links[kernelRoute.LinkIndex]; link != nil && !foreign.Discards {
		foreign.Interface = link.Attrs().Name
		foreign.Source = builder.sourceAddress(foreign, kernelRoute)
	}
	switch {
	case to.Bits() == 0:
		builder.DefaultRoutes = append(builder.DefaultRoutes, foreign)
	case foreign.Via.IsValid() || foreign.Discards:
		builder.Routes = append(builder.Routes, foreign)
	default:
		builder.addOnLinkRoute(foreign, kernelRoute)
	}
}

func (builder *stateBuilder) addOnLinkRoute(foreign reach.ForeignRoute, kernelRoute netlink.Route) {
	if builder.hasNetwork(foreign.To, foreign.Interface) {
		return // The usual case: an address such as 192.0.2.5/24 has already revealed this network.
	}
	if foreign.To.Contains(foreign.Source) {
		// The host has an address in this network, but with another prefix length. For example, DHCPv6 assigns 2001:db8::5/128,
		// and a router advertisement adds the route to 2001:db8::/64.
		if !foreign.To.IsSingleIP() {
			builder.addNetwork(foreign.To, kernelRoute.LinkIndex, foreign.Source)
		}
		return
	}
	if !builder.belongsToSkippedAddress(foreign, kernelRoute) {
		builder.Routes = append(builder.Routes, foreign)
	}
}

// belongsToSkippedAddress reports whether an on-link route exists only because of an address that addAddresses has skipped: a VIP, or an
// address that is not usable yet. For example, the VIP 198.51.100.7/24 makes the kernel add a route to 198.51.100.0/24, which
// disappears when the VIP moves.
func (builder *stateBuilder) belongsToSkippedAddress(foreign reach.ForeignRoute, kernelRoute netlink.Route) bool {
	if builder.vips[Addr(kernelRoute.Src)] {
		return true
	}
	if kernelRoute.Protocol != unix.RTPROT_KERNEL {
		return false
	}
	// The kernel has added this route for one of the host's addresses. addOnLinkRoute has already handled the networks of usable addresses,
	// so that address was probably skipped:
	//   - An IPv6 route does not name its address, so assume that it was.
	//   - For an IPv4 route, assume it only if the route has no usable source address.
	return foreign.To.Addr().Is6() || !foreign.Source.IsValid()
}

func (builder *stateBuilder) sourceAddress(foreign reach.ForeignRoute, kernelRoute netlink.Route) netip.Addr {
	if routeSource := Addr(kernelRoute.Src); routeSource.IsGlobalUnicast() && !builder.vips[routeSource] {
		return routeSource
	}
	for _, n := range builder.Networks {
		if n.Interface == foreign.Interface && n.Prefix.Contains(foreign.Via) && n.Source.Is6() == foreign.To.Addr().Is6() {
			return n.Source
		}
	}
	var firstOfFamily netip.Addr
	for _, a := range builder.sourcesByLinkIndex[kernelRoute.LinkIndex] {
		if foreign.To.Contains(a) {
			return a
		}
		if a.Is6() == foreign.To.Addr().Is6() {
			firstOfFamily = cmp.Or(firstOfFamily, a)
		}
	}
	return firstOfFamily
}

func (builder *stateBuilder) sortedState() State {
	builder.dropHiddenRoutes()
	slices.SortFunc(builder.Addresses, netip.Addr.Compare)
	builder.Addresses = slices.Compact(builder.Addresses)
	slices.SortFunc(builder.Networks, func(a, b reach.Network) int {
		return cmp.Or(a.Prefix.Compare(b.Prefix), cmp.Compare(a.Interface, b.Interface))
	})
	// Sort stably, because among equal routes the kernel prefers the one that it lists first.
	order := func(a, b reach.ForeignRoute) int { return cmp.Or(a.To.Compare(b.To), cmp.Compare(a.Metric, b.Metric)) }
	slices.SortStableFunc(builder.Routes, order)
	slices.SortStableFunc(builder.DefaultRoutes, order)
	return builder.State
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
