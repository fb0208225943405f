package reach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"headgate/gateway/snapshot"
)

type hostRouteEntry struct {
	ForeignRoute
	connected bool
	down      bool
}

func (entry hostRouteEntry) usable() bool { return entry.To.IsValid() && !entry.Discards }

// The first entry added for a prefix wins, so connected networks go first, and then routes by metric.
func buildHostRoutingTable(host Host) prefixMap[hostRouteEntry] {
	var table prefixMap[hostRouteEntry]
	for _, down := range []bool{false, true} { // working links come first, so they win if two links lead to one network
		for _, n := range host.Networks {
			if n.Down == down {
				route := ForeignRoute{To: n.Prefix, Interface: n.Interface, Source: n.Source}
				table.add(n.Prefix, hostRouteEntry{ForeignRoute: route, connected: true, down: down})
			}
		}
	}
	routes := slices.Concat(host.Routes, host.DefaultRoutes)
	slices.SortStableFunc(routes, func(a, b ForeignRoute) int { return cmp.Compare(a.Metric, b.Metric) })
	for _, r := range routes {
		table.add(r.To, hostRouteEntry{ForeignRoute: r})
	}
	return table
}

type nodeAccess struct {
	address     netip.Addr     // for NodePorts; zero if the node has none
	routeToNode hostRouteEntry // the host's route to address
	// podRouteTemplate is the template for routes to the node's pods, without a destination. It is zero if no route is possible, and
	// noRouteReason then says why.
	podRouteTemplate Route
	noRouteReason    string
	onLinkAddress    netip.Addr
}

func (p *Planner) updateTopology() {
	p.hostRoutes = buildHostRoutingTable(p.input.Host)
	p.nodesByBlock = prefixMap[*node]{}
	clusters := clustersOf(p.input.Snapshot)
	p.syncNodes(clusters)
	p.findOwnNodes()
	for _, c := range clusters {
		p.readClusterNodes(c)
	}
	p.indexNodesBehindCNI()
	p.dropOverlappingPodCIDRs(clusters)
	p.home = clusters[0] // in case no cluster is marked as the home
	if at := slices.IndexFunc(clusters, (*cluster).isHome); at >= 0 {
		p.home = clusters[at]
	}
	p.dropNodesInHomeBlocks()
	p.indexNodesOfOtherClusters()
	for _, c := range clusters {
		c.objects = nil // otherwise the nodes would keep an old snapshot in memory
	}
	p.guard = p.newRouteGuard()
	p.assignBlocks()
	p.recordPodNetworks()
	p.existingRoutePrefixes = p.routedPrefixesOutsideBlocks()
	p.routesChanged = true
	p.targetsChanged = true
}

// Only an InternalIP counts, because a node's ExternalIP may be the address of the edge host in front of it. A Node that is not ready may
// be left over from this machine's time in the cluster, and must not cost it its routes.
func (p *Planner) findOwnNodes() {
	isOfThisHost := func(a netip.Addr) bool { return slices.Contains(p.input.Host.Addresses, a) }
	for _, n := range p.nodeList {
		if n.object.Ready && slices.ContainsFunc(n.object.InternalIPs, isOfThisHost) {
			n.cluster.ownNode = n.object.Name
		}
	}
}

func (p *Planner) indexNodesBehindCNI() {
	p.isBehindCNI = map[netip.Addr]bool{}
	for _, n := range p.nodeList {
		if n.cluster.ownNode == "" {
			continue
		}
		for _, a := range n.addresses {
			p.isBehindCNI[a] = true
		}
	}
}

func (p *Planner) routedPrefixesOutsideBlocks() []netip.Prefix {
	var prefixes []netip.Prefix
	for to, entry := range p.hostRoutes.values {
		if _, owner := p.nodesByBlock.find(to); entry.usable() && owner == nil {
			prefixes = append(prefixes, to)
		}
	}
	slices.SortFunc(prefixes, netip.Prefix.Compare)
	return prefixes
}

func (p *Planner) readClusterNodes(c *cluster) {
	calicoBlocksByNode := c.objects.CalicoBlocks()
	ciliumNodes := map[string]snapshot.CiliumNode{}
	for _, object := range c.objects.CiliumNodes {
		ciliumNodes[object.Name] = *object
	}
	for _, n := range p.nodeList {
		if n.cluster != c {
			continue
		}
		// In an additional cluster, the planner's name of a node has a prefix, as in "green/n1". The CNI's objects use the plain name.
		name := strings.TrimPrefix(n.object.Name, c.qualifier+"/")
		switch object := n.object; {
		case len(ciliumNodes[name].PodCIDRs) > 0:
			n.podCIDRs = ciliumNodes[name].PodCIDRs
			n.podCIDRSource = "CiliumNode"
		case len(calicoBlocksByNode) > 0: // Calico's own IPAM ignores spec.podCIDRs, also on a node that has no block yet
			n.podCIDRs = calicoBlocksByNode[name]
			n.podCIDRSource = "BlockAffinity"
		case object.OVN != nil && len(object.OVN.Subnets) > 0:
			n.podCIDRs = object.OVN.Subnets
			n.podCIDRSource = "k8s.ovn.org/node-subnets"
		default:
			n.podCIDRs = object.PodCIDRs
			n.podCIDRSource = "spec.podCIDRs"
		}
		n.destinationsStale = true
		n.problems = nil
		previousAccess := n.accessByFamily
		p.pickNodeAddresses(n, ciliumNodes[name].InternalIPs)
		for f := range familyCount {
			// If the pods stay unreachable after headgate has added a route, the planner backs off until nextTrial. A changed route deserves a
			// new attempt at once, for example after the user has corrected reach.vxlanPort.
			if n.accessByFamily[f].podRouteTemplate != previousAccess[f].podRouteTemplate {
				n.managedPath(f).nextTrial = time.Time{}
			}
		}
	}
}

// The endpoints of a node without a usable address are used without routes or probes.
func (p *Planner) pickNodeAddresses(n *node, ciliumAddresses []netip.Addr) {
	object := n.object
	cniAddresses := ciliumAddresses
	switch {
	case object.Flannel != nil:
		cniAddresses = []netip.Addr{object.Flannel.IPv4.PublicIP, object.Flannel.IPv6.PublicIP}
	case object.Calico != nil:
		cniAddresses = object.Calico.Addresses
	case object.OVN != nil:
		cniAddresses = object.OVN.Addresses
	}
	n.addresses = slices.Concat(object.InternalIPs, cniAddresses, object.ExternalIPs)
	n.addresses = slices.DeleteFunc(n.addresses, func(a netip.Addr) bool { return !a.IsValid() })
	n.accessByFamily = [familyCount]nodeAccess{}
	var usable []netip.Addr
	var deniedReason, inOwnBlockReason string
	for _, a := range n.addresses {
		denial := p.input.Deny.WhyNodeRefused(a)
		isThisHost := denial == Loopback || denial == Own || slices.Contains(p.input.Host.Addresses, a)
		if isThisHost {
			n.ignoreReason = fmt.Sprintf("its address %s is one of this host", a)
			return
		}
		// A node cannot be the next hop for a block that contains the node's own address.
		inOwnBlock := slices.ContainsFunc(n.podCIDRs, func(block netip.Prefix) bool {
			// An oversized block, such as 0.0.0.0/0, does not count, because assignBlocks refuses it anyway.
			isOversized := block.Bits() < minPrefixLen(block)
			return block.Contains(a) && !isOversized
		})
		switch {
		case denial != Allowed:
			deniedReason = fmt.Sprintf("its address %s is %s", a, denial)
		case inOwnBlock:
			inOwnBlockReason = fmt.Sprintf("its address %s lies in its own pod block", a)
		default:
			usable = append(usable, a)
		}
	}
	if len(usable) == 0 {
		n.ignoreReason = cmp.Or(deniedReason, inOwnBlockReason, "the node has no address")
		if deniedReason != "" {
			n.addRefusal("status.addresses", "no route leads through this node, and its NodePorts are not used: "+deniedReason+
				"; correct the address, or allow it with upstreams.allow")
		}
		return
	}
	n.ignoreReason = ""
	for f := range familyCount {
		n.accessByFamily[f] = p.accessTo(n, f, usable)
	}
}

func (p *Planner) accessTo(n *node, f family, addresses []netip.Addr) nodeAccess {
	var access nodeAccess
	for _, a := range addresses {
		if familyOf(a) != f {
			continue
		}
		_, entry := p.hostRoutes.find(singleIPPrefix(a))
		// For NodePorts, take the first address to which the host has a route, because kube-proxy may not open NodePorts on the later ones.
		// If there is no such address, the last address stays in access.address.
		foundRoutedAddress := access.routeToNode.usable()
		if !foundRoutedAddress {
			access.address = a
			access.routeToNode = entry
		}
		if entry.connected && !access.onLinkAddress.IsValid() {
			access.onLinkAddress = a
			access.podRouteTemplate = Route{Via: a, Interface: entry.Interface, Source: entry.Source}
		}
	}
	switch {
	case !p.input.Options.MayAddRoutes:
		access.podRouteTemplate = Route{}
		access.noRouteReason = "reach.routes is off"
	case n.cluster.ownNode != "":
		access.podRouteTemplate = Route{}
		access.noRouteReason = "this host is the node " + n.cluster.ownNode + ", whose routes belong to the CNI"
	case !access.address.IsValid():
		access.noRouteReason = "the node has no " + f.String() + " address"
	case !access.routeToNode.usable():
		access.noRouteReason = "this host has no route to the node"
	case !access.onLinkAddress.IsValid():
		access.podRouteTemplate, access.noRouteReason = p.tunnelTo(n.object, f, addresses)
	}
	return access
}

// Only flannel is supported: Calico drops packets from unknown tunnel endpoints, and Cilium interprets the VNI as a security identity.
func (p *Planner) tunnelTo(object *snapshot.Node, f family, allowed []netip.Addr) (Route, string) {
	const behindRouter = "the node is behind a router"
	if object.Flannel == nil || object.Flannel.Backend != "vxlan" {
		return Route{}, behindRouter
	}
	if !p.input.Options.VXLAN {
		return Route{}, behindRouter + ", and reach.vxlan is off"
	}
	tunnelEnd := object.Flannel.IPv4
	if f == ipv6 {
		tunnelEnd = object.Flannel.IPv6
	}
	_, entry := p.hostRoutes.find(singleIPPrefix(tunnelEnd.PublicIP))
	endIsValid := tunnelEnd.VNI != 0 && slices.Contains(allowed, tunnelEnd.PublicIP)
	endIsRouted := entry.usable() && entry.Source.IsValid()
	if !endIsValid || !endIsRouted {
		return Route{}, behindRouter + ", and flannel names no usable tunnel end"
	}
	mac := strings.ReplaceAll(fmt.Sprintf("% x", tunnelEnd.MAC), " ", ":")
	return Route{
		Via: tunnelEnd.PublicIP, Interface: entry.Interface, Source: entry.Source,
		Tunnel: Tunnel{VNI: tunnelEnd.VNI, Port: p.input.Options.VXLANPort, MAC: mac},
	}, ""
}

// assignBlocks validates the blocks of all nodes, oldest node first. A block inside an older node's block is refused, because it would
// hijack that node's traffic.
func (p *Planner) assignBlocks() {
	byAge := slices.Clone(p.nodeList)
	slices.SortStableFunc(byAge, func(a, b *node) int { return a.object.Created.Compare(b.object.Created) })
	for _, n := range byAge {
		claimed := n.podCIDRs
		n.podCIDRs = nil
		if n.ignoreReason != "" { // an ignored node needs no routes
			continue
		}
		for _, block := range claimed {
			refusal := p.whyBlockIsRefused(n, block)
			if refusal == "" {
				n.podCIDRs = append(n.podCIDRs, block)
				p.nodesByBlock.add(block, n)
				continue
			}
			// Report the refusal only if a route is needed. None is needed if headgate may add no routes, or if the host reaches the block anyway.
			_, entry := p.hostRoutes.find(block)
			hasExactRoute := entry.To == block && !entry.connected && block.Bits() != 0
			if p.input.Options.MayAddRoutes && n.cluster.ownNode == "" && !hasExactRoute {
				n.addRefusal("", fmt.Sprintf("no route is added to the pod block %s (%s): %s; give the node another block",
					block, n.podCIDRSource, refusal))
			}
		}
	}
}

func (p *Planner) whyBlockIsRefused(n *node, block netip.Prefix) string {
	if reason := p.guard.whyForbidden(block); reason != "" {
		return reason
	}
	// A block of an additional cluster must not cover a server that the home cluster uses.
	if !n.cluster.isHome() {
		if reason := p.hijackReason(block); reason != "" {
			return reason
		}
	}
	if outer, owner := p.nodesByBlock.find(block); owner != nil && owner != n {
		return fmt.Sprintf("it lies in %s of the older node %s", outer, owner.object.Name)
	}
	return ""
}
