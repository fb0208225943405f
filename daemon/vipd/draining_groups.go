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

// drainableVIPs lists the virtual IPs (VIPs) whose open connections the drainer keeps alive when they move to another host. The list is
// immutable once it has been stored in drainer.current.
type drainableVIPs struct {
	addressesByVIP map[string][]netip.Addr
	interfaceByVIP map[string]string
	allAddresses   []netip.Addr // the addresses of all VIPs, including those that are not drained
}

// A group is a VIP made of Service addresses. A Service address is only drained if it is announced by ARP, and a local process such as
// nginx accepts TCP connections on it.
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

func (d *drainer) filterDraining(addresses []netip.Addr) []netip.Addr {
	isNotDraining := func(a netip.Addr) bool { return d.kernel == nil || d.kernel.KeptUntil(a).IsZero() }
	return slices.DeleteFunc(slices.Clone(addresses), isNotDraining)
}

// releaseForwardedAddresses ends the drain of the Service addresses that only the kernel forwards. The cleanup after a crash cannot tell
// them from the others, and keeps all.
func (d *drainer) releaseForwardedAddresses() {
	current := d.current.Load()
	isDrainable := map[netip.Addr]bool{}
	for _, addresses := range current.addressesByVIP {
		for _, a := range addresses {
			isDrainable[a] = true
		}
	}
	forwarded := slices.DeleteFunc(d.filterDraining(current.allAddresses), func(a netip.Addr) bool { return isDrainable[a] })
	if err := d.stopDraining(forwarded); err != nil {
		d.log.Warn("addresses of Services stay on the loopback interface for vip.keepFlows", "err", err)
	}
}

func (d *drainer) stopDraining(addresses []netip.Addr) error {
	if d.kernel == nil || len(addresses) == 0 {
		return nil
	}
	return d.kernel.Expire(addresses)
}
