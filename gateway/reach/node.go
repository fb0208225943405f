package reach

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// node is the planner's state for a Kubernetes Node: how this host reaches the node's pods and NodePorts, and whether that works.
type node struct {
	object         *snapshot.Node // outside the home cluster, its name has a cluster prefix, as in "green/n1"
	addresses      []netip.Addr
	accessByFamily [familyCount]nodeAccess
	ignoreReason   string // why the node gets neither routes nor probes; "" for a normal node
	podCIDRs       []netip.Prefix
	podCIDRSource  string
	problems       []Problem

	cluster *cluster
	// probeName is the node's name in each ProbeKey. It does not change when another cluster becomes the home cluster, so that the probe
	// results stay valid.
	probeName string
	// mayOverlapOtherCluster is set when another cluster has the same pod addresses. It is cleared when a probe
	// reaches one of this node's pods.
	mayOverlapOtherCluster bool

	// removedEndpoints are the endpoints that were recently removed from the node, oldest first.
	removedEndpoints []removedEndpoint

	endpoints         []nodeEndpoint
	destinationsStale bool
	paths             [2 * familyCount]podPath
	nodePortProbes    [familyCount]probeState

	ignoresARP     [familyCount]bool
	hasAnsweredARP bool
	dead           bool
	linkDown       bool
	lostSince      time.Time // since when the node has been unreachable; zero if it is not

	state          *NodeState
	lastGoodState  *NodeState // the last state in which a pod or NodePort was up
	publishedState *NodeState
}

func newNode(probeName string) *node {
	n := &node{probeName: probeName}
	for f := range familyCount {
		*n.unmanagedPath(f) = podPath{family: f, isUnmanaged: true, state: Pending}
		*n.managedPath(f) = podPath{family: f, state: Pending}
	}
	return n
}

// unmanagedPath and managedPath index n.paths, whose order is: IPv4 unmanaged, IPv4 managed, IPv6 unmanaged, IPv6 managed.
func (n *node) unmanagedPath(f family) *podPath { return &n.paths[2*f] }
func (n *node) managedPath(f family) *podPath   { return &n.paths[2*f+1] }

func (n *node) addRefusal(field, message string) {
	n.problems = append(n.problems, Problem{Node: n.object, Field: field, Refused: true, Message: message})
}

// maxPerNode bounds the routes to single pods and the probe candidates that EndpointSlices can cause on one node. A node runs 110
// pods by default.
const maxPerNode = 1024

type destination struct {
	prefix        netip.Prefix
	hostRoute     hostRouteEntry // the route that the host uses if headgate adds none; hostRoute.To is that route's prefix
	refusalReason string         // why headgate must not add a route, or ""
	outsideBlocks bool           // the address is in none of its node's blocks
	blockOwner    *node          // the other node whose block contains the address, if any
	endpoints     []nodeEndpoint
	// routeError says why a needed route could not be added. routePending is set while the route is being added.
	routeError   string
	routePending bool
}

func (p *Planner) assignDestinations(n *node) {
	n.destinationsStale = false
	// Sort by address, which hasReadyPod relies on.
	slices.SortFunc(n.endpoints, func(a, b nodeEndpoint) int {
		return cmp.Or(a.address.Compare(b.address), cmp.Compare(a.settings.Upstream, b.settings.Upstream))
	})
	wasManaged, hadSpecificRoute := n.previousDestinations()
	var unmanaged, managed [familyCount][]destination
	for _, d := range p.buildDestinations(n) {
		f := familyOf(d.prefix.Addr())
		hostHasExactRoute := d.hostRoute.connected || d.hostRoute.To == d.prefix
		if hostHasExactRoute || d.hostRoute.Table != 0 {
			unmanaged[f] = append(unmanaged[f], d)
			continue
		}
		newlyManaged := !wasManaged[d.prefix]
		d.routePending = newlyManaged                     // headgate cannot have installed a route for it yet
		hasOnlyDefaultRoute := d.hostRoute.To.Bits() <= 0 // Bits is 0 for the default route, and -1 without any route
		lostExactRoute := hadSpecificRoute[d.prefix] && newlyManaged
		lostWiderRoute := hadSpecificRoute[d.prefix] && hasOnlyDefaultRoute
		hostRouteWasRemoved := lostExactRoute || lostWiderRoute
		// Normally, headgate adds a route only after a probe has failed. Here that probe would only prolong the outage. So ask for the route at
		// once, provided that the node is on a connected network (on-link).
		if hostRouteWasRemoved && n.accessByFamily[f].podRouteTemplate.isOnLink() {
			n.managedPath(f).wantsManagedRoutes = true
		}
		managed[f] = append(managed[f], d)
	}
	for f := range familyCount {
		n.unmanagedPath(f).destinations = unmanaged[f]
		n.managedPath(f).destinations = managed[f]
	}
	for _, probe := range n.allProbes() {
		probe.needsSetup = true
	}
}

func (n *node) previousDestinations() (wasManaged, hadSpecificRoute map[netip.Prefix]bool) {
	wasManaged = map[netip.Prefix]bool{}
	hadSpecificRoute = map[netip.Prefix]bool{}
	for i := range n.paths {
		for _, d := range n.paths[i].destinations {
			wasManaged[d.prefix] = !n.paths[i].isUnmanaged
			hadSpecificRoute[d.prefix] = d.hostRoute.To.Bits() > 0
		}
	}
	return wasManaged, hadSpecificRoute
}

func (p *Planner) buildDestinations(n *node) []destination {
	if n.ignoreReason != "" {
		return nil
	}
	var destinations []destination
	indexByPrefix := map[netip.Prefix]int{}
	findOrAdd := func(to netip.Prefix) *destination {
		if at, listed := indexByPrefix[to]; listed {
			return &destinations[at]
		}
		d := destination{prefix: to}
		_, d.hostRoute = p.hostRoutes.find(to)
		// The node's own blocks were validated earlier. Any other address comes from an EndpointSlice, so check that a route to it is safe.
		if _, owner := p.nodesByBlock.find(to); owner != n {
			d.outsideBlocks = true
			d.blockOwner = owner
			d.refusalReason = p.refusalOutsideBlocks(n, to, owner)
		}
		indexByPrefix[to] = len(destinations)
		destinations = append(destinations, d)
		return &destinations[len(destinations)-1]
	}
	if p.input.Options.Mode != model.ReachNodePort { // include empty blocks, so their routes exist before the first pod starts
		for _, block := range n.podCIDRs {
			findOrAdd(block)
		}
	}
	for _, endpoint := range n.endpoints {
		to := p.destinationOf(n, endpoint)
		overLimit := to.IsSingleIP() && len(destinations) >= maxPerNode
		if to.IsValid() && !overLimit {
			d := findOrAdd(to)
			d.endpoints = append(d.endpoints, endpoint)
		}
	}
	return destinations
}

func (p *Planner) refusalOutsideBlocks(n *node, to netip.Prefix, blockOwner *node) string {
	if reason := p.guard.whyForbidden(to); reason != "" {
		return reason
	}
	// A node of an additional cluster must not divert the traffic to a server that the home cluster uses.
	if !n.cluster.isHome() {
		if reason := p.hijackReason(to); reason != "" {
			return reason
		}
	}
	hasConfiguredPodCIDRs := len(p.guard.configuredPodCIDRs) > 0 // The guard has then already checked the address against them.
	if blockOwner == nil && !hasConfiguredPodCIDRs && !isPrivate(to.Addr()) {
		return "it is a public address in no node's block; list its network in reach.podCIDRs"
	}
	return ""
}

func (p *Planner) destinationOf(n *node, endpoint nodeEndpoint) netip.Prefix {
	a := endpoint.address.Addr()
	usesOnlyNodePorts := !endpoint.settings.allowsPodIPs()
	isSpecialAddress := !a.IsGlobalUnicast()
	isHostNetworkPod := slices.Contains(n.addresses, a)
	if usesOnlyNodePorts || isSpecialAddress || isHostNetworkPod {
		return netip.Prefix{}
	}
	block, owner := p.nodesByBlock.find(singleIPPrefix(a))
	if owner != n {
		if p.mayRouteSinglePod(n, endpoint, owner) {
			return singleIPPrefix(a)
		}
		return netip.Prefix{}
	}
	// If the host has a route that is more specific than the block, that route decides, so it becomes a destination of its own.
	if hostRoute, _ := p.hostRoutes.find(singleIPPrefix(a)); hostRoute.Bits() > block.Bits() {
		return hostRoute
	}
	return block
}

func (p *Planner) mayRouteSinglePod(n *node, endpoint nodeEndpoint, blockOwner *node) bool {
	if blockOwner != nil {
		// A CNI such as Calico lends addresses between the nodes of a cluster, so this can be a real pod. But a manually written endpoint must
		// not be able to divert an address in another node's block.
		return blockOwner.cluster == n.cluster && !endpoint.manuallyWritten
	}
	if n.cluster.joinedLater {
		return false // Another cluster was configured before this one, and the address may belong to that cluster.
	}
	// Trust a real pod's address. Trust a manually written one only if the setting reach.podCIDRs contains it.
	return !endpoint.manuallyWritten || anyPrefixContains(p.guard.configuredPodCIDRs, endpoint.address.Addr())
}

func (n *node) hasReadyPod(a netip.Addr) bool {
	at, _ := slices.BinarySearchFunc(n.endpoints, a, func(endpoint nodeEndpoint, a netip.Addr) int {
		return endpoint.address.Addr().Compare(a)
	})
	for ; at < len(n.endpoints) && n.endpoints[at].address.Addr() == a; at++ {
		if !n.endpoints[at].draining {
			return true
		}
	}
	return false
}

func (p *Planner) updateNode(n *node) {
	p.readNeighbours(n)
	// Build the new state in a reused buffer. It is copied at the end, and only if it differs from the current state.
	next := NodeState{Dead: n.dead, AvoidNodePort: !n.object.Ready || n.object.Excluded, Pods: p.prefixBuffer[:0]}
	for i := range n.paths {
		path := &n.paths[i]
		p.advancePath(n, path)
		if path.state == Up {
			n.mayOverlapOtherCluster = false
		}
		if path.nodeRejectsConnections() {
			next.Rejects = true
		}
		for k := range path.destinations {
			d := &path.destinations[k]
			next.Pods = append(next.Pods, PrefixState{To: d.prefix, Way: path.way, State: path.stateOf(d)})
		}
	}
	// The node's pod IPs are in doubt if its cluster was added after another one, or if another cluster is known to have the same pod IPs.
	// Only a probe can clear that doubt. An ignored node is never probed, so it gets neither flag.
	isProbed := n.ignoreReason == ""
	next.JoinedLater = n.cluster.joinedLater && isProbed
	next.RequiresProbe = n.mayOverlapOtherCluster && isProbed
	for f, ignoresARP := range n.ignoresARP {
		if ignoresARP { // Mark the node's own address as down too, because hostNetwork pods have that address.
			next.Pods = append(next.Pods, PrefixState{To: singleIPPrefix(n.accessByFamily[f].onLinkAddress), Way: WayNone, State: Down})
		}
	}
	// The first match must be the most specific.
	slices.SortStableFunc(next.Pods, func(a, b PrefixState) int { return cmp.Compare(b.To.Bits(), a.To.Bits()) })
	p.prefixBuffer = next.Pods
	for f := range familyCount {
		next.NodePortStates[f] = p.updateNodePort(n, f, &next)
		next.Addresses[f] = n.accessByFamily[f].address
	}
	probes := n.allProbes()
	next.IsDistant = slices.ContainsFunc(probes[:], func(probe *probeState) bool { return probe.result.IsDistant })
	if !next.equal(n.state) {
		n.state = new(next)
		n.state.Pods = slices.Clone(next.Pods)
	}
}

// A node's NodePorts are probed only while some backend needs them.
func (p *Planner) updateNodePort(n *node, f family, nodeState *NodeState) State {
	access := &n.accessByFamily[f]
	probe := &n.nodePortProbes[f]
	noRouteToNode := !access.routeToNode.usable() || n.linkDown
	if noRouteToNode || n.dead || n.ignoresARP[f] {
		p.stopProbe(probe)
		return Down
	}
	// A spare node stands in for unreachable nodes. So it is also probed on the NodePorts of their Services.
	isSpare := len(p.endpointsNeedingSpares[f]) > 0 && slices.Contains(p.spareNodes, n.object.Name)
	podStatesChanged := n.state == nil || !slices.Equal(nodeState.Pods, n.state.Pods)
	if probe.needsSetup || isSpare || podStatesChanged {
		endpoints := p.endpointsNeedingNodePort(n, f, nodeState)
		if isSpare {
			endpoints = append(endpoints, endpointsInCluster(n.cluster, p.endpointsNeedingSpares[f])...)
		}
		for i, endpoint := range endpoints {
			endpoints[i].address = netip.AddrPortFrom(access.address, endpoint.settings.NodePort)
		}
		probeLabel := string(WayNodePort) + " " + access.address.String()
		p.setCandidates(probe, ProbeKey{Node: n.probeName, IPv6: f == ipv6, Path: probeLabel}, endpoints)
		// A spare may be an ordinary node again at the next update, which must then drop the extra ports. So keep needsSetup set for it.
		probe.needsSetup = isSpare
	}
	state := p.evaluateProbe(probe)
	// A probe is Up even if it only gets a TCP reset, which proves that the node is reachable. But it does not prove that kube-proxy forwards
	// the NodePort. So the NodePorts count as down until one has accepted a connection. If all of them are UDP ports, a reset has to do.
	if state == Up && !probe.everAccepted && !probe.udpOnly {
		return Down
	}
	return state
}

func (p *Planner) endpointsNeedingNodePort(n *node, f family, nodeState *NodeState) []nodeEndpoint {
	var endpoints []nodeEndpoint
	for _, endpoint := range n.endpoints {
		if !endpoint.settings.allowsNodePort() || familyOf(endpoint.address.Addr()) != f {
			continue
		}
		way, state := nodeState.wayAndStateOf(endpoint.address.Addr())
		// If another cluster may have the same pod IPs, a request to a pod IP could reach the wrong cluster. Use the NodePort until a
		// probe of the node's pods has succeeded.
		mayOverlap := nodeState.JoinedLater || nodeState.RequiresProbe
		isProbed := way != WayDirect
		probeSucceeded := isProbed && state == Up
		mayReachWrongCluster := mayOverlap && !probeSucceeded
		if state == Down || mayReachWrongCluster || !endpoint.settings.allowsPodIPs() {
			endpoints = append(endpoints, endpoint)
		}
	}
	return endpoints
}

// The same NodePort leads to a different Service in each cluster.
func endpointsInCluster(c *cluster, endpoints []nodeEndpoint) []nodeEndpoint {
	return slices.DeleteFunc(slices.Clone(endpoints), func(endpoint nodeEndpoint) bool { return endpoint.settings.Cluster != c.qualifier })
}

// maxSpares is the number of spare nodes per cluster. Their NodePorts are used if a pod's own node is unreachable. Three are enough to
// survive the loss of two.
const maxSpares = 3

func (p *Planner) updateSpares() bool {
	var spares []string
	var needingSpares [familyCount][]nodeEndpoint
	spareCountByCluster := map[*cluster]int{}
	for _, n := range p.nodeList {
		healthy := !n.state.AvoidNodePort && !n.dead && n.ignoreReason == ""
		if healthy && spareCountByCluster[n.cluster] < maxSpares {
			spareCountByCluster[n.cluster]++
			spares = append(spares, n.object.Name)
		}
		// If a live node's own NodePorts are down, its Services need the spares. A probe has only MaxProbeTargets targets, so stop once the
		// cluster has that many.
		for f := range familyCount {
			destinationCount := len(n.managedPath(f).destinations) + len(n.unmanagedPath(f).destinations)
			hasPods := n.nodePortProbes[f].active() || destinationCount > 0
			needsSpares := hasPods && n.state.NodePortStates[f] == Down && !n.dead
			if needsSpares && len(endpointsInCluster(n.cluster, needingSpares[f])) < MaxProbeTargets {
				endpoints := p.endpointsNeedingNodePort(n, f, n.state)
				// Skip Services with externalTrafficPolicy Local, because other nodes do not forward their traffic.
				endpoints = slices.DeleteFunc(endpoints, func(endpoint nodeEndpoint) bool { return endpoint.settings.HasLocalTrafficPolicy })
				needingSpares[f] = append(needingSpares[f], endpoints...)
			}
		}
	}
	same := slices.Equal(spares, p.spareNodes) &&
		slices.Equal(needingSpares[ipv4], p.endpointsNeedingSpares[ipv4]) &&
		slices.Equal(needingSpares[ipv6], p.endpointsNeedingSpares[ipv6])
	p.spareNodes = spares
	p.endpointsNeedingSpares = needingSpares
	return !same
}
