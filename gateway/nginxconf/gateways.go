package nginxconf

import (
	"slices"

	"headgate/gateway/model"
)

// sharesSocket reports whether a listener of a Gateway or an Ingress class uses the socket of a wildcard listener on the same port.
// Its listen directive must then have no socket options, because nginx would try to bind a second socket and fail.
func (c conf) sharesSocket(l model.Listener) bool {
	forGatewayOrClass := l.OpenedBy != "" || c.classOf(l) != ""
	if !forGatewayOrClass {
		return false
	}
	return slices.ContainsFunc(c.listeners, func(other model.Listener) bool {
		return other.Address != l.Address && other.Covers(l.Address)
	})
}

// gatewayOnlyAddresses lists the addresses that serve only Gateways. They go into nginx.conf, because Lua needs them right after a reload,
// before the daemon has sent the new routes.
func (c conf) gatewayOnlyAddresses() []name {
	var all []name
	for _, l := range c.listeners {
		if l.OpenedBy != "" {
			all = append(all, name(l.Address.String()))
		}
	}
	return all
}

func needsClientHelloPhase(g *model.Gateways) bool {
	return g != nil && slices.ContainsFunc(g.Listeners, func(l *model.PortListener) bool {
		isTLSListener, verifiesClients := l.Stream, l.Clients != nil
		return isTLSListener || verifiesClients
	})
}
