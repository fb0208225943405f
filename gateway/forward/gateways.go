package forward

import (
	"slices"

	"headgate/gateway/model"
)

// openProxyPorts adds a local Service for each Gateway port on which nginx listens, and a UDP Service if the port has HTTP/3.
// On an address that was allocated from a pool, the kernel blocks every port that has no Service.
func (d Desired) openProxyPorts(m *model.Model) {
	if m.Gateways == nil {
		return
	}
	open := func(key Key) { d.Services[key] = &Service{Key: key, Local: true} }
	for _, port := range m.Gateways.Ports {
		if _, pooled := d.Addresses[port.Address.Addr()]; !pooled {
			continue
		}
		// Find nginx's listener for the port.
		for _, listener := range slices.Backward(m.Listeners) { // Go backwards, so that a specific address is tried before 0.0.0.0 or ::.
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
