package placement

import (
	"maps"
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
)

// conditions holds every changeable input of a placement, apart from the listeners, their Secrets and their routes.
type conditions struct {
	users          []portUser // the oldest first
	refusedPorts   map[netip.AddrPort]string
	takenUDP       map[netip.AddrPort]TakenPort
	runsKubernetes bool
	customTLS      bool // Some Ingress host has its own client CA or ciphers.
}

// portUser is a Gateway, which has a site, or a LoadBalancer Service or port map, which has streams.
type portUser struct {
	key       claim.Key
	site      *site
	streams   []claim.Stream
	allocated []netip.Addr
	onHosts   bool // allocated has the hosts' own addresses
}

func (st *Stage) ingressHasCustomTLS() bool { return len(st.ingresses.HostTLS().Servers) > 0 }

func (st *Stage) currentConditions() conditions {
	c := conditions{
		refusedPorts: st.refusedPorts, takenUDP: st.TakenUDP, runsKubernetes: st.runsKubernetes(), customTLS: st.ingressHasCustomTLS(),
	}
	served := map[claim.Key][]model.ServiceAddress{}
	for _, lease := range st.Leases {
		served[lease.Owner] = lease.Served
	}
	needsOwnPort := func(stream claim.Stream) bool { return stream.On != claim.OnGateway }
	for _, e := range slices.SortedFunc(maps.Keys(st.Inputs.WithStreams), core.CompareAge) {
		key := e.Parsed.Key()
		if gatewaySite := st.Gateways.Sites[key]; gatewaySite != nil {
			c.users = append(c.users, portUser{key: key, site: gatewaySite})
		} else if e.Served != nil && slices.ContainsFunc(e.Served.Streams, needsOwnPort) {
			local, onHosts := st.AddressesOnHosts[key]
			allocated := append(ipam.IPsOf(served[key]), local...)
			c.users = append(c.users, portUser{key: key, streams: e.Served.Streams, allocated: allocated, onHosts: onHosts})
		}
	}
	return c
}
