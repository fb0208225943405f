package compose

import (
	"net/netip"
	"slices"

	"headgate/gateway/ipam"
	"headgate/gateway/reach"
)

// refuse makes the list of the addresses that no request is sent to.
func (o Options) refuse() *reach.List {
	return reach.New(reach.Config{
		AllowLoopback: o.AllowLoopback, Deny: o.Deny, Allow: o.Allow, Own: o.OwnAddresses, APIServers: o.APIServers,
		VIPs: o.VIPs, Edge: slices.Concat(o.EdgeAddresses, o.PublicAddresses), GatewayPorts: o.GatewayPorts,
	})
}

// RefuseAddresses replaces Options.OwnAddresses, APIServers and EdgeAddresses, which change while a daemon runs: an
// interface gets an address, the name of the API server resolves to another one, an edge host joins. The next Build looks at the
// peers of every upstream again. Equal lists, in equal order, cost nothing.
func (b *Builder) RefuseAddresses(own, apiServers, edge []netip.Addr) {
	o := &b.options
	if slices.Equal(own, o.OwnAddresses) && slices.Equal(apiServers, o.APIServers) && slices.Equal(edge, o.EdgeAddresses) {
		return
	}
	o.OwnAddresses, o.APIServers, o.EdgeAddresses = slices.Clone(own), slices.Clone(apiServers), slices.Clone(edge)
	b.inputs.dirtyStreams = true
	b.renewDenyList()
}

// renewDenyList also refuses the addresses of load balancers, on every host and not only on their owner.
func (b *Builder) renewDenyList() {
	o := b.options
	o.VIPs = slices.Concat(o.VIPs, ipam.Addresses(b.streams.addresses))
	o.GatewayPorts = slices.Concat(o.GatewayPorts, b.gateways.portNumbers)
	b.refuse = o.refuse()
	b.markPolicies()
	for id, out := range b.upstreams {
		if out.ref.policy == byURL {
			b.inputs.dirtyServices[keyOfName(out.ref.service.Name)] = struct{}{}
		}
		b.dirtyUpstreams[id] = struct{}{}
	}
}
