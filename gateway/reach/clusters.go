package reach

import (
	"net/netip"
	"slices"

	"headgate/gateway/snapshot"
)

// This file keeps the pod networks of several clusters apart. Two default installations have the same pod addresses, but a host has one
// routing table. So the cluster that joined first keeps its addresses, and a later one that overlaps it is reached only through NodePorts.
//
// The home cluster need not have joined first.

type cluster struct {
	name string // "" if only one cluster is configured
	// qualifier is the name under which the planner refers to the cluster, for example in Planner.podNetworks and Backend.Cluster. It is ""
	// for the home cluster, and equals name for all others. It also prefixes node names: n1 is a node of the home, and green/n1 one of green.
	qualifier   string
	objects     *snapshot.Snapshot
	joinedLater bool
	// overlappingCluster names the earlier cluster that has, or may have, the same pod addresses.
	overlappingCluster string
	podCIDRs           prefixMap[bool]
	// ownNode names the cluster's node that is this host, or is "". The routes to the cluster's pods then belong to its CNI, even before
	// that has started: a route of headgate would also carry the traffic between pods, and a tunnel would take the VNI that flannel needs.
	ownNode string
}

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

func (c *cluster) mayOverlap(earlier *cluster) bool {
	if len(earlier.podCIDRs.values) == 0 {
		// The earlier cluster has no known pod CIDRs. It may still have pods, unless it certainly has no nodes.
		nodesUnread := slices.ContainsFunc(earlier.objects.UnreadableKinds, func(u snapshot.Unread) bool { return u.Kind == "Node" })
		return len(earlier.objects.Nodes) > 0 || nodesUnread
	}
	return c.hasPodCIDRIn(earlier) || earlier.hasPodCIDRIn(c)
}

func (c *cluster) hasPodCIDRIn(other *cluster) bool {
	for cidr := range c.podCIDRs.values {
		if _, covered := other.podCIDRs.find(cidr); covered {
			return true
		}
	}
	return false
}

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
			n.mayOverlapOtherCluster = true
		}
	}
}

// recordPodNetworks must run after assignBlocks has dropped the CIDRs to which a route is forbidden.
func (p *Planner) recordPodNetworks() {
	if p.podNetworks == nil {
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
// last resort.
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
	if n.RequiresProbe {
		isProbed := pod.Way != WayDirect
		probeSucceeded := isProbed && pod.State == Up
		return !probeSucceeded
	}
	if len(t.PodNetworks) == 0 {
		return false
	}
	belongsToNode := slices.ContainsFunc(n.Pods, func(s PrefixState) bool { return s.To.Contains(podIP) })
	if belongsToNode {
		return false
	}
	// The address is outside its node's prefixes, so another cluster may have it too. Trust it only if the node's cluster joined first, and
	// the address is outside the pod CIDRs of all other clusters.
	return n.JoinedLater || t.inOtherCluster(b.Cluster, podIP)
}

func (t *Table) isAmbiguousOnUnknownNode(b *Backend, pod Peer) bool {
	// Nothing is known about the route to such a pod. So trust its IP only if the pod is in the home cluster, and the home cluster overlaps
	// no earlier cluster.
	const homeCluster = ""
	isPodIPTrusted := b.Cluster == homeCluster && t.PodNetworks[homeCluster].Overlaps == ""
	// An endpoint that names a node is a pod. One without a node name may be a server outside the cluster, so it needs only the last test.
	isSurelyPod := pod.Node != ""
	if isSurelyPod && !isPodIPTrusted {
		return true
	}
	return t.inOtherCluster(b.Cluster, pod.Address.Addr())
}

func (t *Table) inOtherCluster(qualifier string, a netip.Addr) bool {
	for other, network := range t.PodNetworks {
		if other != qualifier && anyPrefixContains(network.PodCIDRs, a) {
			return true
		}
	}
	return false
}

func (p *Planner) canGetTraffic(c *cluster) bool {
	if c.name == "" {
		return true
	}
	return slices.ContainsFunc(p.input.Snapshot.Clusters, func(s *snapshot.Cluster) bool { return s.Name == c.name && s.InUse() })
}

func (c *cluster) whyNodePorts() string {
	return "its pod network overlaps that of cluster " + c.overlappingCluster + ", so only NodePorts are used"
}
