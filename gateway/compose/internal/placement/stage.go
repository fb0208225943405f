package placement

import (
	"net/netip"

	"headgate/gateway/compose/internal/attach"
	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/ingresshost"
	"headgate/gateway/compose/internal/rulehost"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
)

// Stage holds the allocated addresses and the placed listeners. Its lists and maps are replaced, never changed in place.
type Stage struct {
	*core.State
	certs     *certs.Stage
	upstreams *upstream.Stage
	policies  *attach.Stage
	ingresses *ingresshost.Stage
	rules     *rulehost.Stage

	Gateways Gateways
	// Leases has the addresses of each object that asks for some, and ServiceAddresses lists those that are served.
	Leases           []ipam.Lease
	ServiceAddresses []model.ServiceAddress
	// Freed lists the addresses that objects have given up.
	Freed ipam.History
	// MetalLB has all pools, including those of the configuration.
	MetalLB ipam.MetalLB
	// leasedHere are the addresses of this host that come from present or past leases.
	leasedHere []netip.Addr
	// refusedPorts and TakenUDP are what the daemon has found out about the ports of this host.
	refusedPorts map[netip.AddrPort]string
	TakenUDP     map[netip.AddrPort]TakenPort
}

// New returns the stage as it is before the first build.
func New(
	state *core.State, certificates *certs.Stage, upstreams *upstream.Stage, policies *attach.Stage,
	ingresses *ingresshost.Stage, rules *rulehost.Stage,
) *Stage {
	return &Stage{
		State:     state,
		certs:     certificates,
		upstreams: upstreams,
		policies:  policies,
		ingresses: ingresses,
		rules:     rules,
	}
}

// Inherit copies the leases, and what is known about the ports of this host, from the stage of another builder.
func (st *Stage) Inherit(from *Stage) {
	st.Leases = from.Leases
	st.Freed = from.Freed
	st.leasedHere = from.leasedHere
	st.refusedPorts = from.refusedPorts
	st.TakenUDP = from.TakenUDP
}

// AddTo sets the sockets of a model, and the addresses that the hosts announce.
func (st *Stage) AddTo(m *model.Model) {
	m.Listeners = st.ModelListeners()
	m.ServiceAddresses = st.ServiceAddresses
	m.Peering = st.MetalLB.Peering
}
