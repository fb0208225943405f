package addr

import (
	"fmt"
	"net/netip"
)

// RemovalAdvice says what to do about a VIP that is on an interface although headgate did not put it there. It never advises deleting an
// address without which the interface has no other of that family, because that may cut the administrator off.
func RemovalAdvice(vip netip.Prefix, iface string, interfaceByAddress map[netip.Addr]string) string {
	if hasOtherAddress(interfaceByAddress, iface, vip.Addr()) {
		return fmt.Sprintf("if it is left over, run 'ip addr del %s dev %s' and remove it from the configuration that adds it; "+
			"if it is this host's own address, choose another VIP", vip, iface)
	}
	return fmt.Sprintf("%s has no other permanent address of this IP family, so keep it if it is this host's own: take it out of the VIPs "+
		"and pools in headgate.yaml, and set loadBalancer.onHosts to serve Services on it; if it is left over, log in through another "+
		"address before you remove it", iface)
}

func hasOtherAddress(interfaceByAddress map[netip.Addr]string, iface string, than netip.Addr) bool {
	for ip, name := range interfaceByAddress {
		if name == iface && ip.IsGlobalUnicast() && ip.Is4() == than.Is4() && ip != than {
			return true
		}
	}
	return false
}
