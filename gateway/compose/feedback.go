package compose

import (
	"net/netip"

	"headgate/gateway/compose/internal/placement"
	"headgate/gateway/forward"
	"headgate/gateway/model"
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
// name is "". It is also ignored if the Builder creates no named profiles, which is the case if Options.ProfileName is nil.
func (b *Builder) RejectProfile(profileName, reason string) {
	b.RejectProfileOfChanges(profileName, reason)
	for u := range b.eachBuildUnit {
		b.state.Inputs.MarkUnit(u)
	}
}

// RejectProfileOfChanges is a cheaper form of RejectProfile. It triggers no rebuild, so the rejection affects only the hosts that a later
// change rebuilds. That is enough for a Builder that only validates objects, such as the Builder of the admission webhook.
func (b *Builder) RejectProfileOfChanges(profileName, reason string) {
	b.routing.RejectProfileWithoutRebuild(profileName, reason)
}

// ForbidBackendAddresses updates the addresses that must not be used as backends: those of this host, of the Kubernetes API servers, and of
// the other edge hosts. They start as Options.OwnAddresses, APIServers and EdgeAddresses, but can change while the daemon runs.
func (b *Builder) ForbidBackendAddresses(own, apiServers, edge []netip.Addr) {
	b.placement.RefuseAddresses(own, apiServers, edge)
}

// UseLocalAddresses updates Options.OnHosts.Local, which can change while the daemon runs.
func (b *Builder) UseLocalAddresses(local []netip.Addr) { b.placement.UseLocalAddresses(local) }

// DenyList returns the addresses that no request is sent to. The pointer changes only when the list does.
func (b *Builder) DenyList() *reach.DenyList { return b.state.DeniedAddresses }

// RefusePorts sets the addresses on which this host cannot listen, each with its reason. Listeners that need them serve nothing.
func (b *Builder) RefusePorts(reasons map[netip.AddrPort]string) { b.placement.RefusePorts(reasons) }

// TakenPort describes another program that uses the address of a UDP listener.
type TakenPort = placement.TakenPort

// ReportTakenUDP sets which ports of Result.UDPPorts other programs on this host are using. The next build reports them as problems.
func (b *Builder) ReportTakenUDP(taken map[netip.AddrPort]TakenPort) {
	b.placement.ReportTakenUDP(taken)
}

// KeepUpstreams makes builds include the endpoints of these upstreams, even if no route uses them. nil ends that.
func (b *Builder) KeepUpstreams(ids []model.UpstreamID) { b.upstreams.Keep(ids) }

// SetReachability sets the table that says how the pods of each node are reached. It reports whether the result of the next build may
// change.
func (b *Builder) SetReachability(table *reach.Table, nodeProblems []reach.Problem) bool {
	return b.upstreams.SetReachability(table, nodeProblems)
}

// UseDirectVerdicts sets, for each forwarded port, whether all edge hosts can serve it with direct server return. The caller must not
// change the map afterwards.
func (b *Builder) UseDirectVerdicts(verdicts map[forward.Key]forward.Verdict) {
	b.streams.UseDirectVerdicts(verdicts)
}
