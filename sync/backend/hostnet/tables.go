package hostnet

import (
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/gateway/reach"
)

// tablesBeforeMain returns the routing tables that the kernel consults for every packet before the main one, such as Tailscale's table 52.
func tablesBeforeMain(rules []netlink.Rule) (tables []int) {
	for _, rule := range rules { // The kernel lists them by priority.
		selectsPackets := rule.Src != nil || rule.Dst != nil || rule.Mark != 0 || rule.Mask != nil || rule.Tos != 0 || rule.IifName != "" ||
			rule.OifName != "" || rule.Invert || rule.Dport != nil || rule.Sport != nil || rule.IPProto != 0 || rule.UIDRange != nil ||
			rule.SuppressPrefixlen >= 0 || rule.SuppressIfgroup >= 0
		switch {
		case selectsPackets || rule.Table == unix.RT_TABLE_LOCAL || rule.Table == unix.RT_TABLE_UNSPEC:
		case rule.Table == unix.RT_TABLE_MAIN:
			return tables
		default:
			tables = append(tables, rule.Table)
		}
	}
	return tables
}

// isUsedBeforeMain leaves out a default route. It comes with exceptions, such as those of an exit node, which only the kernel can apply.
func isUsedBeforeMain(route netlink.Route, tables []int) bool {
	return slices.Contains(tables, route.Table) && route.Type != unix.RTN_THROW && Prefix(route.Dst).Bits() > 0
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
