package vipd

import (
	"maps"
	"net/netip"
	"slices"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/internal/wakeup"
	"headgate/vip/speaker"
)

// drainableVIPs lists the virtual IPs (VIPs) whose open connections the drainer keeps alive when they move to another host. To drain an
// address, the old owner keeps it on its loopback interface, and the new owner forwards the packets of old connections to the old owner.
// The list is immutable once it has been stored in drainer.current.
type drainableVIPs struct {
	addressesByVIP map[string][]netip.Addr // addresses by VIP name
	interfaceByVIP map[string]string       // network interface by VIP name
	allAddresses   []netip.Addr            // the addresses of all VIPs, including those that are not drained
}

// setGroups rebuilds the list from the VIPs in headgate.yaml (d.configured) and the given groups. A group is a VIP made of Service
// addresses. A Service address is only drained if it is announced by ARP, and a local process such as nginx accepts TCP connections on it.
func (d *drainer) setGroups(groups []speaker.VIP, services map[forward.Key]*forward.Service) {
	hasLocalTCPService := map[netip.Addr]bool{}
	for key, s := range services {
		if s.Local && key.Transport == model.TCP {
			hasLocalTCPService[key.Address.Addr()] = true
		}
	}
	next := &drainableVIPs{
		addressesByVIP: maps.Clone(d.configured.addressesByVIP),
		interfaceByVIP: maps.Clone(d.configured.interfaceByVIP),
		allAddresses:   slices.Clone(d.configured.allAddresses),
	}
	for _, g := range groups {
		for _, a := range g.Addresses {
			next.allAddresses = append(next.allAddresses, a.IP)
			if hasLocalTCPService[a.IP] && !g.Mode.BGP() {
				// Clip forces a copy, because the list may be shared with the configured VIPs.
				next.addressesByVIP[g.Name] = append(slices.Clip(next.addressesByVIP[g.Name]), a.IP)
				next.interfaceByVIP[g.Name] = a.Interface
			}
		}
	}
	old := d.current.Swap(next)
	if !maps.Equal(old.interfaceByVIP, next.interfaceByVIP) {
		wakeup.Send(d.interfacesChanged)
	}
}

func (d *drainer) addresses(vip string) []netip.Addr { return d.current.Load().addressesByVIP[vip] }

// filterDraining returns the given addresses that this host is currently draining.
func (d *drainer) filterDraining(addresses []netip.Addr) []netip.Addr {
	// d.kernel is nil if draining is turned off. KeptUntil returns the time at which the draining of an address ends.
	isNotDraining := func(a netip.Addr) bool { return d.kernel == nil || d.kernel.KeptUntil(a).IsZero() }
	return slices.DeleteFunc(slices.Clone(addresses), isNotDraining)
}

// stopDraining ends the draining of the addresses immediately, and removes them from the loopback interface.
func (d *drainer) stopDraining(addresses []netip.Addr) error {
	if d.kernel == nil || len(addresses) == 0 {
		return nil
	}
	return d.kernel.Expire(addresses)
}
