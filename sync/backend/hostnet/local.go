package hostnet

import (
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// IsLocal reports whether the kernel delivers packets for the address to this host.
func IsLocal(a netip.Addr) bool {
	routes, err := netlink.RouteGet(a.AsSlice())
	return err == nil && len(routes) > 0 && routes[0].Type == unix.RTN_LOCAL
}

// SourceFor returns the source address that this host uses for a destination, or the zero value if there is no route.
func SourceFor(destination netip.Addr) (source netip.Addr) {
	if routes, err := netlink.RouteGet(destination.AsSlice()); err == nil && len(routes) > 0 {
		source, _ = netip.AddrFromSlice(routes[0].Src)
	}
	return source.Unmap()
}
