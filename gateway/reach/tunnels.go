package reach

import (
	"cmp"
	"fmt"
)

// explainTunnelFault recognizes the faults of a VPN between this host and the nodes, such as WireGuard or Tailscale. It returns "" for
// any other fault. The usual advice would mislead, because it blames flannel's VXLAN or NetworkPolicies, or has the route removed.
func (p *Planner) explainTunnelFault(n *node, path *podPath) string {
	if len(path.destinations) == 0 || path.state != Down || n.dead || n.linkDown || n.cluster.overlappingCluster != "" {
		return ""
	}
	access := &n.accessByFamily[path.family]
	toNode, toPods := access.routeToNode, path.hostRoute()
	if toNode.Discards {
		return fmt.Sprintf("the route %s discards the packets to the node: if a tunnel leads there, it is not running", toNode.To)
	}
	leadsToInternet := toNode.To.Bits() == 0 && toNode.Source.IsValid() && !isPrivate(toNode.Source)
	if leadsToInternet && isPrivate(access.address) && !path.managedRoutesWorked {
		return fmt.Sprintf("the node has the private address %s, but only the default route on %s leads there: "+
			"if a tunnel should, it is not running, or lacks that address (WireGuard: AllowedIPs); if your own router does, "+
			"let it route %s to the node, or use NodePorts", access.address, toNode.Interface, path.destinations[0].prefix)
	}
	if !p.input.Host.isTunnel(toNode.Interface) || path.nodeRejectsConnections() {
		return ""
	}
	if path.managedRoutesWorked || path.hostRoutesWorked {
		return fmt.Sprintf("pods no longer answer through %s: check the tunnel %s (wg show, tailscale status) and the node, and keep the route",
			path.describeWay(), toNode.Interface)
	}
	block := path.destinations[0].prefix
	if !toPods.usable() || toPods.Interface != toNode.Interface {
		return fmt.Sprintf("the node is behind the tunnel %s, but its pods are not (%s): add %s to the tunnel's networks "+
			"(WireGuard: AllowedIPs; Tailscale: --advertise-routes), or use NodePorts",
			toNode.Interface, cmp.Or(toPods.Interface, "no route"), block)
	}
	return fmt.Sprintf("pods have never answered through %s: check that the tunnel %s is up (wg show, tailscale status), "+
		"that its far end routes %s to the node, and that no NetworkPolicy drops connections from this host",
		path.describeWay(), toNode.Interface, block)
}
