package services_test

import (
	"net/netip"
	"testing"

	"headgate/gateway/forward"
	"headgate/gateway/reach"
)

func TestTCPConnectionsMayStayWithEveryListedEndpoint(t *testing.T) {
	c := newLAN(t)
	c.applyLoadBalancer("x", "", "clusterIP: 10.96.0.9, ports: [{port: 25, nodePort: 30025}]")
	reachPods := func(pods reach.State, idleNodeAddress string) {
		node := func(address string) *reach.NodeState {
			n := &reach.NodeState{Pods: []reach.PrefixState{{To: netip.MustParsePrefix("10.1.0.0/16"), Way: reach.WayRoute, State: pods}}}
			n.Addresses[0], n.NodePortStates[0] = netip.MustParseAddr(address), reach.Up
			return n
		}
		c.builder.SetReachability(&reach.Table{Nodes: map[string]*reach.NodeState{"n1": node("10.0.0.1"), "n2": node(idleNodeAddress)}}, nil)
	}
	expect := func(peers, lingering string) {
		t.Helper()
		s := forward.Plan(c.expect("x .1:25")).Services[smtp]
		c.expectPrinted(s.Peers, peers)
		c.expectPrinted(s.Lingering, lingering)
		c.expectPrinted(s.Object, "Service "+keyOf("x").String())
	}
	const ready = "{addresses: [10.1.0.1], nodeName: n1}"
	reachPods(reach.Up, "10.0.0.2")
	c.applyEndpointSlice("x", "x", "{port: 2525}", ready+", "+
		"{addresses: [10.1.0.2], nodeName: n2, conditions: {ready: false}}, "+
		"{addresses: [10.1.0.3], nodeName: n1, conditions: {ready: false, serving: false, terminating: true}}")
	expect("[{10.1.0.1:2525 1}]", "[10.0.0.1:30025 10.0.0.2:30025 10.1.0.2:2525 10.1.0.3:2525 10.96.0.9:25]")

	reachPods(reach.Down, "10.0.0.22")
	expect("[{10.0.0.1:30025 1}]", "[10.0.0.22:30025 10.1.0.1:2525 10.1.0.2:2525 10.1.0.3:2525 10.96.0.9:25]")

	c.applyEndpointSlice("x", "x", "{port: 2525}", ready)
	expect("[{10.0.0.1:30025 1}]", "[10.1.0.1:2525 10.96.0.9:25]")
}
