package reach_test

import (
	"net/netip"
	"strings"
	"testing"

	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// A hostNetwork pod has its node's addresses. The planner must fall back to IPv4 when IPv6 stops working.
func TestADualStackPodInTheHostNetwork(t *testing.T) {
	for name, change := range map[string]func(*world){
		"this host has no IPv6":     func(w *world) { w.Host.Networks = w.Host.Networks[:1] },
		"the node's IPv6 is silent": func(w *world) { w.noARP = []netip.Addr{ip("fd00:50::12")} },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.web.Endpoints, w.web.PreferIPv6 = nil, true
			w.addPod("n2", w.cluster.Nodes[1].InternalIPs...)
			w.expect("", "[fd00:50::12]")
			change(w)
			w.expect("", "12")
		})
	}
}

// A node's address can be in a connected network and still not respond to ARP, because switch ports are isolated or two networks use the
// same range. Here that node is n1. Its pods must stay in use as long as they respond through the router.
func TestANodeThatOnlySeemsToBeOnTheLink(t *testing.T) {
	w := newWorld(t)
	w.routerKnowsPods, w.noARP = true, w.cluster.Nodes[0].InternalIPs
	w.expect("", allPods)
	w.restart() // a new planner must come to the same result
	w.expect("", allPods)
	w.deadNodes = []string{"n1"}
	w.expect("", "2.2 3.2")
	w.deadNodes = nil
	w.expect("", allPods)
}

// With flannel's WireGuard backend, the whole pod network is a connected network of each node.
func TestThisHostIsANodeWithOneRouteToAllPods(t *testing.T) {
	w := newWorld(t)
	w.cluster.Nodes[2].InternalIPs = w.Host.Addresses // The edge host itself is the node n3.
	w.routerKnowsPods = true
	w.Host.Networks = append(w.Host.Networks, reach.Network{Prefix: cidr("10.244.0.0/16"), Interface: "flannel-wg", Source: ip("10.244.3.0")})
	w.expect("", allPods)
	if len(w.plan.Problems) > 0 {
		t.Errorf("%+v", w.plan.Problems)
	}
}

// A node boots before its CNI, and an edge host may join the cluster later. A tunnel would then take the VNI that flannel needs.
func TestThisHostIsANodeWhoseCNIHasNoRoutesYet(t *testing.T) {
	for name, subnet := range map[string]int{"on the link of the other nodes": 50, "behind a router": 60} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.Host = hostOnSubnet(subnet)
			w.removePods("n3")
			thisHost := w.cluster.Nodes[2]
			thisHost.InternalIPs, w.cluster.Nodes = w.Host.Addresses, w.cluster.Nodes[:2]
			for i, n := range w.cluster.Nodes {
				n.Flannel = &snapshot.FlannelNode{Backend: "vxlan"}
				n.Flannel.IPv4.PublicIP, n.Flannel.IPv4.VNI, n.Flannel.IPv4.MAC = n.InternalIPs[0], 1, [6]byte{2, 0, 0, 0, 0, byte(i)}
			}
			w.expect("1.0/24>11 2.0/24>12", "1.2 2.2")
			w.cluster.Nodes = append(w.cluster.Nodes, thisHost)
			w.settle()
			if routes := w.routes(); routes != "" {
				t.Errorf("headgate has the routes %s on a node", routes)
			}
			if why := w.planner.Report().FilterByName("n1").Nodes[0].Why; !strings.Contains(why, "this host is the node n3") {
				t.Errorf("the report does not say why n1 has no route: %s", why)
			}
			w.Host.Routes = []reach.ForeignRoute{
				{To: cidr("10.244.1.0/24"), Via: ip("10.50.0.11")}, {To: cidr("10.244.2.0/24"), Via: ip("10.50.0.12")},
			}
			w.expect("", "1.2 2.2")
		})
	}
}

// When the host's route to the whole pod network is deleted, the planner must add its own routes without probing first.
func TestOneRouteToAllPodsIsReplacedAtOnce(t *testing.T) {
	w := newWorld(t)
	w.Host.Routes = []reach.ForeignRoute{{To: cidr("10.244.0.0/16"), Via: ip("10.50.0.11")}}
	w.expect("2.0/24>12 3.0/24>13", allPods) // The existing route already leads to n1.
	w.Host.Routes = nil
	w.replan() // Plan only once, so that no probe can finish.
	if len(w.plan.Desired.Routes) != 3 {
		t.Errorf("want a route to each of the three nodes, or requests are lost while the default route is probed: %v", w.plan.Desired.Routes)
	}
}
