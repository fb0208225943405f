package config

import (
	"fmt"
	"net/netip"
	"slices"
)

// RoutedBlock is an entry of vip.routed. It declares that the network's router forwards a block of service addresses to one of
// headgate's virtual IPs (VIPs), for example {to: 198.51.100.0/28, via: 192.0.2.10}.
type RoutedBlock struct {
	To  string `mapstructure:"to" json:"To"`
	Via string `mapstructure:"via" json:"Via"`
}

func (v VIP) RoutedTo(a netip.Addr) (vip netip.Addr, routed bool) {
	for _, block := range v.Routed {
		if to, err := netip.ParsePrefix(block.To); err == nil && to.Contains(a) {
			vip, err = netip.ParseAddr(block.Via)
			return vip, err == nil
		}
	}
	return vip, false
}

func (v *checker) validateRoutedBlocks(section *VIP) {
	var blocks []netip.Prefix
	for i, block := range section.Routed {
		key := fmt.Sprintf("vip.routed[%d]", i)
		to, err := netip.ParsePrefix(block.To)
		switch {
		case err != nil || to.Addr().Is4In6():
			v.fail(key+".to", "%q is not a network: write one such as 198.51.100.0/28", block.To)
			continue
		case to != to.Masked():
			v.fail(key+".to", "%s is not the first address of its network: write %s", to, to.Masked())
		case slices.ContainsFunc(blocks, to.Overlaps):
			v.fail(key+".to", "%s overlaps an earlier block: list each address once", to)
		}
		blocks = append(blocks, to)
		via, _ := netip.ParseAddr(block.Via) // an invalid address matches no VIP, and is reported below
		isVia := func(text string) bool {
			vip, err := ParseVIP(text)
			return err == nil && vip.Addr() == via
		}
		containsVia := func(g VIPGroup) bool { return slices.ContainsFunc(g.Addresses, isVia) }
		if !slices.ContainsFunc(section.All(), containsVia) {
			v.fail(key+".via", "%q is not a VIP: write the address from vip.addresses or vip.groups to which the router sends %s",
				block.Via, to)
		} else if via.Is4() != to.Addr().Is4() {
			v.fail(key+".via", "%s and %s are of different IP families: write a VIP of the same family", via, to)
		}
	}
}
