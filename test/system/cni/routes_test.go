package cni

import (
	"errors"
	"strings"
	"syscall"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/gateway/reach"
	"headgate/test/kit/cnilab"
)

// The edge host must restore its routes to the pods after they are flushed, after a pulled cable, and after the link was set down.
func TestTheLinkFlaps(t *testing.T) {
	l := newLab(t, cnilab.Config{CNI: cnilab.FlannelVXLAN, DualStack: true})
	edge := l.Local.AddEdge(brisk)
	traffic := serve(t, l, edge, allRouted)
	noticed := func(r reach.Report) error {
		if len(r.Nodes) == 0 || r.Nodes[0].State == reach.Up {
			return errors.New("the first node still counts as reachable")
		}
		return nil
	}
	expect := func(what string, allowed int) {
		t.Helper()
		edge.AwaitRoutes(l.BlockRoutes()...)
		edge.AwaitPeers("web", allRouted)
		traffic.AwaitPods(edge.IPv4, l.Pods()...)
		traffic.Expect(what, allowed)
	}

	edge.Shell("ip route flush proto %[1]d; ip -6 route flush proto %[1]d", cnilab.RouteProtocol)
	expect("somebody flushes the routes", 0)

	edge.Unplug()
	edge.AwaitReport(noticed)
	edge.Plug()
	expect("the cable is pulled and plugged in", 0)

	// Setting the link down removes all its routes. Requests that nginx has already accepted cannot reach a pod, and may fail.
	edge.Shell("ip link set eth0 down")
	edge.AwaitReport(noticed)
	edge.LinkUp()
	expect("the link is set down and up", cnilab.InFlight)
}

// At startup, headgate must correct its own stale routes and leave the administrator's static routes alone.
// Restarts of the daemon and of the VIP process, which installs the routes, must not change any route.
func TestStaleRoutesAndRestarts(t *testing.T) {
	l := newLab(t, cnilab.Config{CNI: cnilab.FlannelHostGW, IPTables: true})
	n1, n2, n3 := l.Nodes[0], l.Nodes[1], l.Nodes[2]
	edge := l.Local.AddEdge(brisk)
	// Simulate the leftovers of an earlier run: a route through the wrong node, one through a deleted node, and one to a deleted pod subnet.
	for _, route := range [][2]any{{n2.Blocks[0], n3.IPv4}, {n3.Pods[0].IPv4, l.Local.IPv4(99)}, {"10.244.9.0/24", n2.IPv4}} {
		edge.Shell("ip route add %s via %s src %s proto %d metric 4096", route[0], route[1], edge.IPv4, cnilab.RouteProtocol)
	}
	edge.Shell("ip route add %s via %[2]s proto static; ip route add 10.244.8.0/24 via %[2]s proto static", n1.Blocks[0], n1.IPv4)
	foreign := edge.Shell("ip route show proto static")
	// This Node's podCIDR overlaps the edge host's own network. It must get no route, or anyone who can create a Node could hijack traffic.
	if _, err := l.API.Client.CoreV1().Nodes().Create(t.Context(), &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: "greedy"},
		Spec:       corev1.NodeSpec{PodCIDR: "10.50.0.0/25"},
		Status:     corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: "10.50.0.198"}}},
	}, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}

	traffic := l.StartTraffic(edge.Start().IPv4, "web")
	expect := func(what, peers string) {
		t.Helper()
		edge.AwaitRoutes(l.BlockRoutes()[1:]...)
		edge.AwaitPeers("web", peers)
		traffic.AwaitPods(edge.IPv4, l.Pods()...)
		traffic.Expect(what, 0)
		if now := edge.Shell("ip route show proto static"); now != foreign {
			t.Fatalf("%s: the foreign routes were\n%sand are\n%s", what, foreign, now)
		}
	}
	const peers = "n1 existing, n2 route, n3 route" // n1 is reached through the existing static route
	expect("a start with stale routes", peers)

	changes := edge.MonitorRoutes()
	edge.Daemon.Stop(syscall.SIGKILL)
	edge.StartDaemon()
	expect("the daemon is killed", peers)
	edge.VIP.Stop(syscall.SIGTERM)
	expect("the VIP process is stopped", peers)
	edge.StartVIP()
	expect("it is started", peers)
	if text := changes.Log(); strings.Contains(text, "10.244.") {
		t.Errorf("restarts changed routes:\n%s", text)
	}

	edge.VIP.Stop(syscall.SIGKILL)
	evict(t, n3.Pods[0], edge, traffic, "n1 existing, n2 route")
	n3.Leave()
	edge.StartVIP()
	expect("a node leaves while the VIP process is dead", "n1 existing, n2 route")
	traffic.Stop()
}
