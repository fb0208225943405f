package reach_test

import "testing"

// A port for UDP answers the probes with resets.
func TestServicesWithOnlyUDP(t *testing.T) {
	udp := func(lan int) *world {
		w := newWorld(t)
		w.web.UDP, w.web.NodePort, w.Host = true, 30000, hostOn(lan)
		return w
	}
	udp(50).expect(allRoutes, allPods)
	udp(60).expect("", allNodePorts)
	w := udp(60)
	w.routerKnowsPods = true
	w.expect("", allPods)
}
