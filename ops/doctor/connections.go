package doctor

import (
	"net/netip"
	"slices"

	"headgate/config"
)

// VIPConnections counts the established connections from clients to the listeners on the VIPs.
func VIPConnections(c config.Config) (int, error) { return Established(toVIPs(c)) }

// toVIPs matches the local addresses of such connections.
func toVIPs(c config.Config) func(netip.AddrPort) bool {
	ports := map[uint16]bool{}
	for _, a := range slices.Concat(c.Listeners.HTTP, c.Listeners.HTTPS) {
		ports[a.Port()] = true
	}
	vips := map[netip.Addr]bool{}
	for _, g := range c.VIP.All() {
		for _, text := range g.Addresses {
			if p, err := config.ParseVIP(text); err == nil {
				vips[p.Addr()] = true
			}
		}
	}
	return func(local netip.AddrPort) bool { return ports[local.Port()] && vips[local.Addr()] }
}
