package reach

import "headgate/gateway/model"

// NeedsCompanion reports whether a backend lacks a NodePort of its own, and cannot be reached without one. An existing companion stays
// needed until a pod answers directly, so it survives a Service that is scaled to zero or a cluster that is down.
func (t *Table) NeedsCompanion(b *Backend) bool {
	if b.NodePort != 0 && !b.Companion || b.Mode == model.ReachPod {
		return false
	}
	podAnswers := false
	for _, e := range b.Endpoints {
		n := t.Nodes[e.Node]
		if n == nil || n.Dead {
			continue
		}
		pod := t.podOf(b, e)
		// A NetworkPolicy that rejects connections would do the same behind a NodePort.
		if b.Mode == model.ReachNodePort || pod.State == Down && !n.Rejects {
			return true
		}
		podAnswers = podAnswers || pod.State == Up
	}
	return b.Companion && !podAnswers
}
