package reach

import (
	"fmt"
	"net/netip"
	"slices"

	"headgate/gateway/model"
)

// This file protects the home cluster from the Nodes of the other clusters. Whoever can write a Node there chooses its address and its pod
// blocks, and a route to such a block diverts the traffic of the whole host.

func (c *cluster) isHome() bool { return c.qualifier == "" }

// updateHomeServers lists the addresses other than pods that the home's objects send traffic to, such as a server behind a Service
// without a selector. It reports whether the list has changed.
func (p *Planner) updateHomeServers(before *Input) bool {
	if len(p.in.Snapshot.Clusters) == 0 {
		p.homeServers = nil
		return false
	}
	outdated := len(before.Snapshot.Clusters) == 0
	for old, next := range before.Upstreams.Changes(p.in.Upstreams) {
		outdated = outdated || !slices.Equal(before.externalPeers(old), p.in.externalPeers(next))
	}
	for old, next := range before.Backends.Changes(p.in.Backends) {
		outdated = outdated || !slices.Equal(homeServersOf(old), homeServersOf(next))
	}
	if !outdated {
		return false
	}
	var servers []netip.Addr
	for b := range p.in.Backends.All() {
		servers = append(servers, homeServersOf(b)...)
	}
	for u := range p.in.Upstreams.All() {
		servers = append(servers, p.in.externalPeers(u)...)
	}
	slices.SortFunc(servers, netip.Addr.Compare)
	servers = slices.Compact(servers)
	changed := !slices.Equal(servers, p.homeServers)
	p.homeServers = servers
	return changed
}

// homeServersOf returns the endpoints of a backend of the home that need not be pods. The backend may be nil.
func homeServersOf(b *Backend) (servers []netip.Addr) {
	if b == nil || b.Cluster != "" {
		return nil
	}
	for _, e := range b.Endpoints {
		if e.Node == "" || e.ByHand {
			servers = append(servers, e.Address.Addr())
		}
	}
	return servers
}

// externalPeers returns the addresses of an upstream without EndpointSlices, such as an ExternalName or an auth-url. It may be nil.
func (in *Input) externalPeers(u *model.Upstream) (servers []netip.Addr) {
	if u == nil || u.Clusters != nil || in.Backends.Find(BackendKey(u.ID, "")) != nil {
		return nil
	}
	for _, peer := range u.Peers {
		servers = append(servers, peer.Address.Addr())
	}
	return servers
}

// capturedServer says which server of the home a route into another cluster would capture, or returns "".
func (p *Planner) capturedServer(to netip.Prefix) string {
	at, _ := slices.BinarySearchFunc(p.homeServers, to.Addr(), netip.Addr.Compare)
	for ; at < len(p.homeServers) && to.Contains(p.homeServers[at]); at++ {
		// If the home's own pod blocks have the address, separateClusters decides who keeps it.
		if _, isPod := p.home.blocks.find(single(p.homeServers[at])); !isPod {
			return fmt.Sprintf("it covers %s, which the home cluster uses as a backend", p.homeServers[at])
		}
	}
	return ""
}

// dropNodesInHomeBlocks stops using each node of another cluster whose address lies in a pod block of the home. No route may cover the
// address of a node, so that node would otherwise remove the home's route.
func (p *Planner) dropNodesInHomeBlocks() {
	if p.home.overlaps != "" { // the home has no routes
		return
	}
	for _, n := range p.sorted {
		for _, s := range n.sites {
			if n.cluster.isHome() || !s.address.IsValid() || s.hop.connected {
				continue
			}
			if block, found := p.home.blocks.find(single(s.address)); found && block.Bits() >= shortest(block) {
				n.refuse("status.addresses", fmt.Sprintf(
					"the node is not used, because its address %s lies in the pod block %s of the home cluster; correct the address", s.address, block))
				n.sites = [families]site{}
				n.blocks = nil
				n.unproven = true
			}
		}
	}
}

// noteOtherNodes updates Planner.otherNodes.
func (p *Planner) noteOtherNodes() {
	others := map[netip.Addr]bool{}
	for _, l := range p.leftovers {
		others[l.route.Via] = p.otherNodes[l.route.Via]
	}
	for _, home := range []bool{false, true} { // an address that both have counts as the home's
		for _, n := range p.sorted {
			if n.cluster.isHome() == home {
				for _, a := range n.addresses {
					others[a] = !home
				}
			}
		}
	}
	p.otherNodes = others
}
