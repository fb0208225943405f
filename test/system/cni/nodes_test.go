package cni

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"headgate/gateway/reach"
	"headgate/test/kit/cnilab"
)

// This file tests how an edge host updates its routes to pods when nodes and pods change. AwaitPeers waits for the node and the path of
// each endpoint, as in "n1 route, n2 route". Expect takes the name of a step and the number of requests that may have failed in it.

// evictPod terminates a pod gracefully. The pod keeps serving until the edge host has only the remaining endpoints.
func evict(t *testing.T, pod *cnilab.Pod, edge *cnilab.Edge, traffic *cnilab.Traffic, peers string) {
	t.Helper()
	pod.Evict(func() {
		edge.AwaitPeers("web", peers)
		traffic.Expect(pod.Name+" terminates", 0)
	})
}

// Calico can give a pod an address from another node's address block. The route for that block then leads to the wrong node, so the
// edge host needs an extra route for the single pod.
func TestAPodInTheBlockOfAnotherNode(t *testing.T) {
	l := newLab(t, cnilab.Config{CNI: cnilab.Calico, IPTables: true})
	edge := l.Local.AddEdge(brisk)
	traffic := serve(t, l, edge, allRouted)

	pod := l.Nodes[2].Pods[0]
	for _, move := range []struct {
		to    *cnilab.Node
		peers string
	}{{l.Nodes[1], "n1 route, n2 route, n2 route"}, {l.Nodes[0], "n1 route, n1 route, n2 route"}} {
		evict(t, pod, edge, traffic, twoRouted)
		pod = move.to.AddPodAt(pod.IPv4)
		edge.AwaitRoutes(append(l.BlockRoutes(), fmt.Sprintf("%s via %s", pod.IPv4, move.to.IPv4))...)
		edge.AwaitPeers("web", move.peers)
		traffic.AwaitPods(edge.IPv4, l.Pods()...)
		traffic.Expect("its address moves to "+move.to.Name, 0)
	}

	evict(t, pod, edge, traffic, twoRouted)
	l.Nodes[2].AddPodAt(pod.IPv4)
	edge.AwaitRoutes(l.BlockRoutes()...)
	traffic.AwaitPods(edge.IPv4, l.Pods()...)
	traffic.Expect("its address returns to its block", 0)
}

func TestNodesLeaveAndJoin(t *testing.T) {
	l := newLab(t, cnilab.Config{CNI: cnilab.FlannelHostGW, IPTables: true})
	edge := l.Local.AddEdge(brisk)
	traffic := serve(t, l, edge, allRouted)
	node := l.Nodes[2]
	remove := func() {
		evict(t, node.Pods[0], edge, traffic, twoRouted)
		node.Leave()
	}
	expect := func(what, peers string) {
		t.Helper()
		edge.AwaitRoutes(l.BlockRoutes()...)
		edge.AwaitPeers("web", peers)
		traffic.AwaitPods(edge.IPv4, l.Pods()...)
		traffic.Expect(what, 0)
	}

	remove()
	expect("a node is removed", twoRouted)
	node.Join(3) // the number selects the podCIDR
	node.AddPod()
	expect("it is added again", allRouted)

	remove() // a Node's podCIDR is immutable, so the Node must be recreated
	node.Join(7)
	node.AddPod()
	expect("it gets another podCIDR", allRouted)

	remove()
	l.AddNode(7).AddPod()
	expect("a new node gets its podCIDR", "n1 route, n2 route, n4 route")
}

// If an edge host cannot reach most nodes, the fault is probably its own. The host must therefore keep its endpoints and routes, which
// its report calls "frozen", and hand the virtual IP address (VIP) to the other host.
func TestAnEdgeHostLosesMostNodes(t *testing.T) {
	l := newLab(t, cnilab.Config{CNI: cnilab.Cilium})
	vip, key := l.Local.IPv4(200), filepath.Join(t.TempDir(), "gossip.key")
	if err := os.WriteFile(key, []byte(l.Client.Shell("head -c 32 /dev/urandom | base64")), 0o600); err != nil {
		t.Fatal(err)
	}
	// The long time-outs keep a busy machine from moving the VIP.
	add := func(name string, priority int) *cnilab.Edge {
		edge := l.Local.AddEdge(brisk + fmt.Sprintf(`
gossip: {host: %s, keyFile: %q, peers: [%s, %s]}
vip: {interface: eth0, addresses: [%s], priority: %d, preemptDelay: 1s, heartbeat: 200ms, misses: 15, proxyTimeout: 10s}`,
			name, key, l.Local.IPv4(101), l.Local.IPv4(102), vip, priority)).Start()
		edge.AwaitPeers("web", allRouted)
		return edge
	}
	first, second := add("first", 150), add("second", 100)
	l.Await(func() error {
		if !slices.ContainsFunc(first.Namespace.Addresses(t, "eth0"), func(p netip.Prefix) bool { return p.Addr() == vip }) {
			return errors.New("the first host does not have the VIP")
		}
		return nil
	})
	traffic := l.StartTraffic(vip, "web")
	traffic.AwaitPods(first.IPv4, l.Pods()...) // the pods must see the host's own address, not the VIP
	traffic.Expect("two hosts serve", 0)

	l.Nodes[1].Ignore(first.Host)
	l.Nodes[2].Ignore(first.Host)
	first.AwaitReport(func(r reach.Report) error {
		if r.Frozen == "" {
			return errors.New("the report does not say that it is frozen")
		}
		return nil
	})
	first.AwaitRoutes(l.BlockRoutes()...)
	traffic.AwaitPods(second.IPv4, l.Nodes[1].Pods[0], l.Nodes[2].Pods[0])
	traffic.Expect("the owner loses two of three nodes", cnilab.InFlight)

	l.Nodes[1].Accept()
	l.Nodes[2].Accept()
	first.AwaitPeers("web", allRouted)
	traffic.AwaitPods(first.IPv4, l.Pods()...)
	traffic.Expect("the first host reaches all nodes again", 0)
}
