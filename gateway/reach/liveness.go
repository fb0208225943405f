package reach

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// This file decides which nodes are alive, from their ARP or NDP (neighbour) state and from probes. If most nodes are lost at once, the
// fault is probably this host's. The planner then "freezes": it keeps the last good state of these nodes.
//
// The file distinguishes three kinds of failure:
//   - A node is "dead" (n.dead) if it does not answer ARP or NDP.
//   - A node's link is down (n.linkDown) if this host's own interface towards the node is down.
//   - A node is "lost" (n.lostSince) in both of these cases, and also if it has worked before and its probes now fail.

// lossWindow allows for the delay in detecting failures. Two nodes that fail at the same moment may be detected up to lossWindow plus
// one probe interval apart.
const lossWindow = 5 * time.Second

// referenceNodes is how many ready nodes of each cluster are watched even if they have no endpoints. Suppose that only one node has
// endpoints, and that it fails. If no other node were watched, all known nodes would be lost, and the planner would freeze.
const referenceNodes = 5

func (p *Planner) addressesToWatch() []netip.Addr {
	if !p.input.Options.WatchNodes {
		return nil
	}
	list := make([]netip.Addr, 0, len(p.desired.WatchedNodes))
	readyCount := map[*cluster]int{}
	for _, n := range p.nodeList {
		if n.object.Ready {
			readyCount[n.cluster]++
		}
		hasOrHadEndpoints := len(n.endpoints) > 0 || len(n.removedEndpoints) > 0
		isExpectedBack := n.object.Ready && n.dead
		isReference := n.object.Ready && readyCount[n.cluster] <= referenceNodes
		if !hasOrHadEndpoints && !isExpectedBack && !isReference {
			continue
		}
		for f := range familyCount {
			// Only an address on a directly connected network (on-link) has an ARP or NDP state.
			if a := n.accessByFamily[f].onLinkAddress; a.IsValid() {
				list = append(list, a)
			}
		}
	}
	slices.SortFunc(list, netip.Addr.Compare)
	return slices.Compact(list)
}

func (p *Planner) readNeighbours(n *node) {
	alive := false
	n.linkDown = false
	for f := range familyCount {
		access := &n.accessByFamily[f]
		state := p.input.Observed.Neighbours[access.onLinkAddress]
		if state == NeighbourAlive {
			alive = true
			n.hasAnsweredARP = true
		}
		// If a node has never answered ARP but its pods respond, it is really behind a router, although its address looks local. Its silence
		// then means nothing.
		alwaysSilent := state == NeighbourDead && !n.hasAnsweredARP
		if alwaysSilent && p.answersOverExistingRoutes(n) {
			state = NeighbourUnknown
		}
		// If the node may be back, forget that its pods were down, and let the probes decide again.
		silenceHasEnded := n.ignoresARP[f] && state != NeighbourDead
		if silenceHasEnded {
			n.unmanagedPath(f).state = Pending
			n.managedPath(f).state = Pending
		}
		n.ignoresARP[f] = state == NeighbourDead
		if access.routeToNode.down {
			n.linkDown = true
		}
	}
	anySilent := n.ignoresARP[ipv4] || n.ignoresARP[ipv6]
	n.dead = anySilent && !alive
}

func (p *Planner) answersOverExistingRoutes(n *node) bool {
	for i := range n.paths {
		path := &n.paths[i]
		isProbedOverExistingRoutes := path.tcpProbe.active() && !path.wantsManagedRoutes
		if isProbedOverExistingRoutes && p.input.Probes[path.tcpProbe.key].Up {
			return true
		}
	}
	return false
}

func (p *Planner) liveness(n *node) State {
	if n.dead || n.linkDown {
		return Down
	}
	anyUp, anyPending, anyDown := false, false, false
	for f := range familyCount {
		if p.input.Observed.Neighbours[n.accessByFamily[f].onLinkAddress] == NeighbourAlive {
			return Up
		}
		for _, path := range []*podPath{n.unmanagedPath(f), n.managedPath(f)} {
			probedUp := path.state == Up && path.tcpProbe.active()
			anyUp = anyUp || probedUp || path.nodeRejectsConnections() // a node that rejects connections is alive, too
			anyDown = anyDown || path.state == Down
		}
		if n.nodePortProbes[f].active() {
			state := n.state.NodePortStates[f]
			anyUp = anyUp || state == Up
			anyPending = anyPending || state == Pending
			anyDown = anyDown || state == Down
		}
	}
	switch {
	case anyUp:
		return Up
	case anyDown && !anyPending && n.lastGoodState != nil: // Only a node that has worked before can be lost.
		return Down
	}
	return Pending
}

func (n *node) recordLiveness(liveness State, now time.Time) {
	if liveness != Down {
		n.lostSince = time.Time{}
	} else if n.lostSince.IsZero() {
		n.lostSince = now
	}
	if liveness == Up && n.state.anyUp() {
		n.lastGoodState = n.state
	}
}

// Nodes that Kubernetes also reports as not ready do not count. With several clusters, the planner freezes only if every cluster that can
// get traffic has lost a majority of its nodes. If one cluster is still healthy, it takes over the traffic instead.
func (p *Planner) updateFreeze() {
	lost, readyNodes := 0, 0
	lostMinusLive := map[*cluster]int{}
	for _, n := range p.nodeList {
		state := p.liveness(n)
		n.recordLiveness(state, p.input.Now)
		takesPartInVote := n.object.Ready && state != Pending && p.canGetTraffic(n.cluster)
		if takesPartInVote {
			readyNodes++
			if state == Down {
				lost++
				lostMinusLive[n.cluster]++
			} else {
				lostMinusLive[n.cluster]--
			}
		}
	}
	differences := slices.Collect(maps.Values(lostMinusLive))
	majorityLostInAllClusters := lost > 0 && slices.Min(differences) > 0 // With lost > 0, the list is not empty.
	if !majorityLostInAllClusters || p.networkPolicyMayExplainLoss() {
		p.freezeReason = ""
		return
	}
	if p.freezeReason == "" {
		p.frozenSince = p.input.Now
	}
	p.freezeReason = fmt.Sprintf("%d of %d ready nodes have stopped answering this host", lost, readyNodes)
}

// A NetworkPolicy can silence the pods of a single namespace, and a tenant must not be able to make this host look faulty.
func (p *Planner) networkPolicyMayExplainLoss() bool {
	namespaces := map[string]bool{}
	for _, n := range p.nodeList {
		if !n.object.Ready || n.lostSince.IsZero() || !p.canGetTraffic(n.cluster) {
			continue
		}
		if n.dead || n.linkDown { // a NetworkPolicy cannot cause these
			return false
		}
		for _, endpoint := range n.endpoints {
			namespaces[endpoint.settings.Upstream.Namespace()] = true
			if len(namespaces) > 1 {
				return false
			}
		}
	}
	return true
}

func (p *Planner) Frozen() bool { return p.freezeReason != "" }

func (s *NodeState) anyUp() bool {
	return slices.Contains(s.NodePortStates[:], Up) || slices.ContainsFunc(s.Pods, func(prefix PrefixState) bool { return prefix.State == Up })
}

// A freeze applies only to the nodes that were lost in the mass failure, and not to a node that had died earlier.
func (p *Planner) keepsLastGoodState(n *node) bool {
	if !p.Frozen() || n.lastGoodState == nil || !n.object.Ready {
		return false
	}
	massFailureStart := p.frozenSince.Add(-lossWindow - p.input.Options.ProbeInterval)
	return n.lostSince.After(massFailureStart)
}

func (p *Planner) stateToPublish(n *node) *NodeState {
	switch {
	case p.keepsLastGoodState(n):
		return n.lastGoodState
	case n.linkDown && !p.Frozen():
		return &NodeState{Dead: true, RequiresProbe: n.state.RequiresProbe, Addresses: n.state.Addresses, NodePortStates: n.state.NodePortStates}
	}
	return n.state
}
