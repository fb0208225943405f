package cni

import (
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"headgate/gateway/reach"
	"headgate/test/kit/cnilab"
)

// awaitOutput waits until a command of headgate prints all the words.
func awaitOutput(t *testing.T, l *cnilab.Lab, edge *cnilab.Edge, command string, words ...string) {
	t.Helper()
	l.Await(func() error {
		text, _ := edge.Headgate(command) // fails when it has something to report
		for _, word := range words {
			if !strings.Contains(text, word) {
				return fmt.Errorf("headgate %s does not say %q:\n%s", command, word, text)
			}
		}
		return nil
	})
}

// rejectAndAllow has the nodes enforce a NetworkPolicy as k3s does, and follows headgate's advice. The way stays the same.
func rejectAndAllow(t *testing.T, l *cnilab.Lab, edge *cnilab.Edge, way reach.Way) {
	t.Helper()
	for _, n := range l.Nodes {
		n.DenyIngress()
	}
	edge.AwaitReport(func(r reach.Report) error {
		for _, n := range r.Nodes {
			if n.Way != way || n.State != reach.Down || !strings.Contains(n.Why, "a NetworkPolicy or a firewall rejects") || r.Frozen != "" {
				return fmt.Errorf("%+v, frozen: %q", n, r.Frozen)
			}
		}
		return nil
	})
	awaitOutput(t, l, edge, "status", "default/web", "rejects the connections", "ipBlock")
	for _, n := range l.Nodes {
		n.AllowIngress(edge.Host)
	}
	edge.AwaitPeers("web", fmt.Sprintf("n1 %s, n2 %[1]s, n3 %[1]s", way))
}

func TestThePodNetworkIsBlocked(t *testing.T) {
	l := newLab(t, cnilab.Config{CNI: cnilab.FlannelVXLAN})
	l.Expose("plain", "", port)
	edge := l.Local.AddEdge(brisk)
	traffic := serve(t, l, edge, allRouted)

	for _, n := range l.Nodes {
		n.Drop("ip saddr %s ip daddr %s", edge.IPv4, l.PodNetwork())
	}
	edge.AwaitPeers("web", allNodePorts)
	traffic.AwaitPods(anySource, l.Pods()...)
	traffic.Expect("all nodes block it", 0)
	awaitOutput(t, l, edge, "reach", "NetworkPolicy")
	awaitOutput(t, l, edge, "status", "default/plain", "NodePort")

	l.Nodes[0].Accept()
	l.Nodes[1].Accept()
	edge.AwaitPeers("web", "n1 route, n2 route, n3 nodeport")
	edge.AwaitPeers("plain", twoRouted)
	traffic.Expect("one node blocks it", 0)

	l.Nodes[2].Accept()
	edge.AwaitPeers("web", allRouted)
	traffic.AwaitPods(edge.IPv4, l.Pods()...)
	traffic.Expect("it is restored", 0)

	traffic.Stop() // its connections would use up the ICMP errors that a node may send
	rejectAndAllow(t, l, edge, reach.WayRoute)
}

// A pod with two addresses is one peer, reached by the family that works.
func TestOneFamilyIsDead(t *testing.T) {
	l := newLab(t, cnilab.Config{CNI: cnilab.FlannelHostGW, DualStack: true})
	edge := l.Local.AddEdge(brisk)
	traffic := serve(t, l, edge, allRouted)
	edge.AwaitRoutes(l.BlockRoutes()...)
	traffic.AwaitPods(edge.IPv4, l.Pods()...)

	for _, n := range l.Nodes {
		n.Drop("ip saddr %s tcp dport != 6443", edge.IPv4)
	}
	traffic.AwaitPods(edge.IPv6, l.Pods()...)
	edge.AwaitPeers("web", allRouted)
	traffic.Expect("IPv4 is dead", 0)

	for _, n := range l.Nodes {
		n.Accept()
	}
	traffic.AwaitPods(edge.IPv4, l.Pods()...)
	for _, n := range l.Nodes {
		n.Drop("meta nfproto ipv6")
	}
	edge.AwaitReport(func(r reach.Report) error {
		for _, n := range r.Nodes {
			if (n.State == reach.Up) != n.Address.Is4() {
				return fmt.Errorf("%s is %s by %s", n.Node, n.State, n.Family)
			}
		}
		return nil
	})
	edge.AwaitPeers("web", allRouted)
	traffic.AwaitPods(edge.IPv4, l.Pods()...)
	traffic.Expect("IPv4 is back and IPv6 is dead", 0)
}

func TestNodePortsAndClusterIPsByChoice(t *testing.T) {
	l := newLab(t, cnilab.Config{CNI: cnilab.FlannelVXLAN, IPTables: true})
	l.Expose("local", "", "type: LoadBalancer, externalTrafficPolicy: Local, "+port)
	l.AddNode(4) // has no pod, so it drops what comes for "local"
	l.AwaitNodePorts()
	edge := l.Local.AddEdge("reach: {mode: nodeport, probeInterval: 1s}")
	edge.Shell("ip route add 10.96.0.0/16 via %s", l.Nodes[0].IPv4)
	cluster := serve(t, l, edge, allNodePorts)
	edge.AwaitPeers("local", allNodePorts)
	edge.AwaitRoutes()

	l.Expose("virtual", "headgate.io/reach: service", port)
	edge.AwaitPeers("virtual", "service")
	virtual := l.StartTraffic(edge.IPv4, "virtual")
	virtual.AwaitPods(l.Nodes[0].Blocks[0].Addr(), l.Pods()[1:]...) // masqueraded by the first node
	virtual.Expect("the ClusterIP", 0)
	virtual.Stop()
	local := l.StartTraffic(edge.IPv4, "local")
	local.AwaitPods(edge.IPv4, l.Pods()...)
	local.Expect("policy Local", 0)
	cluster.Expect("policy Cluster", 0)

	// With policy Cluster the living nodes go on sending a third of the connections to the dead one.
	dead := l.Nodes[2]
	dead.Cut()
	edge.AwaitPeers("local", "n1 nodeport, n2 nodeport")
	edge.AwaitPeers("web", "n1 nodeport, n2 nodeport")
	local.Expect("a node dies, policy Local", cnilab.InFlight)
	cluster.Expect("a node dies, policy Cluster", cnilab.InFlight)
	dead.Pods[0].SetReady(corev1.ConditionFalse)
	cluster.AwaitPods(anySource, l.Pods()[:2]...)
	cluster.Expect("its pod is marked as not ready", cnilab.InFlight)
}

func TestAnotherNetworkJoinsFlannelsVXLAN(t *testing.T) {
	const allTunnelled = "n1 vxlan, n2 vxlan, n3 vxlan"
	l := newLab(t, cnilab.Config{CNI: cnilab.FlannelVXLAN, VXLANPort: 4789}) // as on Talos
	edge := l.Remote.AddEdge("reach:\n  probeInterval: 1s\n  drain: 2s\n")
	traffic := l.StartTraffic(edge.Start().IPv4, "web")
	tunnelled := func(what string) {
		t.Helper()
		edge.AwaitPeers("web", allTunnelled)
		traffic.AwaitPods(edge.IPv4, l.Pods()...)
		traffic.Expect(what, 0)
	}
	edge.AwaitPeers("web", allNodePorts)
	awaitOutput(t, l, edge, "reach", "reach.vxlanPort", "4789 on Talos")
	edge.Reload("  vxlanPort: 4789\n")
	tunnelled("from the first answer on, with the wrong port and then the right one")

	traffic.Stop()
	rejectAndAllow(t, l, edge, reach.WayVXLAN)
	for _, n := range l.Nodes {
		n.Shell("iptables -F policy")
	}
	traffic = l.StartTraffic(edge.IPv4, "web")

	l.Router.Drop("udp dport 4789")
	edge.AwaitPeers("web", allNodePorts)
	traffic.Expect("a firewall blocks the tunnel", 0)
	l.Router.Accept()
	tunnelled("it lets it pass again")

	node := l.Nodes[2]
	evict(t, node.Pods[0], edge, traffic, "n1 vxlan, n2 vxlan")
	node.Leave()
	node.Join(3)
	l.AwaitNodePorts()
	node.AddPod()
	tunnelled("a node returns with another MAC address")

	node.Cut() // there is no neighbour state here: only probes notice
	edge.AwaitPeers("web", "n1 vxlan, n2 vxlan")
	traffic.Expect("a node dies", cnilab.InFlight)
}

func TestAnotherNetworkWithoutATunnel(t *testing.T) {
	l := newLab(t, cnilab.Config{CNI: cnilab.Calico, IPTables: true})
	edge := l.Remote.AddEdge(brisk)
	traffic := l.StartTraffic(edge.Start().IPv4, "web")
	edge.AwaitPeers("web", allNodePorts)
	traffic.AwaitPods(anySource, l.Pods()...)
	traffic.Expect("from the first answer on", 0)

	for _, route := range l.BlockRoutes() {
		l.Router.Shell("ip route add %s", route)
	}
	edge.AwaitPeers("web", "n1 default, n2 default, n3 default")
	edge.AwaitRoutes()
	traffic.AwaitPods(edge.IPv4, l.Pods()...)
	traffic.Expect("the router learns the pod networks", 0)
}
