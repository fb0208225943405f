package reach

import "headgate/gateway/model"

// NeedsCompanion reports whether a backend needs a companion: an additional NodePort Service that headgate creates if this host cannot
// reach the pods directly and their Service has no NodePort.
//
// An existing companion stays needed until a pod responds directly. So it is not deleted while the Service is scaled to zero or the
// cluster is down.
func (t *Table) NeedsCompanion(b *Backend) bool {
	// No companion is needed if the Service has its own NodePort (not one from a companion), or if only pod IPs may be used.
	if b.NodePort != 0 && !b.Companion || b.Mode == model.ReachPod {
		return false
	}
	podReachable := false
	for _, e := range b.Endpoints {
		n := t.Nodes[e.Node]
		if n == nil || n.Dead {
			continue
		}
		pod := t.podPeer(b, e)
		// A companion is needed if NodePorts are required, or if the pod is unreachable. But if the node actively rejects the connections,
		// the cause is a NetworkPolicy, and a NodePort would not help.
		if b.Mode == model.ReachNodePort || pod.State == Down && !n.Rejects {
			return true
		}
		podReachable = podReachable || pod.State == Up
	}
	return b.Companion && !podReachable
}
