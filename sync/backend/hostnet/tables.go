package hostnet

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/gateway/reach"
	"headgate/internal/realtime"
)

// earlierTable is a routing table that the kernel consults before the main one, such as Tailscale's table 52.
type earlierTable struct {
	routes []netlink.Route
	// bypassed has the destinations of the rules that lead past the table, with the zero prefix for any destination.
	bypassed []netip.Prefix
	thrown   []netip.Prefix // the destinations of its throw routes
}

// tablesBeforeMain returns the tables whose rules apply to every packet, by their number.
func tablesBeforeMain(rules []netlink.Rule) map[int]*earlierTable {
	tables := map[int]*earlierTable{}
	var bypassed []netip.Prefix
	for _, rule := range rules { // The kernel lists them by priority.
		selectsPackets := rule.Src != nil || rule.Dst != nil || rule.Mark != 0 || rule.Mask != nil || rule.Tos != 0 || rule.IifName != "" ||
			rule.OifName != "" || rule.Invert || rule.Dport != nil || rule.Sport != nil || rule.IPProto != 0 || rule.UIDRange != nil ||
			rule.SuppressPrefixlen >= 0 || rule.SuppressIfgroup >= 0
		mayLeadToMain := rule.Table == unix.RT_TABLE_MAIN || rule.Goto >= 0
		switch {
		case rule.Table == unix.RT_TABLE_MAIN && !selectsPackets:
			return tables
		case mayLeadToMain && rule.Invert:
			bypassed = append(bypassed, netip.Prefix{})
		case mayLeadToMain && rule.Mark == 0: // A mark selects a VPN's own packets, and none for pods.
			bypassed = append(bypassed, Prefix(rule.Dst))
		case !selectsPackets && rule.Table != unix.RT_TABLE_LOCAL && rule.Table != unix.RT_TABLE_UNSPEC && tables[rule.Table] == nil:
			tables[rule.Table] = &earlierTable{bypassed: slices.Clone(bypassed)}
		}
	}
	return tables
}

func (t *earlierTable) add(route netlink.Route) {
	if route.Type == unix.RTN_THROW {
		t.thrown = append(t.thrown, Prefix(route.Dst))
	} else {
		t.routes = append(t.routes, route)
	}
}

// hasExceptions reports whether some packets for a route's destination may reach the main table, which only the kernel can decide. A
// default route, such as that of an exit node, is assumed to have exceptions.
func (t *earlierTable) hasExceptions(to netip.Prefix) bool {
	return to.Bits() <= 0 ||
		slices.ContainsFunc(t.bypassed, func(p netip.Prefix) bool { return !p.IsValid() || p.Overlaps(to) }) ||
		slices.ContainsFunc(t.thrown, func(p netip.Prefix) bool { return p.Bits() >= to.Bits() && p.Overlaps(to) })
}

// addEarlierRoutes leaves out the routes with exceptions, because headgate's own routes may work in spite of them.
func (builder *stateBuilder) addEarlierRoutes(tables map[int]*earlierTable) {
	for _, number := range slices.Sorted(maps.Keys(tables)) {
		for _, route := range tables[number].routes {
			realtime.Yield()
			if !tables[number].hasExceptions(Prefix(route.Dst)) {
				builder.addRoute(route)
			}
		}
	}
}

// dropHiddenRoutes removes the routes of the main table that an earlier table covers.
func (builder *stateBuilder) dropHiddenRoutes() {
	earlier := map[netip.Prefix]bool{}
	for _, r := range builder.Routes {
		if r.Table != 0 {
			earlier[r.To] = true
		}
	}
	if len(earlier) == 0 {
		return
	}
	builder.Routes = slices.DeleteFunc(builder.Routes, func(r reach.ForeignRoute) bool {
		for bits := r.To.Bits(); r.Table == 0 && bits > 0; bits-- {
			if earlier[netip.PrefixFrom(r.To.Addr(), bits).Masked()] {
				return true
			}
		}
		return false
	})
}
