package cni

import (
	"testing"

	"headgate/test/kit/cnilab"
)

// Behind a router, an edge host has no way into Cilium's pod network. It serves a ClusterIP Service through a companion NodePort Service.
func TestCompanionBehindARouter(t *testing.T) {
	l := newLab(t, cnilab.Config{CNI: cnilab.Cilium, IPTables: true})
	l.Expose("plain", "", port)
	edge := l.Remote.AddEdge("reach: {companions: true, probeInterval: 1s, drain: 2s}").Start()
	edge.AwaitPeers("plain", allNodePorts)

	// The pods see the edge host's address, so a NetworkPolicy can admit it.
	traffic := l.StartTraffic(edge.IPv4, "plain")
	traffic.AwaitPods(edge.IPv4, l.Pods()...)
	traffic.Expect("through the companion", 0)

	node := l.Nodes[2]
	node.Pods[0].Evict(func() { edge.AwaitPeers("plain", "n1 nodeport, n2 nodeport") })
	traffic.AwaitPods(edge.IPv4, node.AddPod())
	traffic.Expect("a pod is replaced", 0)
}
