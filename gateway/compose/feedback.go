package compose

import (
	"net/netip"

	"headgate/gateway/compose/internal/placement"
	"headgate/gateway/forward"
	"headgate/gateway/reach"
)

// A build does no I/O, so the daemon uses the methods in this file to pass in facts about nginx, the host and the network. Each call
// takes effect in the next build.

// StoreRegexVerdicts records whether the proxy can compile the patterns in Result.UnvalidatedRegexes.
// verdicts maps each pattern to its compile error, or to "" if the pattern is valid.
func (b *Builder) StoreRegexVerdicts(verdicts map[string]string) {
	b.intake.StoreRegexVerdicts(verdicts)
}

// RejectProfile records that `nginx -t` rejected a profile, which is a set of proxy settings in nginx.conf such as buffer sizes. The
// routes that use the profile then return 503 and get the problem ConfigRejected. The call is ignored for the default profile, whose
// name is "", and if Options.ProfileName is nil.
func (b *Builder) RejectProfile(profileName, reason string) {
	b.RejectProfileOfChanges(profileName, reason)
	// Mark every unit for rebuilding. A unit is a host of Ingresses, or a Gateway API route.
	for u := range b.units {
		b.state.Inputs.MarkUnit(u)
	}
}

// RejectProfileOfChanges is a cheaper RejectProfile that affects only the hosts that are built again anyway. It is for a Builder whose
// model is not served, such as that of the webhook.
func (b *Builder) RejectProfileOfChanges(profileName, reason string) {
	b.routing.RejectProfileWithoutRebuild(profileName, reason)
}

// ForbidBackendAddresses updates the addresses that must not be used as backends. It replaces Options.OwnAddresses, APIServers and
// EdgeAddresses, which can change while the daemon runs.
func (b *Builder) ForbidBackendAddresses(own, apiServers, edge []netip.Addr) {
	b.placement.RefuseAddresses(own, apiServers, edge)
}

// DenyList returns the addresses that no request is sent to. The pointer changes only when the list does.
func (b *Builder) DenyList() *reach.DenyList { return b.state.DeniedAddresses }

// RefusePorts replaces the addresses on which this host cannot listen, each with its reason. Listeners that need them serve nothing.
func (b *Builder) RefusePorts(reasons map[netip.AddrPort]string) { b.placement.RefusePorts(reasons) }

// TakenPort describes another program that uses the address of a UDP listener.
type TakenPort = placement.TakenPort

// ReportTakenUDP replaces the ports of Result.UDPPorts that other programs on this host use. They are reported as problems.
func (b *Builder) ReportTakenUDP(taken map[netip.AddrPort]TakenPort) {
	b.placement.ReportTakenUDP(taken)
}

// SetReachability sets the table that says how the pods of each node are reached, for example directly or through a NodePort. It reports
// whether the result of the next build may change.
func (b *Builder) SetReachability(table *reach.Table, nodeProblems []reach.Problem) bool {
	return b.upstreams.SetReachability(table, nodeProblems)
}

// UseDirectVerdicts sets which ports the hosts can serve with direct server return. The map must not change afterwards.
func (b *Builder) UseDirectVerdicts(verdicts map[forward.Key]forward.Verdict) {
	b.streams.UseDirectVerdicts(verdicts)
}
