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
	for _, p := range m.Gateways.Ports {
		if _, pooled := d.Addresses[p.Address.Addr()]; !pooled {
			continue
		}
		for _, l := range slices.Backward(m.Listeners) { // Go backwards, so that a specific address is tried before 0.0.0.0 or ::.
			if l.Covers(p.Address) && l.Scheme == p.Scheme {
				if open(Key{p.Address, model.TCP}); l.HTTP3 {
					open(Key{p.Address, model.UDP})
				}
				break
			}
		}
	}
}
