package remotemetrics

import (
	"fmt"
	"net"
	"net/netip"
	"strings"

	"headgate/config"
)

// checkAddress fails if the metrics listener is configured with another machine's address, for example in a copied configuration.
// Opening the port would not fail, because gateway hosts set the sysctl ip_nonlocal_bind. A virtual IP (VIP) is accepted even while
// another host owns it.
func checkAddress(listen string, vips []config.VIPGroup) error {
	address, err := netip.ParseAddrPort(listen)
	if err != nil {
		return fmt.Errorf("metrics.remote.listen: %w", err)
	}
	ip := address.Addr().Unmap().WithZone("")
	if ip.IsUnspecified() || ip.IsLoopback() {
		return nil
	}
	local, err := net.InterfaceAddrs()
	if err != nil {
		return fmt.Errorf("list the addresses of this host: %w", err)
	}
	var accepted []string
	for _, a := range local {
		accepted = append(accepted, a.String())
	}
	for _, group := range vips {
		accepted = append(accepted, group.Addresses...)
	}
	for _, text := range accepted {
		withoutLength, _, _ := strings.Cut(text, "/")
		if a, err := netip.ParseAddr(withoutLength); err == nil && a.Unmap() == ip {
			return nil
		}
	}
	return fmt.Errorf("no interface has the address %s; set metrics.remote.listen to an address of this host and restart the daemon", ip)
}
