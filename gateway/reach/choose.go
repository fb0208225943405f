package reach

import (
	"cmp"
	"math"
	"net/netip"
	"slices"

	"headgate/gateway/snapshot"
)

// Choice lists the addresses to which this host sends a backend's traffic, and the reachability problems found while choosing them.
type Choice struct {
	Peers []Peer
	// UnreachedNodes are the live nodes whose ready pods cannot be reached by any method, sorted.
	UnreachedNodes []string
	// Rejected is set if one of the UnreachedNodes actively rejects the connections.
	Rejected bool
	// AllDown is set if no peer is reachable. The peers are kept anyway, because probes can be wrong and the alternative is a 503.
	AllDown bool
}

// Peer is a load-balancing target: a pod, or the NodePort of a node. Way is the method by which it is reached, and State is the result
// of the probes.
type Peer struct {
	Address netip.AddrPort `json:"address"`
	Node    string         `json:"node,omitempty"`
	Pod     string         `json:"pod,omitempty"`
	Way     Way            `json:"way"`
	State   State          `json:"state"`
	// Weight of a NodePort is the number of ready pods that it stands for.
	Weight   uint16 `json:"weight"`
	Draining bool   `json:"draining,omitempty"`
	// OnlyPod is the pod's address if this NodePort forwards to exactly one pod. Session affinity then binds a session to the pod instead of
	// the node.
	//
	// OnlyPod is set in only two cases: headgate has created the NodePort itself, or the pod networks of two clusters overlap. In all other
	// cases, a session stays bound to the node, so that the sessions that began under release 0.3 remain valid.
	OnlyPod netip.AddrPort `json:"-"`

	ambiguous bool // another cluster may have a pod at this address, so it must never be used
}

// Choose picks the peers of a backend (a Service port) from the probe results that t holds. For each pod, it has three options, in order:
//  1. The pod's own address, such as 10.244.1.7:8080.
//  2. The NodePort on the pod's node, such as 192.0.2.11:30080.
//  3. The NodePorts on the "spare" nodes, a few healthy nodes that the planner has picked as a fallback. They forward to the pod.
//
// A Pending peer is used only while no ready peer is Up. "Ready" means that the pod is not draining.
func (t *Table) Choose(b *Backend) Choice {
	peers := make([]Peer, len(b.Endpoints))
	for i, e := range b.Endpoints {
		peers[i] = t.peerFor(b, e)
	}
	peers = t.dedupeDualStack(b, peers)
	choice := Choice{UnreachedNodes: t.liveNodesWithUnreachablePods(peers)}
	// If the pods of a node cannot be reached, the NodePort of any other node still forwards to them, unless externalTrafficPolicy is Local.
	otherNodesForward := b.allowsNodePort() && !b.HasLocalTrafficPolicy
	if len(choice.UnreachedNodes) > 0 && otherNodesForward {
		noReadyPeerWorks := t.bestReadyRank(peers) == Down.rank()
		if noReadyPeerWorks {
			peers = append(peers, t.sparePeers(b)...)
		}
		isUsableNodePort := func(p Peer) bool { return p.Way == WayNodePort && p.State != Down && !p.Draining }
		if slices.ContainsFunc(peers, isUsableNodePort) {
			choice.UnreachedNodes = nil // that NodePort reaches their pods too
		}
	}
	choice.Rejected = slices.ContainsFunc(choice.UnreachedNodes, func(name string) bool {
		return t.Nodes[name] != nil && t.Nodes[name].Rejects
	})

	anyUsable := slices.ContainsFunc(peers, func(p Peer) bool { return p.State != Down })
	choice.AllDown = len(peers) > 0 && !anyUsable
	if anyUsable {
		peers = t.keepBestPeers(peers)
	}
	peers = slices.DeleteFunc(peers, func(p Peer) bool { return p.ambiguous })
	choice.Peers = mergeNodePorts(peers)
	return choice
}

func (t *Table) keepBestPeers(peers []Peer) []Peer {
	best := t.bestReadyRank(peers)
	return slices.DeleteFunc(peers, func(p Peer) bool {
		outranked := !p.Draining && t.rankOfPeer(p) < best
		return p.State == Down || outranked
	})
}

func (t *Table) liveNodesWithUnreachablePods(peers []Peer) []string {
	var names []string
	for _, p := range peers {
		if p.State != Down || p.Draining {
			continue
		}
		if n := t.Nodes[p.Node]; n == nil || !n.Dead {
			names = append(names, cmp.Or(p.Node, "(unknown)"))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// A pod on an unknown node gets WayDirect, which means that it is left to the kernel's routing and is assumed to be up without a probe.
func (t *Table) podPeer(b *Backend, e Endpoint) Peer {
	pod := Peer{Address: e.Address, Node: e.Node, Pod: e.Pod, Way: WayDirect, State: Up, Weight: 1, Draining: e.Draining}
	if n := t.Nodes[e.Node]; n != nil {
		pod.Way, pod.State = n.wayAndStateOf(e.Address.Addr())
	}
	if t.isAmbiguous(b, pod) {
		pod.State = Down
		pod.ambiguous = true
	}
	return pod
}

// isPodUnlikelyToRespond reports whether a pod without a probe result will probably turn out to be unreachable, so that its NodePort is the
// better choice for now. podNode is nil if the pod's node is unknown.
func (t *Table) isPodUnlikelyToRespond(pod Peer, podNode *NodeState) bool {
	noPodHasResponded := t.AllProbesFail
	if podNode == nil {
		// An endpoint without a node name may be a server outside the cluster, about which the probes of pods say nothing.
		isSurelyPod := pod.Node != ""
		return isSurelyPod && noPodHasResponded
	}
	if pod.State != Pending {
		return false
	}
	// Two clusters can have the same pod IPs. If the pod's cluster was added after another one, the IP may still lead into the older cluster.
	ipMayLeadToOtherCluster := podNode.JoinedLater
	return noPodHasResponded || ipMayLeadToOtherCluster
}

func (t *Table) peerFor(b *Backend, e Endpoint) Peer {
	pod := t.podPeer(b, e)
	if !b.allowsNodePort() {
		return pod
	}
	podNode := t.Nodes[e.Node]
	if b.allowsPodIPs() && pod.State != Down && !t.isPodUnlikelyToRespond(pod, podNode) {
		return pod
	}
	ipFamily := familyOf(e.Address.Addr())
	nodeAddressIsUnknown := podNode == nil || !podNode.Addresses[ipFamily].IsValid()
	if nodeAddressIsUnknown {
		// Without the node's address, its NodePort cannot be used. Mark the pod as Down, so that Choose falls back to the spare nodes.
		spareNodesCanForward := len(t.SpareNodes) > 0 && !b.HasLocalTrafficPolicy
		if spareNodesCanForward {
			pod.State = Down
		}
		return pod
	}
	// If the NodePort is down too, it is no better than the pod IP, unless that IP may belong to another cluster.
	mayUsePodIP := b.allowsPodIPs() && !pod.ambiguous
	if mayUsePodIP && podNode.NodePortStates[ipFamily] == Down {
		return pod
	}
	return nodePortPeer(b, pod, podNode)
}

func nodePortPeer(b *Backend, pod Peer, n *NodeState) Peer {
	ipFamily := familyOf(pod.Address.Addr())
	peer := Peer{
		Address: netip.AddrPortFrom(n.Addresses[ipFamily], b.NodePort), Way: WayNodePort, State: n.NodePortStates[ipFamily],
		Node: pod.Node, Pod: pod.Pod, Weight: pod.Weight, Draining: pod.Draining,
	}
	// With externalTrafficPolicy Local, the NodePort leads to this very pod. mergeNodePorts clears OnlyPod if the node has more pods.
	createdByHeadgate := b.UsesCompanion
	podNetworksOverlap := n.RequiresProbe
	if b.HasLocalTrafficPolicy && (createdByHeadgate || podNetworksOverlap) {
		peer.OnlyPod = pod.Address
	}
	return peer
}

func (t *Table) BypassedNodePort(b *Backend, pod Peer) (nodePort netip.AddrPort, found bool) {
	n := t.Nodes[pod.Node]
	if n == nil || pod.Way == WayNodePort || !b.allowsNodePort() {
		return netip.AddrPort{}, false
	}
	nodePort = netip.AddrPortFrom(n.Addresses[familyOf(pod.Address.Addr())], b.NodePort)
	return nodePort, nodePort.IsValid()
}

// NodePortsOf returns the NodePorts of b on its ListedNodes and on the spare nodes, whether or not they are in use now.
func (t *Table) NodePortsOf(b *Backend) (nodePorts []netip.AddrPort) {
	if b.NodePort == 0 {
		return nil
	}
	names := b.ListedNodes
	if b.allowsNodePort() {
		names = slices.Concat(names, t.SpareNodes)
	}
	for _, name := range names {
		n := t.Nodes[name]
		if n == nil || snapshot.QualifierOfNode(name) != b.Cluster {
			continue
		}
		for _, address := range n.Addresses {
			if address.IsValid() {
				nodePorts = append(nodePorts, netip.AddrPortFrom(address, b.NodePort))
			}
		}
	}
	return nodePorts
}

// The NodePort of a node that is not ready, or is excluded from load balancers, is only a second choice, so it scores like Pending.
func (t *Table) rankOfPeer(p Peer) int {
	if p.Way == WayNodePort && p.State == Up && t.Nodes[p.Node].AvoidNodePort {
		return Pending.rank()
	}
	return p.State.rank()
}

func (t *Table) bestReadyRank(peers []Peer) int {
	best := Down.rank()
	for _, p := range peers {
		if !p.Draining {
			best = max(best, t.rankOfPeer(p))
		}
	}
	return best
}

// dedupeDualStack keeps only the better address of each pod that has both an IPv4 and an IPv6 address. If nothing shows which is better, it
// keeps both. peers must have the IPv4 addresses first.
func (t *Table) dedupeDualStack(b *Backend, peers []Peer) []Peer {
	firstIPv6 := slices.IndexFunc(peers, func(p Peer) bool { return p.Address.Addr().Is6() })
	if firstIPv6 <= 0 {
		return peers
	}
	type pod struct{ node, name string }
	ipv4IndexByPod := make(map[pod]int, firstIPv6)
	for ipv4Index, p := range peers[:firstIPv6] {
		ipv4IndexByPod[pod{p.Node, p.Pod}] = ipv4Index
	}
	out := peers[:firstIPv6]
	for _, v6 := range peers[firstIPv6:] {
		ipv4Index, hasIPv4 := ipv4IndexByPod[pod{v6.Node, v6.Pod}]
		if !hasIPv4 || v6.Pod == "" { // Without a pod name, two addresses cannot be matched up.
			out = append(out, v6)
			continue
		}
		preference4 := t.addressPreference(out[ipv4Index])
		preference6 := t.addressPreference(v6)
		tied := preference4 == preference6
		isNeverProbed := v6.Way == WayDirect
		lacksSpecificRoute := preference4 <= preferenceDefaultRoute
		familyIsGuesswork := tied && isNeverProbed && lacksSpecificRoute // Neither a probe nor a route shows which IP family works.
		switch {
		case familyIsGuesswork:
			out = append(out, v6) // Keep both addresses, and rely on retries.
		case preference6 > preference4, tied && b.PreferIPv6:
			out[ipv4Index] = v6
		}
	}
	return out
}

// The scores for the two addresses of a dual-stack pod, from worst to best.
const (
	preferenceDown = iota
	preferenceNoRoute
	preferenceDefaultRoute
	preferencePendingNodePort
	preferencePendingPod
	preferenceNodePort
	preferencePod
)

func (t *Table) addressPreference(p Peer) int {
	switch {
	case p.State == Down:
		return preferenceDown
	case p.Way == WayNodePort && p.State == Up:
		return preferenceNodePort
	case p.Way == WayNodePort:
		return preferencePendingNodePort
	case p.State == Pending:
		return preferencePendingPod
	case p.Way != WayDirect:
		return preferencePod
	}
	return t.unprobedPreference(p.Address.Addr())
}

func (t *Table) unprobedPreference(address netip.Addr) int {
	isSpecificRoute := func(destination netip.Prefix) bool { return destination.Bits() > 0 && destination.Contains(address) }
	if address.IsLoopback() || slices.ContainsFunc(t.Routed, isSpecificRoute) {
		return preferencePod // as good as a successful probe
	}
	if anyPrefixContains(t.Routed, address) {
		return preferenceDefaultRoute
	}
	return preferenceNoRoute
}

func (t *Table) sparePeers(b *Backend) []Peer {
	var peers []Peer
	for _, name := range t.SpareNodes {
		if snapshot.QualifierOfNode(name) != b.Cluster {
			continue
		}
		n := t.Nodes[name]
		best := Peer{State: Down}
		// IPv4 addresses sort before IPv6 addresses, so the first and the last endpoint cover all IP families of the backend.
		for _, e := range []Endpoint{b.Endpoints[0], b.Endpoints[len(b.Endpoints)-1]} {
			ipFamily := familyOf(e.Address.Addr())
			state := n.NodePortStates[ipFamily]
			if state.rank() > best.State.rank() {
				address := netip.AddrPortFrom(n.Addresses[ipFamily], b.NodePort)
				best = Peer{Address: address, Node: name, Way: WayNodePort, State: state, Weight: 1}
			}
		}
		if best.State != Down {
			peers = append(peers, best)
		}
	}
	return peers
}

func mergeNodePorts(peers []Peer) []Peer {
	indexByNodePort := map[netip.AddrPort]int{}
	merged := peers[:0]
	for _, p := range peers {
		if p.Way != WayNodePort {
			merged = append(merged, p)
			continue
		}
		p.Pod = ""
		i, listed := indexByNodePort[p.Address]
		switch {
		case !listed:
			indexByNodePort[p.Address] = len(merged)
			merged = append(merged, p)
		case merged[i].Draining:
			merged[i] = p
		case !p.Draining && merged[i].Weight < math.MaxUint16:
			merged[i].Weight++
			merged[i].OnlyPod = netip.AddrPort{}
		}
	}
	return merged
}
