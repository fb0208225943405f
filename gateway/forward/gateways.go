package forward

import (
	"slices"

	"headgate/gateway/model"
)

// openProxyPorts lets traffic reach nginx on the ports of Gateways. d.Addresses holds the addresses that were allocated from a pool. On
// those addresses, the kernel blocks every port that has no entry in d.Services. So each Gateway port on which nginx listens gets an entry
// for TCP, and another for UDP if the port has HTTP/3.
//
// The entries are Local, which means that the kernel delivers their packets to this host instead of forwarding them to pods.
func (d Desired) openProxyPorts(m *model.Model) {
	if m.Gateways == nil {
		return
	}
	open := func(key Key) { d.Services[key] = &Service{Key: key, Local: true} }
	for _, port := range m.Gateways.Ports {
		if _, pooled := d.Addresses[port.Address.Addr()]; !pooled {
			continue
		}
		// Find nginx's listener for the port. The listeners are sorted by address, so going backwards tries a specific address before 0.0.0.0 or
		// ::.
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
