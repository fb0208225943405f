package compose

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/l4"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/gateway/sorted"
)

type (
	// Check asks for active health checks of the peers of one upstream.
	Check = upstream.Check
	// DirectReturn says which ports use direct server return.
	DirectReturn = l4.DirectReturn
)

// Result is the outcome of one build: the model, the problems, and what the daemon must find out for the next build.
type Result struct {
	Model *model.Model
	// Problems are sorted and hold nothing twice.
	Problems []problem.Problem
	// Served are the objects that are meant for this gateway, by kind and sorted: their status is ours.
	Served map[string][]snapshot.Key
	// ListedClasses has the class of each served Ingress whose class is in the configuration's ingressClasses.
	ListedClasses map[snapshot.Key]string
	// Shadowed are those of Served that another controller still owns. Nothing about them is written to the cluster.
	Shadowed map[string][]snapshot.Key
	// Report holds the statuses of the source that is a claim.Reporter, or is nil.
	Report claim.Report
	// Policies has all EdgePolicies, sorted by key.
	Policies []*edgepolicy.Status
	// Providers are the values of type provider.Provider that are to be fetched, sorted; the answers belong into Snapshot.Providers.
	Providers []*model.Shared
	// Leases are the addresses of the objects that ask for some, the oldest object first, and Pools where they come from.
	Leases []ipam.Lease
	Pools  []ipam.Pool
	Direct DirectReturn
	// RefusedPorts are those of RefusePorts that a listener still needs.
	RefusedPorts map[netip.AddrPort]string
	// ForwardedPorts are those of TCP listeners on the hosts' own addresses. RefusePorts may name them, too.
	ForwardedPorts []netip.AddrPort
	// UDPPorts are those of UDP listeners on the hosts' own addresses, and TakenUDP is what ReportTakenUDP said of them.
	UDPPorts []netip.AddrPort
	TakenUDP map[netip.AddrPort]TakenPort
	// ClosedStreams are not in the model until they have peers.
	ClosedStreams []*model.Stream
	// ExternalNames are to be resolved, sorted; the answers belong into Snapshot.Resolutions.
	ExternalNames []string
	// Checks are the active health checks to be run, sorted by upstream; the answers belong into Snapshot.Verdicts.
	Checks sorted.List[*Check]
	// Backends are what the planner of gateway/reach has to find ways for, sorted by upstream. Its answer belongs into UseWays, and
	// Ways is the one that this build has used.
	Backends sorted.List[*reach.Backend]
	Ways     *reach.Table
	// FailingServices are the verdicts that were passed to WithServiceVerdicts.
	FailingServices []reach.ServiceVerdict
	// PeerSecrets are the Secrets that objects name for TLS to their peers or for authentication, sorted. A source that does not read
	// all Secrets reads these.
	PeerSecrets []snapshot.Key
	// CertificateSecrets are the other Secrets that are named for certificates and may have type Opaque, sorted. They are read likewise.
	CertificateSecrets []snapshot.Key
	// Orders are the names that need a certificate from ACME, sorted. The certificates belong into Snapshot.Secrets, under claim.IssuedKey.
	Orders []claim.Order
	// CertificatesChange is when a certificate next becomes valid or runs out. A build from then on may choose other certificates, even
	// for the same snapshot. It is zero if there is no such moment.
	CertificatesChange time.Time
	// ConfigMaps are those that objects name, sorted. A source need not read others.
	ConfigMaps []snapshot.Key
	// UnknownRegexes are to be checked by the proxy, sorted; until LearnRegexes their routes are held back:
	// the last good version of the object is served, else 503.
	UnknownRegexes []string
}

// With gives the result with more problems. r is not changed.
func (r *Result) With(problems []problem.Problem) *Result {
	next := *r
	next.Problems = slices.Concat(r.Problems, problems)
	slices.SortFunc(next.Problems, problem.Compare)
	next.Problems = slices.Compact(next.Problems)
	return &next
}

// IsShadowed reports whether an object is among Shadowed.
func (r *Result) IsShadowed(o problem.Object) bool {
	_, found := slices.BinarySearchFunc(r.Shadowed[o.Kind], snapshot.Key{Namespace: o.Namespace, Name: o.Name}, snapshot.Key.Compare)
	return found
}

// Services says how the peers of each backend are reached.
func (r *Result) Services() []reach.ServiceReport {
	reports := make([]reach.ServiceReport, 0, r.Backends.Len())
	for b := range r.Backends.All() {
		if b.Cluster == "" || b.HomeOnly == "" {
			reports = append(reports, r.Ways.Describe(b, r.Model.UpstreamNamed(b.Upstream)))
		}
	}
	return reports
}

// result collects what the stages have built.
func (b *Builder) result(s *snapshot.Snapshot) *Result {
	open, closed := b.streams.Streams()
	m := &model.Model{Streams: open, HostTLS: b.ingresses.HostTLS()}
	m.LoginDomains = b.references.loginDomains
	b.placement.AddTo(m)
	b.conflicts.AddTo(m)
	b.routing.AddTo(m)
	b.upstreams.AddTo(m)
	b.certs.AddTo(m)

	direct := b.streams.PlanDirectReturn()
	b.state.AllProblems.Set("faults", "", faultProblems(s.Faults))
	problems := problem.ExplainForbiddenSecrets(b.state.AllProblems.List(), s.SecretGrants)
	gateways := &b.placement.Gateways
	report, secrets, configMaps := b.intake.Report(claim.Findings{Problems: problems, Placements: gateways.Placements})
	return &Result{
		Model:              m,
		Problems:           problems,
		Served:             b.state.Inputs.Served.Sorted(),
		ListedClasses:      b.state.Inputs.ListedClasses.All(),
		Shadowed:           b.state.Inputs.Shadowed.Sorted(),
		Report:             report,
		Policies:           b.policies.Statuses(),
		Providers:          b.policies.Providers(),
		Leases:             b.placement.Leases,
		Pools:              b.placement.MetalLB.Pools,
		Direct:             direct,
		RefusedPorts:       gateways.Refused,
		ForwardedPorts:     gateways.Forwarded,
		UDPPorts:           gateways.UDP,
		TakenUDP:           b.placement.TakenUDP,
		ClosedStreams:      closed,
		ExternalNames:      b.upstreams.ExternalNames(),
		Checks:             b.upstreams.HealthChecks(),
		Backends:           b.upstreams.Backends(),
		Ways:               b.upstreams.Ways,
		PeerSecrets:        collection.Union(b.references.peerSecrets, secrets),
		CertificateSecrets: b.references.certificateSecrets,
		Orders:             b.state.Orders.Sorted,
		CertificatesChange: b.certs.NextChange(),
		ConfigMaps:         collection.Union(b.references.configMaps, configMaps),
		UnknownRegexes:     b.references.unknownRegexes,
	}
}

// faultProblems reports the inputs that could not be read as objects.
func faultProblems(faults []snapshot.Fault) []problem.Problem {
	var problems []problem.Problem
	for _, f := range faults {
		reason := problem.UnreadableInput
		if f.Warning {
			reason = problem.DoubtfulInput
		} else if f.Kind == "Plugin" {
			reason = problem.InvalidPlugin
		}
		problems = append(problems, problem.Problem{
			Object:      problem.Object{Kind: cmp.Or(f.Kind, "File"), Namespace: f.Key.Namespace, Name: f.Key.Name, Origin: f.Origin},
			Reason:      reason,
			Message:     f.Message,
			Warning:     f.Warning,
			Effect:      effectOfFault(f),
			Consequence: f.Consequence,
		})
	}
	return problems
}

// effectOfFault is about the unreadable input itself. The routes that close because of it have problems of their own.
func effectOfFault(f snapshot.Fault) problem.Effect {
	switch {
	case f.Warning:
		return problem.Served
	case f.LastGood:
		return problem.LastGood
	}
	return problem.LeftOut
}
