package hostnet

import (
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Routers returns the next hops of the default routes, or nil if the routes cannot be read. A link-local address has its zone.
func Routers() (list []netip.Addr) {
	host, _ := Read(nil)
	for _, route := range host.DefaultRoutes {
		if route.Via.IsLinkLocalUnicast() {
			list = append(list, route.Via.WithZone(route.Interface))
		} else if route.Via.IsValid() {
			list = append(list, route.Via)
		}
	}
	return list
}

// RouterConfirmedSince reports whether the kernel's neighbour table shows a sign of life from a default router after the given time.
func RouterConfirmedSince(since time.Time) bool {
	const allLinks, ageUnit = 0, 10 * time.Millisecond
	routers := Routers()
	neighbours, _ := netlink.NeighList(allLinks, netlink.FAMILY_ALL) // An unreadable table confirms nothing.
	return slices.ContainsFunc(neighbours, func(n netlink.Neigh) bool {
		isRouter := slices.ContainsFunc(routers, func(a netip.Addr) bool { return a.WithZone("") == Addr(n.IP) })
		return isRouter && n.State == unix.NUD_REACHABLE && time.Duration(n.Confirmed)*ageUnit < time.Since(since)
	})
}

// HasLinkTo reports whether there is a route to the destination, and its interface has a carrier.
func HasLinkTo(destination netip.Addr) bool {
	routes, err := netlink.RouteGet(destination.AsSlice())
	if err != nil || len(routes) == 0 {
		return false
	}
	link, err := netlink.LinkByIndex(routes[0].LinkIndex)
	return err == nil && link.Attrs().RawFlags&unix.IFF_LOWER_UP != 0
}
