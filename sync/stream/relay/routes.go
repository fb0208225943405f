package relay

import (
	"cmp"
	"net/netip"
	"strings"

	"headgate/gateway/model"
)

// The relay is a TCP and UDP proxy. It serves a Table of routes, called streams, and keeps a service with the runtime state of each.
// If a TLS stream shares its port with HTTPS, nginx accepts the connection and hands it over to the relay. nginx then names a
// "target": either the hostname of a passthrough Ingress, or a Gateway's TLS listener.

// listenerPrefix marks a target that is the ID of a Gateway's TLS listener.
const listenerPrefix = "@"

// gatewayListener is a TLS listener of a Gateway on one of its addresses.
type gatewayListener struct {
	id      model.ListenerID
	address netip.AddrPort
}

// tlsRoutes maps a listener and a server name pattern to the index of a stream in Table.Streams.
type tlsRoutes map[gatewayListener]map[model.HostName]int

func tlsRoutesOf(streams []Stream) tlsRoutes {
	routes := tlsRoutes{}
	for i, s := range streams {
		key := gatewayListener{s.Listener, s.Address}
		for _, name := range s.ServerNames {
			if routes[key] == nil {
				routes[key] = make(map[model.HostName]int, len(s.ServerNames))
			}
			routes[key][name] = i
		}
	}
	return routes
}

// findHandoverService returns the service for a connection that nginx hands over, or nil. local is the address to which the client
// connected. For a Gateway listener, the server name in the ClientHello selects the TLSRoute.
func (r *relay) findHandoverService(target string, local netip.AddrPort, hello []byte) *service {
	id, isListener := strings.CutPrefix(target, listenerPrefix)
	if !isListener {
		// Look for the Ingress's host on the exact address, and then on the wildcard address (0.0.0.0 or [::]) with the same port.
		key := model.ParseHostKey(target) // the hostname, which may be followed by an IngressClass
		host := key.Name
		// A class is named only if it has its own addresses. A stream on the wildcard address belongs to another class, so do not use it.
		if key.Class != "" {
			return r.handoverServices[local][host]
		}
		return cmp.Or(r.handoverServices[local][host], r.handoverServices[wildcard(local)][host])
	}
	// The target is a Gateway's listener. Find its routes, again first for the exact address and then for the wildcard address.
	names := r.tlsRoutesByListener[gatewayListener{model.ListenerID(id), local}]
	if names == nil {
		names = r.tlsRoutesByListener[gatewayListener{model.ListenerID(id), wildcard(local)}]
	}
	name, err := serverName(hello)
	if err != nil {
		return nil
	}
	for pattern := range model.ServerNamePatterns(name) { // the name itself, then ever wider wildcards
		if at, found := names[pattern]; found {
			return r.currentServices[at] // the services have the same order as Table.Streams
		}
	}
	return nil
}
