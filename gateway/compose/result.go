package compose

import (
	"cmp"
	"maps"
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
	"headgate/internal/sorted"
)

type (
	// Check configures the active health checks for the endpoints of one upstream.
	Check = upstream.Check
	// DirectReturn says which ports use direct server return.
	DirectReturn = l4.DirectReturn
	// ServiceOnHosts is a LoadBalancer Service that uses the hosts' own addresses.
	ServiceOnHosts = l4.ServiceOnHosts
	// Port is a TCP or UDP port.
	Port = l4.Port
)

// Result is the outcome of one build: the model to serve and the problems of objects. A build does no I/O, so the Result also lists
// the lookups, such as DNS queries, that the daemon must perform for the next build.
type Result struct {
	Model *model.Model
	// Problems is sorted and has no duplicates.
	Problems []problem.Problem
	// ServedObjects lists the objects that are meant for this gateway, by kind and sorted. headgate is responsible for their status.
	ServedObjects map[string][]snapshot.Key
	// ListedClasses has the class of each served Ingress whose class is in the configuration's ingressClasses.
	ListedClasses map[snapshot.Key]string
	// Shadowed lists the served objects that another controller still owns, as during a migration. headgate routes their requests, but
	// writes nothing about them to the cluster.
	Shadowed map[string][]snapshot.Key
	// Report holds the computed statuses of Gateway API objects. It is nil if no translator that computes statuses (claim.Reporter) is used.
	Report claim.Report
	// Policies has all EdgePolicies, sorted by key.
	Policies []*edgepolicy.Status
	// IdentityProviders lists the identity providers (provider.Provider) to fetch, sorted. The daemon puts the results in Snapshot.Providers.
	IdentityProviders []*model.Shared
	// Leases lists the IP addresses assigned to objects, oldest object first. Pools lists the address pools that they come from.
	Leases       []ipam.Lease
	Pools        []ipam.Pool
	DirectReturn DirectReturn
	// ServicesOnHosts lists the Services that use the hosts' own addresses instead of a lease, oldest first.
	ServicesOnHosts []ServiceOnHosts
	// RefusedPorts lists the ports that a listener or such a Service needs but this host cannot open, with the reason given to
	// Builder.RefusePorts.
	RefusedPorts map[netip.AddrPort]string
	// ForwardedTCPPorts lists the ports of TCP listeners on the edge hosts' own addresses. If this host cannot use such a port, the daemon
	// passes it to Builder.RefusePorts too.
	ForwardedTCPPorts []netip.AddrPort
	// ServiceTCPPorts is the same for ServicesOnHosts. The daemon keeps checking them, because their statuses must follow.
	ServiceTCPPorts []netip.AddrPort
	// UDPPorts lists the ports of UDP listeners and Services on the edge hosts' own addresses.
	UDPPorts []netip.AddrPort
	// TakenUDP has the UDPPorts that other programs use, as reported to Builder.ReportTakenUDP.
	TakenUDP map[netip.AddrPort]TakenPort
	// StreamsWithoutEndpoints lists the TCP and UDP streams that are left out of the model until they have endpoints.
	StreamsWithoutEndpoints []*model.Stream
	// ExternalNames lists the DNS names to resolve, sorted. The daemon puts the results in Snapshot.Resolutions.
	ExternalNames []string
	// HealthChecks lists the active health checks to run, sorted by upstream. The daemon puts the results in Snapshot.HealthCheckResults.
	HealthChecks sorted.List[*Check]
	// Backends lists the backends whose pods must be reached, sorted by upstream. The daemon has gateway/reach decide how, for example
	// directly or through a NodePort, and passes the resulting table to Builder.SetReachability for the next build.
	Backends     sorted.List[*reach.Backend]
	Reachability *reach.Table
	// FailingServices holds the results of failed connectivity probes, as passed to WithServiceVerdicts.
	FailingServices []reach.ServiceVerdict
	// BackendSecrets lists the Secrets that objects reference for TLS to backends or for authentication, sorted. The daemon may not
	// watch all Secrets of the cluster, but it must read these.
	BackendSecrets []snapshot.Key
	// CertificateSecrets lists the other Secrets that are referenced as certificates and may have type Opaque, sorted. The daemon must
	// read these too.
	CertificateSecrets []snapshot.Key
	// CertificateOrders lists the hostnames that need a certificate from ACME, sorted. The daemon puts the issued certificates in
	// Snapshot.Secrets, under claim.IssuedKey.
	CertificateOrders []claim.Order
	// NextCertificateChange is when a certificate next becomes valid or expires. A build from then on may choose other certificates, even
	// for the same snapshot. It is zero if there is no such moment.
	NextCertificateChange time.Time
	// ConfigMaps lists the ConfigMaps that objects reference, sorted. The daemon does not need to read any others.
	ConfigMaps []snapshot.Key
	// UnvalidatedRegexes lists the patterns that the proxy must validate, sorted. Until Builder.StoreRegexVerdicts gets the result, the last
	// good version of an affected object is served. If there is none, its routes return 503.
	UnvalidatedRegexes []string
}

func (r *Result) WithProblems(problems []problem.Problem) *Result {
	next := *r
	next.Problems = slices.Concat(r.Problems, problems)
	slices.SortFunc(next.Problems, problem.Compare)
	next.Problems = slices.Compact(next.Problems)
	return &next
}

func (r *Result) IsShadowed(o problem.Object) bool {
	_, found := slices.BinarySearchFunc(r.Shadowed[o.Kind], snapshot.Key{Namespace: o.Namespace, Name: o.Name}, snapshot.Key.Compare)
	return found
}

func (r *Result) ServiceReports() []reach.ServiceReport {
	reports := make([]reach.ServiceReport, 0, r.Backends.Len())
	for b := range r.Backends.All() {
		// With several clusters, an upstream has one backend in each. Some upstreams may use only the primary ("home") cluster, and
		// HomeOnlyReason says why. Skip their backends in the other clusters.
		isInPrimaryCluster := b.Cluster == ""
		mayUseOtherClusters := b.HomeOnlyReason == ""
		if isInPrimaryCluster || mayUseOtherClusters {
			reports = append(reports, r.Reachability.Describe(b, r.Model.UpstreamNamed(b.Upstream)))
		}
	}
	return reports
}

func (b *Builder) collectResult(s *snapshot.Snapshot) *Result {
	streams, streamsWithoutEndpoints := b.streams.Streams()
	m := &model.Model{Streams: streams, HostTLS: b.ingressHosts.HostTLS()}
	m.LoginDomains = b.references.loginDomains
	b.placement.AddTo(m)
	b.conflicts.AddTo(m)
	b.routing.AddTo(m)
	b.upstreams.AddTo(m)
	b.certs.AddTo(m)

	directReturn := b.streams.PlanDirectReturn()
	const buildStep, allObjects = "faults", ""
	b.state.AllProblems.Replace(buildStep, allObjects, faultProblems(s.Faults))
	// Where headgate lacks the permission to read a Secret, say that instead of "missing".
	problems := problem.ExplainForbiddenSecrets(b.state.AllProblems.List(), s.SecretGrants)
	gateways := &b.placement.Gateways
	// Compute the statuses of objects. They may depend on further Secrets and ConfigMaps, which must then be read too.
	statuses, secretsForStatuses, configMapsForStatuses := b.intake.Report(claim.Findings{
		Problems: problems, Placements: gateways.Placements, Amended: gateways.Amended,
	})
	onHosts, refusedPorts := b.streams.OnHosts(), gateways.Refused
	if len(onHosts.Refused) > 0 {
		refusedPorts = maps.Clone(onHosts.Refused)
		maps.Copy(refusedPorts, gateways.Refused)
	}
	return &Result{
		Model:                   m,
		Problems:                problems,
		ServedObjects:           b.state.Inputs.OurObjects.Sorted(),
		ListedClasses:           b.state.Inputs.ListedClasses.All(),
		Shadowed:                b.state.Inputs.ShadowedObjects.Sorted(),
		Report:                  statuses,
		Policies:                b.policies.Statuses(),
		IdentityProviders:       b.policies.Providers(),
		Leases:                  b.placement.Leases,
		Pools:                   b.placement.MetalLB.Pools,
		DirectReturn:            directReturn,
		ServicesOnHosts:         onHosts.Services,
		RefusedPorts:            refusedPorts,
		ForwardedTCPPorts:       gateways.ForwardedTCP,
		ServiceTCPPorts:         onHosts.TCP,
		UDPPorts:                slices.Concat(gateways.ForwardedUDP, onHosts.UDP),
		TakenUDP:                b.placement.TakenUDP,
		StreamsWithoutEndpoints: streamsWithoutEndpoints,
		ExternalNames:           b.upstreams.ExternalNames(),
		HealthChecks:            b.upstreams.HealthChecks(),
		Backends:                b.upstreams.Backends(),
		Reachability:            b.upstreams.Reachability,
		BackendSecrets:          collection.Union(b.references.routeAndBGPSecrets, secretsForStatuses),
		CertificateSecrets:      b.references.certificateSecrets,
		CertificateOrders:       b.state.CertificateOrders.Sorted,
		NextCertificateChange:   b.certs.NextChange(),
		ConfigMaps:              collection.Union(b.references.configMaps, configMapsForStatuses),
		UnvalidatedRegexes:      b.references.unknownRegexes,
	}
}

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

// effectOfFault returns the effect of a fault on the unreadable input itself. Routes that fail closed because of the fault get
// separate problems.
func effectOfFault(f snapshot.Fault) problem.Effect {
	switch {
	case f.Warning:
		return problem.Served
	case f.KeepsLastGood:
		return problem.LastGood
	}
	return problem.LeftOut
}
