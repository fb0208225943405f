package reach_test

import "testing"

// Probes use TCP, so the port of a UDP Service responds to them with resets. The planner must accept a reset as proof of reachability.
//
// The simulated cluster (a world) has three nodes, and the Service w.web has one pod on each. expect(routes, endpoints) checks the IP
// routes that the planner adds, and the endpoints that it chooses. allRoutes stands for a route to each node's pod network, and "" for no
// routes. allPods stands for the three pod addresses, and allNodePorts for port 30000 on each node.
func TestServicesWithOnlyUDP(t *testing.T) {
	newUDPWorld := func(subnet int) *world {
		w := newWorld(t)
		w.web.UDP = true
		w.web.NodePort = 30000
		w.Host = hostOnSubnet(subnet) // the gateway host is in 10.<subnet>.0.0/16
		return w
	}
	// The host is on the nodes' subnet, 10.50.0.0/16, so it adds routes to the pods.
	newUDPWorld(50).expect(allRoutes, allPods)
	// On another subnet, it falls back to NodePorts, unless the router leads to the pods.
	newUDPWorld(60).expect("", allNodePorts)
	w := newUDPWorld(60)
	w.routerKnowsPods = true
	w.expect("", allPods)
}
