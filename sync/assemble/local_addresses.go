package assemble

import (
	"net/netip"
	"slices"

	"headgate/gateway/compose"
	"headgate/sync/backend/hostnet"
)

// LocalAddresses returns the addresses at which clients' packets for the published addresses arrive on this host. own lists all
// addresses of the host. It returns nil unless loadBalancer.onHosts is set.
func LocalAddresses(options *compose.Options, own []netip.Addr) (local []netip.Addr) {
	published := options.OnHosts.Published
	for _, a := range published {
		if slices.Contains(own, a) || slices.Contains(options.VIPs, a) {
			local = append(local, a)
		}
	}
	// With 1:1 NAT, the host has none of them. Clients then arrive on the interface that leads to the published address.
	for _, a := range published {
		if !slices.ContainsFunc(local, func(found netip.Addr) bool { return found.Is4() == a.Is4() }) {
			if source := hostnet.SourceFor(a); source.IsGlobalUnicast() {
				local = append(local, source)
			}
		}
	}
	return local
}
