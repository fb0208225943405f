package backup

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"headgate/config"
	"headgate/ops/setup"
)

// Host is the machine that is backed up or restored.
type Host struct {
	Root       string // "/", except in tests
	Hostname   string // up to the first dot
	Interfaces []setup.Interface
}

// ThisHost describes the machine that this process runs on.
func ThisHost() (Host, error) {
	hostname, err := os.Hostname()
	if err != nil {
		return Host{}, fmt.Errorf("read the hostname: %w", err)
	}
	hostname, _, _ = strings.Cut(hostname, ".")
	interfaces, err := setup.Interfaces()
	return Host{Root: "/", Hostname: hostname, Interfaces: interfaces}, err
}

// ownInterfaces returns the interfaces without the addresses that move between hosts. It drops the virtual IPs (VIPs) that the
// configuration lists, and the addresses of load balancers. The configuration does not list the latter, so it recognizes them as a /32 or
// /128 that comes after another address of the same family. For example, an interface with 10.0.0.5/24 and 10.0.0.80/32 keeps only the
// first address.
func (h Host) ownInterfaces(c config.Config) []setup.Interface {
	vips := c.VIP.IPs()
	var interfaces []setup.Interface
	for _, i := range h.Interfaces {
		own := setup.Interface{Name: i.Name}
		for _, address := range i.Addresses {
			sameFamily := func(p netip.Prefix) bool { return p.Addr().Is4() == address.Addr().Is4() }
			isLoadBalancerIP := address.IsSingleIP() && slices.ContainsFunc(own.Addresses, sameFamily)
			if !isLoadBalancerIP && !slices.Contains(vips, address.Addr()) {
				own.Addresses = append(own.Addresses, address)
			}
		}
		interfaces = append(interfaces, own)
	}
	return interfaces
}

func prefixesOf(interfaces []setup.Interface) []netip.Prefix {
	var all []netip.Prefix
	for _, i := range interfaces {
		all = append(all, i.Addresses...)
	}
	return all
}

func addressesOf(interfaces []setup.Interface) []netip.Addr {
	var all []netip.Addr
	for _, prefix := range prefixesOf(interfaces) {
		all = append(all, prefix.Addr())
	}
	return all
}
