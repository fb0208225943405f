package reach

import (
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

// Options are the settings in the `reach` section of the configuration file.
type Options struct {
	Mode         model.ReachMode
	MayAddRoutes bool // headgate may add IP routes to pods
	VXLAN        bool // those routes may go through flannel's VXLAN
	WatchNodes   bool // monitor the nodes by ARP and NDP
	VXLANPort    uint16
	PodCIDRs     []netip.Prefix // if set, routes must stay within these networks
	// Resolvers are name servers besides those of the host.
	Resolvers      []netip.Addr
	ProbeInterval  time.Duration
	RouteDrainTime time.Duration // how long an unneeded route is kept
	// SNAT says how the kernel chooses the source address of forwarded connections. Together with VIPs, it decides the source addresses from
	// which Services are probed.
	SNAT SNAT
	VIPs []netip.Addr
	// StartedByHand is true if no systemd unit runs the VIP process. It changes only the advice in reports.
	StartedByHand bool
}

// Input is everything that a plan depends on. The planner retains it, so the caller must not modify its contents afterwards.
type Input struct {
	Options  Options
	Deny     *DenyList
	Snapshot *snapshot.Snapshot
	Backends sorted.List[*Backend]
	// Upstreams tell the planner which servers outside the clusters are in use.
	Upstreams sorted.List[*model.Upstream]
	Host      Host
	Observed  Observed
	Probes    map[ProbeKey]Probe
	// LastPlanIsApplied is true if the proxy already uses the endpoints of the last plan. Until then, it may still send new requests over a
	// route that is no longer wanted, so no such route is removed.
	LastPlanIsApplied bool
	Now               time.Time
}

// Plan is the planner's result: which pods are reachable, which routes to install, and which addresses to probe. It is immutable.
type Plan struct {
	// Table says which pods and nodes are reachable. An unchanged Table keeps its pointer.
	Table *Table
	// Desired is the kernel state to install. It is nil until the existing routes are known, because they may be carrying traffic.
	Desired      *Desired
	ProbeTargets map[ProbeKey][]netip.AddrPort
	// Recheck are probes that should run at once.
	Recheck  []ProbeKey
	Problems []Problem
	// HasPendingWork is set while the result of a probe, or a route to pods, is outstanding.
	HasPendingWork bool
	// NextPlanAt is when to plan again even if the input does not change. Zero means never.
	NextPlanAt time.Time
}

// Problem describes a fault of a node.
type Problem struct {
	Node    *snapshot.Node
	Field   string
	Refused bool // true if headgate refuses the node's address or pod CIDR, false if the node does not respond
	Message string
}

// Planner decides how this host reaches the pods of each node: by an existing route, by a route that headgate adds, or through a
// NodePort. It is not safe for concurrent use.
//
// The caller installs the routes and runs the probes of each Plan, and passes the results in with the next Input.
type Planner struct {
	input    Input
	lastPlan Plan

	backends            sorted.List[*Backend]
	settingsByBackendID map[string]*BackendSettings
	nodes               map[string]*node
	nodeList            []*node // the same nodes, in the order of the snapshot

	hostRoutes            prefixMap[hostRouteEntry] // the host's routing table without headgate's routes
	nodesByBlock          prefixMap[*node]
	guard                 *routeGuard
	existingRoutePrefixes []netip.Prefix // the destinations of the host's existing routes, except for the pod CIDRs of nodes

	podNetworks map[string]PodNetwork // by cluster; empty if there is only one

	home        *cluster
	homeServers []netip.Addr // the home cluster's backends that are not pods, sorted
	// isNodeOfOtherCluster is true for the address of each node that is not in the home cluster. The address of a deleted node stays in the
	// map while a route still leads to it.
	isNodeOfOtherCluster map[netip.Addr]bool
	isBehindCNI          map[netip.Addr]bool // by address, the nodes of each cluster in which this host is a node too

	installedRoutesKnown bool // the planner has learned which routes were installed before the daemon started
	routeOwners          map[netip.Prefix]*podPath
	drainingRoutes       map[netip.Prefix]*drainingRoute // dropped routes that stay until running requests have finished
	desired              Desired
	// abandonedUntil has the removed endpoints of dead nodes, whose connections are reset. The value is the time at which the entry expires.
	abandonedUntil map[netip.AddrPort]time.Time

	hostRouteStates map[hostRouteKey]State
	// spareNodes are a few healthy nodes whose NodePorts are used for the pods of unreachable nodes. endpointsNeedingSpares lists such pods,
	// so that the NodePorts of their Services can be probed on the spare nodes.
	spareNodes             []string
	endpointsNeedingSpares [familyCount][]nodeEndpoint
	freezeReason           string // "" unless the planner is frozen
	frozenSince            time.Time

	// The following fields are the working state of one call of Plan.
	routesChanged, targetsChanged bool
	needsAnotherPass              bool // updating one node may have changed something for another node
	pass                          int
	probesToRunNow                []ProbeKey
	nextPlanAt                    time.Time
	prefixBuffer                  []PrefixState
	routeBuffer                   []Route
}

// NewPlanner makes a Planner that knows nothing yet.
func NewPlanner() *Planner {
	return &Planner{
		input: Input{Snapshot: &snapshot.Snapshot{}}, lastPlan: Plan{Table: &Table{}}, abandonedUntil: map[netip.AddrPort]time.Time{},
		settingsByBackendID: map[string]*BackendSettings{}, routeOwners: map[netip.Prefix]*podPath{},
		drainingRoutes: map[netip.Prefix]*drainingRoute{},
	}
}

// maxPasses bounds how often the nodes are updated for one plan. Four passes are the usual maximum.
const maxPasses = 8

// Plan visits every node, but examines endpoints only on nodes where something has changed.
func (p *Planner) Plan(in Input) Plan {
	previous := p.input
	p.input = in
	p.probesToRunNow = nil
	p.nextPlanAt = time.Time{}
	// updateTopology validates the nodes' pod CIDRs. That depends on p.homeServers, because a route into another cluster must not cover any
	// of them.
	homeServersChanged := p.updateHomeServers(&previous)
	if homeServersChanged || in.topologyChanged(&previous) {
		p.updateTopology()
	}
	p.updateBackends(in.Backends)
	p.adoptInstalledRoutes()
	for _, n := range p.nodeList {
		if n.destinationsStale {
			p.assignDestinations(n)
		}
	}
	p.updateUntilStable()
	// findAbandoned must run before updateFreeze, which clears the time at which a node was lost.
	p.desired.Abandoned = p.findAbandoned()
	p.updateFreeze()
	p.removeDrainedRoutes()
	p.lastPlan = Plan{
		Table: p.buildTable(), Desired: p.buildDesired(), ProbeTargets: p.probeTargets(), Recheck: p.probesToRunNow,
		Problems: p.problems(), HasPendingWork: slices.ContainsFunc(p.nodeList, (*node).hasPendingWork), NextPlanAt: p.nextPlanAt,
	}
	p.routesChanged = false
	p.targetsChanged = false
	return p.lastPlan
}

func (in *Input) topologyChanged(old *Input) bool {
	return in.Deny != old.Deny || !sameNodes(in.Snapshot, old.Snapshot) ||
		!reflect.DeepEqual(in.Host, old.Host) || !reflect.DeepEqual(in.Options, old.Options)
}

// updateUntilStable updates all nodes repeatedly until nothing changes, because one node's result can affect the others.
func (p *Planner) updateUntilStable() {
	for pass := range maxPasses {
		p.pass = pass
		p.needsAnotherPass = false
		for _, n := range p.nodeList {
			p.updateNode(n)
		}
		previousRouteStates := p.hostRouteStates
		p.hostRouteStates = p.collectHostRouteStates()
		sparesChanged := p.updateSpares()
		if !sparesChanged && !p.needsAnotherPass && maps.Equal(previousRouteStates, p.hostRouteStates) {
			return
		}
	}
}

// scheduleIfFuture schedules a new plan for t if t is in the future, and reports whether it is.
func (p *Planner) scheduleIfFuture(t time.Time) bool {
	if !p.input.Now.Before(t) {
		return false
	}
	if p.nextPlanAt.IsZero() || t.Before(p.nextPlanAt) {
		p.nextPlanAt = t
	}
	return true
}

func (p *Planner) buildTable() *Table {
	old := p.lastPlan.Table
	changed := len(old.Nodes) != len(p.nodeList)
	for _, n := range p.nodeList {
		state := p.stateToPublish(n)
		if state != n.publishedState && !state.equal(n.publishedState) {
			n.publishedState = state
			changed = true
		}
	}
	next := &Table{SpareNodes: p.spareNodes, AllProbesFail: p.allPodProbesFail(), Routed: p.existingRoutePrefixes, PodNetworks: p.podNetworks}
	if p.Frozen() { // During a freeze, AllProbesFail keeps its previous value, just as the nodes keep their states.
		next.AllProbesFail = old.AllProbesFail
	}
	if !changed && next.equalExceptNodes(old) {
		return old
	}
	next.Nodes = make(map[string]*NodeState, len(p.nodeList))
	for name, n := range p.nodes {
		next.Nodes[name] = n.publishedState
	}
	return next
}

func (p *Planner) allPodProbesFail() bool {
	anyUp, anyDown := false, false
	for _, n := range p.nodeList {
		if n.cluster.joinedLater {
			continue
		}
		for i := range n.paths {
			path := &n.paths[i]
			if path.tcpProbe.active() {
				anyUp = anyUp || path.state == Up
				anyDown = anyDown || path.state == Down
			}
		}
	}
	return anyDown && !anyUp
}

func (p *Planner) buildDesired() *Desired {
	if !p.installedRoutesKnown {
		return nil
	}
	d := &p.desired
	if p.routesChanged {
		d.Routes = p.listRoutes()
	}
	d.WatchedNodes = p.addressesToWatch()
	d.LowerPriorityReason = p.freezeReason
	return new(*d)
}

func (n *node) allProbes() [3 * familyCount]*probeState {
	return [...]*probeState{
		&n.unmanagedPath(ipv4).tcpProbe, &n.managedPath(ipv4).tcpProbe,
		&n.unmanagedPath(ipv6).tcpProbe, &n.managedPath(ipv6).tcpProbe,
		&n.nodePortProbes[ipv4], &n.nodePortProbes[ipv6],
	}
}

func (p *Planner) probeTargets() map[ProbeKey][]netip.AddrPort {
	if !p.targetsChanged {
		return p.lastPlan.ProbeTargets
	}
	targets := make(map[ProbeKey][]netip.AddrPort, len(p.lastPlan.ProbeTargets))
	for _, n := range p.nodeList {
		for _, probe := range n.allProbes() {
			if probe.active() {
				targets[probe.key] = probe.targets
			}
		}
	}
	return targets
}

func (n *node) hasPendingWork() bool {
	for _, probe := range n.allProbes() {
		if probe.active() && probe.isStillSearching() {
			return true
		}
	}
	awaitsRoute := func(d destination) bool { return d.routePending && len(d.endpoints) > 0 }
	return slices.ContainsFunc(n.managedPath(ipv4).destinations, awaitsRoute) ||
		slices.ContainsFunc(n.managedPath(ipv6).destinations, awaitsRoute)
}

func (p *Planner) problems() []Problem {
	var problems []Problem
	for _, n := range p.nodeList {
		// Problems become Events in the home cluster, so skip the nodes of other clusters. `headgate reach` still shows those nodes.
		if !n.cluster.isHome() {
			continue
		}
		problems = append(problems, n.problems...)
		if n.dead && n.object.Ready && !p.keepsLastGoodState(n) { // a node that was lost in a freeze is not reported
			problems = append(problems, Problem{Node: n.object, Message: "the node is Ready, but does not answer ARP or neighbor solicitations " +
				"of the edge host; its pods get no requests while others are left; check the node and its link"})
		}
	}
	return problems
}
