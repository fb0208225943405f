package forward

import (
	"slices"

	"headgate/gateway/model"
)

// openProxyPorts lets clients reach the proxy at the ports of Gateways. All other ports of a service address are closed.
func (d Desired) openProxyPorts(m *model.Model) {
	if m.Gateways == nil {
		return
	}
	open := func(key Key) { d.Services[key] = &Service{Key: key, Local: true} }
	for _, p := range m.Gateways.Ports {
		if _, pooled := d.Addresses[p.Address.Addr()]; !pooled {
			continue
		}
		for _, l := range slices.Backward(m.Listeners) { // the unspecified address last
			if l.Covers(p.Address) && l.Scheme == p.Scheme {
				if open(Key{p.Address, model.TCP}); l.HTTP3 {
					open(Key{p.Address, model.UDP})
				}
				break
			}
		}
	}
}
