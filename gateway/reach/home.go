package reach

import (
	"fmt"
	"net/netip"
	"slices"

	"headgate/gateway/model"
)

// This file protects the home cluster from the Node objects of other clusters. Anybody who can write such a Node chooses its address and
// its pod CIDRs ("blocks"), and an IP route to a block diverts the traffic of the whole host.

func (c *cluster) isHome() bool { return c.qualifier == "" }

// A "home server" is an address that the home cluster uses as a backend, but that is not a pod.
func (p *Planner) updateHomeServers(before *Input) bool {
	if len(p.input.Snapshot.Clusters) == 0 {
		p.homeServers = nil
		return false
	}
	hadSingleCluster := len(before.Snapshot.Clusters) == 0
	outdated := hadSingleCluster
	for old, next := range before.Upstreams.Changes(p.input.Upstreams) {
		outdated = outdated || !slices.Equal(before.externalPeers(old), p.input.externalPeers(next))
	}
	for old, next := range before.Backends.Changes(p.input.Backends) {
		outdated = outdated || !slices.Equal(homeServersOf(old), homeServersOf(next))
	}
	if !outdated {
		return false
	}
	var servers []netip.Addr
	for b := range p.input.Backends.All() {
		servers = append(servers, homeServersOf(b)...)
	}
	for u := range p.input.Upstreams.All() {
		servers = append(servers, p.input.externalPeers(u)...)
	}
	slices.SortFunc(servers, netip.Addr.Compare)
	servers = slices.Compact(servers)
	changed := !slices.Equal(servers, p.homeServers)
	p.homeServers = servers
	return changed
}

func homeServersOf(b *Backend) (servers []netip.Addr) {
	if b == nil || b.Cluster != "" {
		return nil
	}
	for _, e := range b.Endpoints {
		if e.Node == "" || e.ManuallyWritten { // A manually written EndpointSlice may list any server.
			servers = append(servers, e.Address.Addr())
		}
	}
	return servers
}

func (in *Input) externalPeers(u *model.Upstream) (servers []netip.Addr) {
	if u == nil {
		return nil
	}
	const homeCluster = ""
	hasEndpointSlices := u.Clusters != nil || in.Backends.Find(BackendKey(u.ID, homeCluster)) != nil
	if hasEndpointSlices {
		return nil
	}
	for _, peer := range u.Peers {
		servers = append(servers, peer.Address.Addr())
	}
	return servers
}

func (p *Planner) hijackReason(destination netip.Prefix) string {
	// The list is sorted, so the home servers inside the prefix are adjacent.
	at, _ := slices.BinarySearchFunc(p.homeServers, destination.Addr(), netip.Addr.Compare)
	for ; at < len(p.homeServers) && destination.Contains(p.homeServers[at]); at++ {
		// If the address is in a pod block of the home cluster, the two clusters merely have overlapping pod networks.
		if _, isPod := p.home.podCIDRs.find(singleIPPrefix(p.homeServers[at])); !isPod {
			return fmt.Sprintf("it covers %s, which the primary cluster uses as an endpoint", p.homeServers[at])
		}
	}
	return ""
}

// A node of another cluster must not have its address in a pod block of the home cluster. The planner refuses any route that covers a
// node's address, so the home cluster would lose its route to that block.
func (p *Planner) dropNodesInHomeBlocks() {
	if p.home.overlappingCluster != "" { // the home cluster's pod network overlaps an earlier cluster's, so it has no routes to lose
		return
	}
	for _, n := range p.nodeList {
		for _, access := range n.accessByFamily {
			// An address on a network that this host is directly connected to is always accepted.
			if n.cluster.isHome() || !access.address.IsValid() || access.routeToNode.connected {
				continue
			}
			// A block shorter than minPrefixLen is too large to be a real pod CIDR.
			if block, found := p.home.podCIDRs.find(singleIPPrefix(access.address)); found && block.Bits() >= minPrefixLen(block) {
				n.addRefusal("status.addresses", fmt.Sprintf(
					"the node is not used, because its address %s lies in the pod block %s of the primary cluster; correct the address",
					access.address, block))
				n.accessByFamily = [familyCount]nodeAccess{}
				n.podCIDRs = nil
				// The node's pod IPs might lead into another cluster, so they must not be used until a probe has succeeded.
				n.mayOverlapOtherCluster = true
			}
		}
	}
}

func (p *Planner) indexNodesOfOtherClusters() {
	isOfOtherCluster := map[netip.Addr]bool{}
	// A route that the plan has dropped stays installed for a while ("draining"), and may lead to a node that has been deleted. Keep the
	// previous entry for its next hop.
	for _, draining := range p.drainingRoutes {
		isOfOtherCluster[draining.route.Via] = p.isNodeOfOtherCluster[draining.route.Via]
	}
	for _, n := range p.nodeList {
		if !n.cluster.isHome() {
			for _, a := range n.addresses {
				isOfOtherCluster[a] = true
			}
		}
	}
	// The home cluster comes last, so it wins a shared address.
	for _, n := range p.nodeList {
		if n.cluster.isHome() {
			for _, a := range n.addresses {
				isOfOtherCluster[a] = false
			}
		}
	}
	p.isNodeOfOtherCluster = isOfOtherCluster
}
