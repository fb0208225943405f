package forward

import (
	"net/netip"
	"slices"

	"headgate/gateway/model"
)

// Withhold closes nginx's ports on the given addresses of Gateways. It also leaves out such an address if no other port remains on it.
func (d Desired) Withhold(m *model.Model, addresses []netip.Addr) {
	if len(addresses) == 0 {
		return
	}
	for _, port := range m.Gateways.Ports {
		if !slices.Contains(addresses, port.Address.Addr()) {
			continue
		}
		for _, key := range []Key{{port.Address, model.TCP}, {port.Address, model.UDP}} {
			if service := d.Services[key]; service != nil && service.Local {
				delete(d.Services, key)
			}
		}
	}
	inUse := map[netip.Addr]bool{}
	for key := range d.Services {
		inUse[key.Address.Addr()] = true
	}
	for _, a := range addresses {
		if !inUse[a] {
			delete(d.Addresses, a)
		}
	}
}

// openProxyPorts lets traffic reach nginx on the ports of Gateways. On pool addresses, the kernel blocks every port that has no entry in
// d.Services.
func (d Desired) openProxyPorts(m *model.Model) {
	if m.Gateways == nil {
		return
	}
	open := func(key Key) { d.Services[key] = &Service{Key: key, Local: true} }
	for _, port := range m.Gateways.Ports {
		if _, pooled := d.Addresses[port.Address.Addr()]; !pooled {
			continue
		}
		// The listeners are sorted by address, so going backwards tries a specific address before 0.0.0.0 or ::.
		for _, listener := range slices.Backward(m.Listeners) {
			if listener.Covers(port.Address) && listener.Scheme == port.Scheme {
				open(Key{port.Address, model.TCP})
				if listener.HTTP3 {
					open(Key{port.Address, model.UDP})
				}
				break
			}
		}
	}
}
