package reach_test

import (
	"fmt"
	"net/netip"
	"testing"

	"headgate/gateway/model"
	"headgate/gateway/reach"
)

// These tests check that one tenant's objects cannot disturb the routes of other tenants. In the simulated network, node i (n1 to n3)
// is 10.50.0.1i and has the pod 10.244.i.2. w.expect(routes, peers) compares the added routes and the chosen endpoints, without the
// prefixes "10.244." and "10.50.0.". For example, "3.9/32>12" is a route to 10.244.3.9 via 10.50.0.12.
//
// The planner under test probes pods to find out which kernel routes this host needs. The simulation (world) starts with the Service
// "web", whose three pods are allPods. allRoutes is one route to each node's pod CIDR. w.step() installs the planned routes, runs the
// probes and plans again. w.settle() and w.expect first step until the plan is stable, whereas w.expectNow checks immediately.

// closedPort is the port of the other tenants' endpoints. addBlockedNamespaces makes the network drop all packets to it.
const closedPort = 81

// addService adds another tenant's Service, with endpoints on closedPort.
func (w *world) addService(namespace, node string, addresses ...netip.Addr) *reach.Backend {
	b := &reach.Backend{BackendSettings: reach.BackendSettings{Upstream: model.UpstreamID(fmt.Sprintf("%s/s%d/80", namespace, len(w.others)))}}
	for _, a := range addresses {
		b.Endpoints = append(b.Endpoints, reach.Endpoint{Address: netip.AddrPortFrom(a, closedPort), Node: node})
	}
	w.others = append(w.others, b)
	return b
}

// addBlockedNamespaces adds 30 Services on n1, spread over count namespaces, that a NetworkPolicy blocks. Their addresses sort before n1's
// only reachable pod, so they are probed first.
func (w *world) addBlockedNamespaces(count int) {
	w.removePods("n1")
	w.addPod("n1", ip("10.244.1.200"))
	for i := range 30 {
		w.addService(fmt.Sprint("closed", i%count), "n1", ip("10.244.1.%d", 10+i))
	}
	w.drops = func(a netip.AddrPort) bool { return a.Port() == closedPort }
}

func TestBlockedNamespacesDoNotAffectOthers(t *testing.T) {
	const peers = "1.200 2.2 3.2"
	for name, createWorld := range map[string]func(*testing.T) *world{"on the link": newWorld, "behind a router": behindARouter} {
		for _, blockedNamespaces := range []int{1, 10} {
			for _, routes := range []string{"", allRoutes} {
				t.Run(fmt.Sprintf("%s, %d closed, routes %q", name, blockedNamespaces, routes), func(t *testing.T) {
					w := createWorld(t)
					w.routerKnowsPods = routes == "" // the default route works, so no routes are needed
					w.addBlockedNamespaces(blockedNamespaces)
					w.expect(routes, peers)
					// After a restart of the planner, the routes must never change. The endpoints may differ only while probes are pending.
					w.restart()
					for range 10 {
						w.step()
						if !w.plan.HasPendingWork || w.routes() != routes {
							w.expectNow(routes, peers)
						}
					}
				})
			}
		}
	}
}

func TestAManualEndpointSliceCannotHijackAPodAddress(t *testing.T) {
	w := newWorld(t)
	w.addPod("n2", ip("10.244.3.9")) // a real pod on n2 with an address from n3's CIDR
	// Another tenant's hand-written EndpointSlice claims that this address and a second one are on n1. Neither may get a route to n1.
	b := w.addService("other", "n1", ip("10.244.3.9"), ip("10.244.3.10"))
	b.Endpoints[0].ManuallyWritten, b.Endpoints[1].ManuallyWritten = true, true
	w.expect(allRoutes+" 3.9/32>12", allPods+" 3.9")
}

// A tenant lists a server outside the cluster as an endpoint on n1. That server is reachable by the default route, but the planner must
// not conclude that n1's pods are reachable that way too.
func TestAServerElsewhereDoesNotProveTheDefaultRoute(t *testing.T) {
	w := newWorld(t)
	w.externalServer = ip("192.0.2.1")
	w.addService("other", "n1", w.externalServer)
	w.expect(allRoutes, allPods)
}

// The number of routes must be limited, because the process that installs them rejects any list with more than 131,072 entries.
// The planner therefore stops adding routes to single pods at 65,536 routes, but still adds the routes to new nodes.
// w.Observed.Routes are the routes that the kernel already has.
func TestEndpointsCauseABoundedNumberOfRoutes(t *testing.T) {
	w := newWorld(t)
	w.settle()
	next := ip("172.16.0.0")
	route := w.plan.Desired.Routes[0]
	for range 1 << 16 { // reach the limit with routes to earlier endpoints, which are still draining
		route.To = netip.PrefixFrom(next, 32)
		next = next.Next()
		w.Observed.Routes[route.To] = reach.RouteState{Route: route}
	}
	w.restart()
	w.addService("other", "n1", next)
	w.cluster.Nodes = append(w.cluster.Nodes, numberedNode(4))
	w.Host.DefaultRoutes = nil // without a default route, new routes are added without a probe
	w.replan()
	if added := len(w.plan.Desired.Routes) - len(w.Observed.Routes); added != 1 {
		t.Errorf("%d new routes, want one for the new node and none for the new endpoint", added)
	}
	if fourth := w.plan.Desired.Routes[3].To; fourth != cidr("10.244.4.0/24") {
		t.Errorf("the fourth route leads to %v, want the pod CIDR of the new node", fourth)
	}
}
