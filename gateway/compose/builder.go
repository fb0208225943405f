// Package compose turns a snapshot of Kubernetes objects into the model that headgate serves, and a list of problems.
//
// The packages in gateway/translate turn each Ingress, route, Gateway and Service into a claim, which describes the hostnames, paths
// and ports that the object asks for. This package combines the claims with the Services, Secrets and policies that they reference,
// and resolves the conflicts between them. sync/reconcile calls it for every change; `headgate lint`, `headgate check` and the
// admission webhook call it to see what would be served.
//
// A build never fails as a whole: a broken object gets a problem, and the others are served. It does no I/O, reads no clock and logs
// nothing. It is incremental: objects are compared by pointer, and only the hosts and upstreams that a change affects are built again.
//
// Builder.Build shows the order of the stages. Each is a package below internal:
//
//	intake       finds the changes, and chooses the version of each object to serve
//	attach       resolves EdgePolicies, and attaches them to paths
//	ingresshost  builds the hosts of Ingresses
//	rulehost     builds the hosts of HTTPRoutes and GRPCRoutes
//	routing      builds a single route on behalf of ingresshost and rulehost
//	placement    gives addresses and ports to Gateways and LoadBalancer Services
//	l4           builds the TCP and UDP streams
//	conflict     resolves conflicts between hosts, and blocks the paths that a conflict would leave unprotected
//	upstream     fills in the endpoints of the upstreams in use
//	certs        parses Secrets, chooses among the certificates of a host, and collects those in use
//
// The stages share a core.State. New shows which stage may call which.
package compose

import (
	"iter"
	"maps"
	"slices"
	"time"

	"headgate/gateway/compose/internal/attach"
	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/conflict"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/ingresshost"
	"headgate/gateway/compose/internal/intake"
	"headgate/gateway/compose/internal/l4"
	"headgate/gateway/compose/internal/placement"
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/compose/internal/rulehost"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// Builder builds one model after another. It is not safe for concurrent use. Between builds it keeps:
//   - the results for unchanged objects;
//   - what the daemon has reported about the proxy and the machine, such as an invalid regex or a port that is in use;
//   - each object's "last good" version, which stays served if an edit makes the object invalid.
type Builder struct {
	state *core.State

	certs        *certs.Stage
	upstreams    *upstream.Stage
	routing      *routing.Stage
	policies     *attach.Stage
	intake       *intake.Stage
	ingressHosts *ingresshost.Stage
	ruleHosts    *rulehost.Stage
	placement    *placement.Stage
	streams      *l4.Stage
	conflicts    *conflict.Stage

	// These two caches stay valid while only endpoints change. nil means that the value must be computed again.
	references    *references
	lastGoodCache *PersistentState // the costly parts of the state that survives a restart
}

// New returns a Builder that has seen no snapshot yet.
func New(o Options) *Builder {
	b := &Builder{state: core.New(o)}
	b.certs = certs.New(b.state)
	b.upstreams = upstream.New(b.state)
	b.routing = routing.New(b.state, b.certs, b.upstreams)
	b.policies = attach.New(b.state, b.routing)
	b.intake = intake.New(b.state, b.certs, b.upstreams, b.routing, b.policies)
	b.ingressHosts = ingresshost.New(b.state, b.certs, b.routing)
	b.ruleHosts = rulehost.New(b.state, b.routing)
	b.placement = placement.New(b.state, b.certs, b.upstreams, b.policies, b.ingressHosts, b.ruleHosts)
	b.streams = l4.New(b.state, b.upstreams, b.ingressHosts, b.placement)
	b.conflicts = conflict.New(b.state, b.policies, b.ingressHosts, b.ruleHosts, b.placement)
	return b
}

// Build translates a snapshot. The time only decides which certificates are valid; see Result.NextCertificateChange.
func (b *Builder) Build(s *snapshot.Snapshot, now time.Time) *Result {
	if isFirstBuild := b.state.Presize(s); isFirstBuild {
		b.intake.Reserve(len(s.Ingresses))
		collection.Reserve(&b.ingressHosts.Hosts, len(s.Ingresses))
	}

	b.placement.MarkIfPoolsChanged(s) // Compares the address pools with the previous snapshot, so it must run before Read replaces that.
	b.intake.Read(s)
	b.certs.AdvanceClock(now)
	objectsChanged := b.state.Inputs.TakeObjectsChanged()
	b.policies.Resolve()
	b.intake.ChooseVersions()
	b.intake.LimitMemory()
	b.certs.ParseChangedSecrets()

	// The gateway's own IP addresses are allocated first, because no route may use one of them as a backend.
	b.placement.AllocateAddresses()
	changedHosts := b.buildHosts()
	b.conflicts.UpdateListeners(b.placement.PlaceListeners(changedHosts))
	if tlsRoutes := b.streams.Build(); tlsRoutes != nil { // nil means that nothing has changed.
		b.conflicts.UpdateTLSRoutes(tlsRoutes)
	}

	b.conflicts.AssignHostNames(changedHosts)
	b.conflicts.UpdateCertificateOrders(changedHosts)
	b.conflicts.BlockCheckBypasses(changedHosts)
	b.conflicts.ReportChecksOfWiderHosts(changedHosts)

	b.upstreams.Build()
	b.certs.Collect()

	if objectsChanged || b.references == nil {
		b.references = b.listReferences()
		b.lastGoodCache = nil
	}
	return b.collectResult(s)
}

// buildHosts rebuilds the virtual hosts that the changes affect, which are called "dirty". It returns the hosts whose Ingresses or routes
// may have changed.
func (b *Builder) buildHosts() []model.HostKey {
	// Copy DirtyHosts before MarkDependents adds the hosts for which only a Service or Secret has changed. Those hosts must be built again
	// too, but the caller does not need them.
	changedHosts := make([]model.HostKey, 0, len(b.state.Inputs.DirtyHosts))
	changedHosts = slices.AppendSeq(changedHosts, maps.Keys(b.state.Inputs.DirtyHosts))
	b.routing.MarkDependents()
	rebuiltGatewayHosts := b.buildDirtyHosts()
	changedHosts = slices.AppendSeq(changedHosts, rebuiltGatewayHosts)

	// Limit how much each namespace adds to nginx.conf. A host with special TLS settings adds a server block. A route with special proxy
	// settings, such as buffer sizes, adds a location, which is called a profile.
	//
	// These needs are known only after the hosts are built. So each Limit call rebuilds the hosts that gain or lose a server block or profile.
	rebuild := func() { b.buildDirtyHosts() }
	b.ingressHosts.LimitServers(rebuild)
	extraServerBlocks := len(b.ingressHosts.HostTLS().Servers) // Each server block repeats all profiles, and so makes a profile cost more.
	b.routing.LimitProfiles(extraServerBlocks, b.eachBuildUnit, rebuild)
	return changedHosts
}

func (b *Builder) buildDirtyHosts() iter.Seq[model.HostKey] {
	backends := routing.BackendCache{}
	b.ingressHosts.Build(backends)
	return b.ruleHosts.Build(backends)
}

// eachBuildUnit yields each unit of incremental building with its output. A unit is either a host of Ingresses or a Gateway API route.
func (b *Builder) eachBuildUnit(yield func(core.Unit, *routing.Output) bool) {
	for key, host := range b.ingressHosts.Hosts {
		if !yield(core.HostUnit(key), &host.Output) {
			return
		}
	}
	for name, out := range b.ruleHosts.Outputs {
		if !yield(core.Unit{Object: name}, out) {
			return
		}
	}
}
