package reach_test

import (
	"net/netip"
	"strings"
	"testing"

	"headgate/gateway/reach"
)

// newRentedServer returns a world whose host has a public address, and a tunnel that carries the given networks.
func newRentedServer(t *testing.T, table int, networks ...string) *world {
	w := newWorld(t)
	public := ip("198.51.100.10")
	w.Host = reach.Host{
		Networks:      []reach.Network{{Prefix: cidr("198.51.100.0/24"), Interface: "eth0", Source: public}},
		DefaultRoutes: []reach.ForeignRoute{{To: cidr("0.0.0.0/0"), Via: ip("198.51.100.1"), Interface: "eth0", Source: public}},
		Addresses:     []netip.Addr{ip("10.99.0.1"), public}, Tunnels: []string{"wg0"},
	}
	for _, network := range networks {
		route := reach.ForeignRoute{To: cidr("%s", network), Interface: "wg0", Source: ip("10.99.0.1"), Table: table}
		w.Host.Routes = append(w.Host.Routes, route)
	}
	return w
}

func (w *world) expectAdvice(fragment string) {
	w.t.Helper()
	w.settle()
	why := w.planner.Report().Nodes[0].Why
	if !strings.Contains(why, fragment) || strings.Contains(why, "remove") || strings.Contains(why, "VXLAN") {
		w.t.Errorf("the advice is %q, want %q", why, fragment)
	}
}

func TestAdviceNamesTheFaultOfATunnel(t *testing.T) {
	for advice, w := range map[string]*world{
		"add 10.244.1.0/24 to the tunnel's networks":   newRentedServer(t, 0, "10.50.0.0/16"),
		"only the default route on eth0 leads there":   newRentedServer(t, 0),
		"check that the tunnel wg0 is up":              newRentedServer(t, 0, "10.50.0.0/16", "10.244.1.0/24"),
		"the existing route 10.244.0.0/16 dev wg0 tab": newRentedServer(t, 52, "10.50.0.0/16", "10.244.0.0/16"),
	} {
		w.drops = allTraffic
		w.expectAdvice(advice)
		if routes := w.routes(); routes != "" {
			t.Errorf("%s: headgate adds the routes %s", advice, routes)
		}
	}
}

func TestATunnelThatDropsKeepsItsRoute(t *testing.T) {
	w := newRentedServer(t, 0, "10.50.0.0/16", "10.244.1.0/24")
	w.expectAdvice("pods answer through the existing route 10.244.1.0/24 dev wg0")
	w.drops = allTraffic
	w.expectAdvice("keep the route")
}

// A router can offer the pod network to Tailscale without routing it. In the main table, headgate's more specific routes repair that.
func TestAnEarlierTableHidesVXLAN(t *testing.T) {
	offerPodNetwork := func(table int) *world {
		w := behindARouter(t)
		w.Host.Routes = []reach.ForeignRoute{
			{To: cidr("10.244.0.0/16"), Via: ip("10.60.0.52"), Interface: "eth0", Source: ip("10.60.0.2"), Table: table},
		}
		return w
	}
	offerPodNetwork(0).expect(allRoutes, allPods)
	w := offerPodNetwork(52)
	w.expect("", allNodePorts)
	w.expectWay("n1", reach.WayNodePort, "that table comes before the main one")
	w.expectAdvice("10.244.0.0/16 via 10.60.0.52 table 52")
	w.Host.Routes = nil
	w.expect(allRoutes, allPods)
}
