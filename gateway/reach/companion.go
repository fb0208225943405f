package reach

import "headgate/gateway/model"

// NeedsCompanion reports whether a backend needs a companion: an additional NodePort Service that headgate creates if this host cannot
// reach the pods directly and their Service has no NodePort.
//
// An existing companion stays needed until a pod responds directly. So it is not deleted while the Service is scaled to zero or the
// cluster is down.
func (t *Table) NeedsCompanion(b *Backend) bool {
	hasCompanion := b.UsesCompanion // if so, b.NodePort belongs to the companion
	hasOwnNodePort := b.NodePort != 0 && !hasCompanion
	if hasOwnNodePort || b.Mode == model.ReachPod { // ReachPod allows only pod IPs
		return false
	}
	podReachable := false
	for _, e := range b.Endpoints {
		n := t.Nodes[e.Node]
		if n == nil || n.Dead { // the pod's node is unknown, or does not respond to ARP or NDP
			continue
		}
		if b.Mode == model.ReachNodePort { // only NodePorts are allowed
			return true
		}
		pod := t.podPeer(b, e) // its State says whether this host can reach the pod IP
		// An unreachable pod calls for a NodePort, except if its node actively rejects the connections. The cause is then a NetworkPolicy, and a
		// NodePort would not help.
		if pod.State == Down && !n.Rejects {
			return true
		}
		if pod.State == Up {
			podReachable = true
		}
	}
	// Nothing calls for a new companion. Keep an existing one until a pod has responded directly.
	return hasCompanion && !podReachable
}
