package placement

import (
	"net/netip"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/attach"
	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/ingresshost"
	"headgate/gateway/compose/internal/rulehost"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
)

// Stage assigns addresses and ports to Gateways and LoadBalancer Services. Its slices and maps are replaced, never changed in place, so
// Inherit and AddTo can share them without copying.
type Stage struct {
	*core.State

	certs     *certs.Stage
	upstreams *upstream.Stage
	policies  *attach.Stage
	ingresses *ingresshost.Stage
	rules     *rulehost.Stage

	Gateways Gateways
	// ServiceAddresses lists the assigned addresses that are being served.
	Leases           []ipam.Lease
	ServiceAddresses []model.ServiceAddress
	Freed            ipam.History
	// AddressesOnHosts has the local addresses of each Service that uses the hosts' own addresses. Such a Service has no lease.
	AddressesOnHosts map[claim.Key][]netip.Addr
	// MetalLB holds all address pools, from MetalLB's objects and from the configuration.
	MetalLB ipam.MetalLB
	// localLeasedAddresses lists the addresses on this host's interfaces that come from current or recently ended leases.
	localLeasedAddresses []netip.Addr
	// refusedPorts maps each port that this host cannot open to the reason. The daemon finds that out, and tells the builder.
	refusedPorts map[netip.AddrPort]string
	// TakenUDP holds the UDP ports that other programs use. It also comes from the daemon.
	TakenUDP map[netip.AddrPort]TakenPort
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

func (st *Stage) Inherit(from *Stage) {
	st.Leases = from.Leases
	st.Freed = from.Freed
	st.localLeasedAddresses = from.localLeasedAddresses
	st.refusedPorts = from.refusedPorts
	st.TakenUDP = from.TakenUDP
}

func (st *Stage) AddTo(m *model.Model) {
	m.Listeners = st.ModelListeners()
	m.ServiceAddresses = st.ServiceAddresses
	m.BGPPeering = st.MetalLB.Peering
}
