package reach

import (
	"net/netip"
	"slices"

	"headgate/gateway/snapshot"
)

// This file keeps the pod networks of several clusters apart. Two default installations have the same pod addresses, but a host has one
// routing table. So the cluster that joined first keeps its addresses, and a later one that overlaps it is reached only through NodePorts.
//
// For example, the clusters blue and green both use 10.244.0.0/16, and blue joined first. The routes for that network lead to blue's
// nodes. A request for green's pod 10.244.1.7 would reach an unrelated pod of blue, so it must go to a NodePort of green instead.
//
// One of the clusters is the home cluster, which is the source of the Ingresses and HTTPRoutes. It need not have joined first.

// cluster is the planner's state for one Kubernetes cluster.
type cluster struct {
	name string // "" if only one cluster is configured
	// qualifier is the name under which the planner refers to the cluster, for example in Planner.podNetworks and Backend.Cluster. It is ""
	// for the home cluster, and equals name for all others. It also prefixes node names: n1 is a node of the home, and green/n1 one of green.
	qualifier string
	objects   *snapshot.Snapshot
	// joinedLater is set for every cluster but the one that joined first.
	joinedLater bool
	// overlappingCluster names the earlier cluster that has, or may have, the same pod addresses.
	overlappingCluster string
	// podCIDRs is the set of the pod CIDRs of its nodes.
	podCIDRs prefixMap[bool]
}

// clustersOf returns the clusters of a snapshot in the order in which they joined. The snapshot itself holds the home cluster's objects.
func clustersOf(s *snapshot.Snapshot) []*cluster {
	if len(s.Clusters) == 0 {
		return []*cluster{{objects: s}}
	}
	all := make([]*cluster, len(s.Clusters))
	for i, c := range s.Clusters {
		all[i] = &cluster{name: c.Name, qualifier: c.Qualifier(), objects: c.Objects, joinedLater: i > 0}
		if c.Home {
			all[i].objects = s
		}
	}
	return all
}

// sameNodes reports whether two snapshots have the same clusters, nodes and pod CIDRs.
func sameNodes(a, b *snapshot.Snapshot) bool {
	sameCluster := func(x, y *snapshot.Cluster) bool {
		if x.Name != y.Name || x.Home != y.Home {
			return false
		}
		return x.Home || sameNodes(x.Objects, y.Objects) // the home cluster's objects are in a and b themselves
	}
	// Cilium and Calico (block affinities) store the pod CIDRs in their own objects.
	return slices.Equal(a.Nodes, b.Nodes) && slices.Equal(a.CiliumNodes, b.CiliumNodes) &&
		slices.Equal(a.BlockAffinities, b.BlockAffinities) && slices.Equal(a.BlockAffinitiesV3, b.BlockAffinitiesV3) &&
		slices.EqualFunc(a.Clusters, b.Clusters, sameCluster)
}

// HasNodes reports whether any cluster of a snapshot has a Node.
func HasNodes(s *snapshot.Snapshot) bool {
	return len(s.Nodes) > 0 || slices.ContainsFunc(s.Clusters, func(c *snapshot.Cluster) bool { return !c.Home && HasNodes(c.Objects) })
}

// mayOverlap reports whether c may share pod addresses with a cluster that has joined earlier.
// It assumes that they do if the earlier cluster's pod CIDRs are unknown.
func (c *cluster) mayOverlap(earlier *cluster) bool {
	if len(earlier.podCIDRs.values) == 0 {
		// The earlier cluster has no known pod CIDRs. It may still have pods, unless it certainly has no nodes.
		nodesUnread := slices.ContainsFunc(earlier.objects.UnreadableKinds, func(u snapshot.Unread) bool { return u.Kind == "Node" })
		return len(earlier.objects.Nodes) > 0 || nodesUnread
	}
	return c.hasPodCIDRIn(earlier) || earlier.hasPodCIDRIn(c)
}

// hasPodCIDRIn reports whether a pod CIDR of c equals a pod CIDR of other, or lies within it.
func (c *cluster) hasPodCIDRIn(other *cluster) bool {
	for cidr := range c.podCIDRs.values {
		if _, covered := other.podCIDRs.find(cidr); covered {
			return true
		}
	}
	return false
}

// dropOverlappingPodCIDRs clears the pod CIDRs of each cluster that overlaps an earlier cluster, so that no routes to them are added.
// It records the overlaps in p.podNetworks.
func (p *Planner) dropOverlappingPodCIDRs(clusters []*cluster) {
	p.podNetworks = nil
	if len(clusters) == 1 {
		return
	}
	for _, n := range p.nodeList {
		for _, cidr := range n.podCIDRs {
			n.cluster.podCIDRs.add(cidr, true)
		}
	}
	p.podNetworks = map[string]PodNetwork{}
	for i, c := range clusters {
		earlier := clusters[:i]
		if at := slices.IndexFunc(earlier, c.mayOverlap); at >= 0 {
			c.overlappingCluster = earlier[at].name
			p.podNetworks[c.qualifier] = PodNetwork{Overlaps: c.overlappingCluster}
		}
	}
	for _, n := range p.nodeList {
		if n.cluster.overlappingCluster != "" {
			n.podCIDRs = nil
			n.mayOverlapOtherCluster = true // use the node's pod IPs only after a probe has succeeded
		}
	}
}

// recordPodNetworks completes p.podNetworks with the pod CIDRs of each cluster. It must run after the CIDRs to which a route is forbidden
// have been dropped (see assignBlocks).
func (p *Planner) recordPodNetworks() {
	if p.podNetworks == nil { // there is only one cluster
		return
	}
	for _, n := range p.nodeList {
		network := p.podNetworks[n.cluster.qualifier]
		network.PodCIDRs = append(network.PodCIDRs, n.podCIDRs...)
		p.podNetworks[n.cluster.qualifier] = network
	}
}

// PodNetwork says which pod addresses belong to one of several clusters.
type PodNetwork struct {
	PodCIDRs []netip.Prefix `json:"blocks,omitempty"`
	// Overlaps holds the name of an earlier cluster with the same addresses, or "". The earlier cluster keeps them, so PodCIDRs is empty.
	Overlaps string `json:"overlaps,omitempty"`
}

func (n PodNetwork) equal(o PodNetwork) bool {
	return n.Overlaps == o.Overlaps && slices.Equal(n.PodCIDRs, o.PodCIDRs)
}

// isAmbiguous reports whether a pod of another cluster might answer at the address of a pod. Such an address is never used, not even as a
// last resort. The Table t is the planner's result, and b is the Service port to which the pod belongs.
func (t *Table) isAmbiguous(b *Backend, pod Peer) bool {
	podIP := pod.Address.Addr()
	if !podIP.IsGlobalUnicast() { // for example a loopback address, which belongs to no cluster
		return false
	}
	n := t.Nodes[pod.Node]
	if n == nil {
		return t.isAmbiguousOnUnknownNode(b, pod)
	}
	usesHostNetwork := slices.Contains(n.Addresses[:], podIP)
	if usesHostNetwork {
		return false
	}
	// RequiresProbe is set if the node's cluster overlaps another cluster, or did so earlier. Only a successful probe (a test connection)
	// then shows that the address leads to this pod.
	if n.RequiresProbe {
		// pod.Way says how packets get to the pod. WayDirect leaves that to the kernel's routing, and counts as Up without any probe.
		isProbed := pod.Way != WayDirect
		probeSucceeded := isProbed && pod.State == Up
		return !probeSucceeded
	}
	if len(t.PodNetworks) == 0 { // there is only one cluster
		return false
	}
	belongsToNode := slices.ContainsFunc(n.Pods, func(s PrefixState) bool { return s.To.Contains(podIP) }) // n.Pods has its pod prefixes
	if belongsToNode {
		return false
	}
	// The address is outside its node's prefixes, so another cluster may have it too. Trust it only if the node's cluster joined first, and
	// the address is outside the pod CIDRs of all other clusters.
	return n.JoinedLater || t.inOtherCluster(b.Cluster, podIP)
}

// isAmbiguousOnUnknownNode is isAmbiguous for an endpoint that names no node, or a node that is not in the table.
func (t *Table) isAmbiguousOnUnknownNode(b *Backend, pod Peer) bool {
	// Nothing is known about the route to such a pod. So trust its IP only if the pod is in the home cluster, and the home cluster overlaps
	// no earlier cluster.
	const homeCluster = "" // the qualifier of the home cluster
	isPodIPTrusted := b.Cluster == homeCluster && t.PodNetworks[homeCluster].Overlaps == ""
	// An endpoint that names a node is a pod. One without a node name may be a server outside the cluster, so it needs only the last test.
	isSurelyPod := pod.Node != ""
	if isSurelyPod && !isPodIPTrusted {
		return true
	}
	return t.inOtherCluster(b.Cluster, pod.Address.Addr())
}

// inOtherCluster reports whether the address lies in a pod CIDR of any cluster except the one with the given qualifier.
func (t *Table) inOtherCluster(qualifier string, a netip.Addr) bool {
	for other, network := range t.PodNetworks {
		if other != qualifier && anyPrefixContains(network.PodCIDRs, a) {
			return true
		}
	}
	return false
}

// canGetTraffic reports whether a cluster can get new traffic.
func (p *Planner) canGetTraffic(c *cluster) bool {
	if c.name == "" { // there is only one cluster
		return true
	}
	return slices.ContainsFunc(p.input.Snapshot.Clusters, func(s *snapshot.Cluster) bool { return s.Name == c.name && s.InUse() })
}

// whyNodePorts explains to the user why the pods of an overlapping cluster are not reached directly.
func (c *cluster) whyNodePorts() string {
	return "its pod network overlaps that of cluster " + c.overlappingCluster + ", so only NodePorts are used"
}
