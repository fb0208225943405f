package placement

import (
	"net/netip"
	"slices"

	"headgate/gateway/ipam"
)

// RefuseAddresses updates the addresses that must not be used as backends. They change while the daemon runs, for example when an
// interface gets an address, the API server's name resolves differently, or an edge host joins. The next build rechecks the endpoints
// of every upstream. The call does nothing if the lists are unchanged, including their order.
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

// rebuildDenyList recomputes the addresses that must not be used as backends. Every host denies the addresses of all load balancers,
// including those that another host currently announces.
func (st *Stage) renewDenyList() {
	o := st.Options
	o.VIPs = slices.Concat(o.VIPs, ipam.Addresses(st.ServiceAddresses))
	o.GatewayPorts = slices.Concat(o.GatewayPorts, st.Gateways.portNumbers)
	st.Denied = o.DenyList()
	st.policies.MarkAll()
	st.upstreams.MarkAll()
}
