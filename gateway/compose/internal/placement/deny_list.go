package placement

import (
	"net/netip"
	"slices"

	"headgate/gateway/ipam"
)

// RefuseAddresses replaces Options.OwnAddresses, APIServers and EdgeAddresses, which change while a daemon runs: an
// interface gets an address, the name of the API server resolves to another one, an edge host joins. The next Build looks at the
// peers of every upstream again. Equal lists, in equal order, cost nothing.
func (st *Stage) RefuseAddresses(own, apiServers, edge []netip.Addr) {
	o := &st.Options
	if slices.Equal(own, o.OwnAddresses) && slices.Equal(apiServers, o.APIServers) && slices.Equal(edge, o.EdgeAddresses) {
		return
	}
	o.OwnAddresses = slices.Clone(own)
	o.APIServers = slices.Clone(apiServers)
	o.EdgeAddresses = slices.Clone(edge)
	st.Inputs.DirtyStreams = true
	st.renewDenyList()
}

// renewDenyList also refuses the addresses of load balancers, on every host and not only on their owner.
func (st *Stage) renewDenyList() {
	o := st.Options
	o.VIPs = slices.Concat(o.VIPs, ipam.Addresses(st.ServiceAddresses))
	o.GatewayPorts = slices.Concat(o.GatewayPorts, st.Gateways.portNumbers)
	st.Denied = o.DenyList()
	st.policies.MarkAll()
	st.upstreams.MarkAll()
}
