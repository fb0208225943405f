// Package connections counts the clients that a drained host still serves.
package connections

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"headgate/config"
	"headgate/internal/process"
)

// Counts are the established client connections to the HTTP and HTTPS ports of the configured virtual IP addresses (VIPs). On a host
// without VIPs, they are those to any of its addresses except loopback.
type Counts struct {
	Open int
	// Cut are those whose VIP has left the host. No packet reaches them, but their sockets stay until a timeout.
	Cut int
}

// Count reads the sockets of this network namespace.
func Count(c config.Config) (Counts, error) {
	own, err := net.InterfaceAddrs()
	if err != nil {
		return Counts{}, fmt.Errorf("list the host's addresses: %w", err)
	}
	isHere := map[netip.Addr]bool{} // has all VIPs as its keys
	if !c.UsesVIPs() {
		for _, a := range own {
			if prefix, err := netip.ParsePrefix(a.String()); err == nil && !prefix.Addr().IsLoopback() {
				isHere[prefix.Addr()] = true
			}
		}
	}
	for _, vip := range c.VIP.IPs() {
		isHere[vip] = slices.ContainsFunc(own, func(a net.Addr) bool { return a.(*net.IPNet).IP.Equal(vip.AsSlice()) })
	}
	return countSockets(isHere, slices.Concat(c.Listeners.HTTP, c.Listeners.HTTPS))
}

func countSockets(isHere map[netip.Addr]bool, listeners []netip.AddrPort) (counts Counts, _ error) {
	ports := map[uint16]bool{}
	for _, a := range listeners {
		ports[a.Port()] = true
	}
	err := process.VisitTCPSockets(func(s process.Socket) bool {
		switch isOpen, isVIP := isHere[s.Local.Addr().Unmap()]; {
		case !isVIP || !ports[s.Local.Port()] || s.State != process.TCPEstablished:
		case isOpen:
			counts.Open++
		default:
			counts.Cut++
		}
		return true
	})
	return counts, err
}
