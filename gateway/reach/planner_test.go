package reach_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// These tests run the planner in a simulated network (newWorld). The nodes n1 to n3 are 10.50.0.11 to .13, on the host's subnet. Node
// i has the pod CIDR 10.244.i.0/24 and the pod 10.244.i.2 of the Service w.web.
//
// Expected routes and peers leave out the prefixes "10.244." and "10.50.0.":
//
//	1.0/24>11   a route to 10.244.1.0/24 via 10.50.0.11
//	1.2         the pod 10.244.1.2
//	13:30000*2  the NodePort 10.50.0.13:30000 with weight 2
const (
	twoRoutes    = "1.0/24>11 2.0/24>12"
	allRoutes    = twoRoutes + " 3.0/24>13"
	allPods      = "1.2 2.2 3.2"
	allNodePorts = "11:30000 12:30000 13:30000"
)

func TestADefaultRouteThatWorksIsEnough(t *testing.T) {
	w := newWorld(t)
	w.routerKnowsPods = true
	w.expect("", allPods)
	w.expectWay("n1", reach.WayDefault, "pods answer")
	// A firewall silently drops the packets to pods. (The filter podTraffic does not match packets to NodePorts.) The planner tries its own
	// routes, and removes them again because they do not help. No peer is reachable, and in that case the planner keeps all peers, because
	// probes can be wrong.
	w.drops = podTraffic
	w.expect("", allPods)
	// The firewall is gone, but the default route does not lead to the pods any more.
	w.drops = noTraffic
	w.routerKnowsPods = false
	w.wait(w.plan.NextPlanAt.Sub(w.Now))
	w.expect(allRoutes, allPods)
}

// The administrator has added a correct route for n1 and a wrong one for n2. The planner overrides neither.
func TestRoutesMadeByHand(t *testing.T) {
	w := newWorld(t)
	w.Host.Routes = []reach.ForeignRoute{
		{To: cidr("10.244.1.0/24"), Via: ip("10.50.0.11")}, {To: cidr("10.244.2.0/24"), Via: ip("10.50.0.99")},
		{To: cidr("10.0.0.0/8"), Via: ip("10.50.0.1")}, // this broad route does not prevent a more specific route for n3
	}
	w.expect("3.0/24>13", "1.2 3.2") // n2's pod is unreachable because of the wrong route
	w.expectWay("n1", reach.WayExisting, "pods answer")
	w.expectWay("n2", reach.WayExisting, "remove that to 10.244.2.0/24")
	w.Host.Routes = nil
	w.expect(allRoutes, allPods)
}

func TestANewPodIsUsedOnlyAfterItsRouteAndProbe(t *testing.T) {
	w := newWorld(t)
	w.expect(allRoutes, allPods)
	w.cluster.Nodes = append(w.cluster.Nodes, numberedNode(4), numberedNode(5))
	w.addPod("n4", ip("10.244.4.2"))
	w.replan()
	w.expectNow(allRoutes, allPods)
	const routesToFiveNodes = allRoutes + " 4.0/24>14 5.0/24>15" // n5 has its route before its first pod

	w.step()
	w.expectNow(routesToFiveNodes, allPods)
	w.step() // probes the new pod
	w.expectNow(routesToFiveNodes, allPods+" 4.2")
}

// Node n3 is deleted. Its route must stay while its pod is still listed, and then until the proxy has dropped that pod. After that, the
// route stays for the drain time of one minute, so that requests can finish.
func TestARouteIsRemovedOnlyAfterDraining(t *testing.T) {
	w := newWorld(t)
	w.settle()
	w.cluster.Nodes = w.cluster.Nodes[:2]
	for range 3 {
		w.wait(time.Hour)
		w.expect(allRoutes, allPods)
	}
	w.removePods("n3")
	w.LastPlanIsApplied = false // the proxy still uses the old list of endpoints
	for range 3 {
		w.wait(time.Hour)
	}
	w.LastPlanIsApplied = true
	// w.wait first advances the clock, and only then runs the planner. So the planner notices the change at the end of the next wait, and the
	// drain time of one minute starts there.
	w.wait(time.Hour)
	w.wait(59 * time.Second)
	w.expect(allRoutes, "1.2 2.2")
	w.wait(time.Second)
	w.expect(twoRoutes, "1.2 2.2")
}

// A new planner must keep the installed routes and the peers, even if it starts while the VIP process is down or no Nodes are known.
func TestARestartChangesNothing(t *testing.T) {
	for name, change := range map[string]func(*world){
		"plain":                   func(*world) {},
		"without the VIP process": func(w *world) { w.Observed.UnavailableReason = "gone" },
		"without Nodes":           func(w *world) { w.cluster.Nodes = nil },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.settle()
			w.restart()
			change(w)
			for i := range 12 {
				w.Now = w.Now.Add(time.Hour)
				if i == 6 { // halfway through, the VIP process (which installs the routes) is back
					w.Observed.UnavailableReason = ""
				}
				w.step()
				w.expectNow(allRoutes, allPods)
			}
		})
	}
}

// An earlier run has left three routes via n3. The first two send the traffic for the pods of n1 and n2 to the wrong node, so the planner
// corrects them at once. The route to 10.244.9.0/24 affects no pod, and is removed after the drain time.
func TestStaleRoutes(t *testing.T) {
	w := newWorld(t)
	w.Observed.Routes = map[netip.Prefix]reach.RouteState{}
	for _, to := range []netip.Prefix{cidr("10.244.1.0/24"), cidr("10.244.2.2/32"), cidr("10.244.9.0/24")} {
		w.Observed.Routes[to] = reach.RouteState{Route: reach.Route{To: to, Via: ip("10.50.0.13")}}
	}
	w.expect(allRoutes+" 9.0/24>13", allPods)
	w.wait(time.Minute)
	w.expect(allRoutes, allPods)
	// With the setting reach.routes off, the planner removes its routes. The pods are unreachable then, but stay peers, because the Service
	// has no NodePort to fall back to.
	w.Options.MayAddRoutes = false
	w.expect("", allPods)
	w.expectWay("n1", reach.WayDefault, "reach.routes is off")
}

func TestWithoutTheVIPProcess(t *testing.T) {
	w := newWorld(t)
	w.Observed.UnavailableReason = "gone"
	w.web.NodePort = 30000
	w.expect("", allNodePorts)
	w.expectWay("n1", reach.WayNodePort, "headgate-vip")
	w.Observed.UnavailableReason = ""
	w.expect(allRoutes, allPods)
}

func TestADaemonWithoutUnitsAdvisesManualRoutes(t *testing.T) {
	w := newWorld(t)
	w.Options.StartedByHand = true
	w.Observed.UnavailableReason = "systemctl start headgate-vip"
	w.web.NodePort = 30000
	w.expect("", allNodePorts)
	w.expectWay("n1", reach.WayNodePort, "as root, run `ip route add 10.244.1.0/24 via 10.50.0.11`")
}

// Each CNI plugin publishes a node's pod CIDRs ("blocks") in its own place. In each case, the only pod is 10.244.7.2 on n3, and the plugin
// assigns the block 10.244.7.0/26 to n3.
func TestBlocksByCNI(t *testing.T) {
	block := []netip.Prefix{cidr("10.244.7.0/26")}
	for name, c := range map[string]struct {
		change     func(*world)
		wantRoutes string
	}{
		// Calico ignores the pod CIDRs in the Node objects, so n1 and n2 have no block, and get no route.
		"Calico":    {func(w *world) { w.cluster.BlockAffinities = []*snapshot.BlockAffinity{{Node: "n3", CIDR: block[0]}} }, "7.0/26>13"},
		"Calico v3": {func(w *world) { w.cluster.BlockAffinitiesV3 = []*snapshot.BlockAffinity{{Node: "n3", CIDR: block[0]}} }, "7.0/26>13"},
		"Cilium": {func(w *world) {
			w.cluster.CiliumNodes = []*snapshot.CiliumNode{{Meta: numberedNode(3).Meta, PodCIDRs: block}}
		}, twoRoutes + " 7.0/26>13"},
		"OVN": {func(w *world) { w.cluster.Nodes[2].OVN = &snapshot.OVNNode{Subnets: block} }, twoRoutes + " 7.0/26>13"},
		// With an unknown plugin, the pod is outside all known blocks, and gets a /32 route.
		"unknown": {func(*world) {}, allRoutes + " 7.2/32>13"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.web.Endpoints = nil
			w.addPod("n3", ip("10.244.7.2"))
			c.change(w)
			w.expect(c.wantRoutes, "7.2")
		})
	}
}

// During a migration, Calico has such objects in both API versions, and the v3 object wins.
func TestCalicoMigratesToItsV3CRDs(t *testing.T) {
	w := newWorld(t)
	block := func(node string, number int) *snapshot.BlockAffinity {
		return &snapshot.BlockAffinity{Node: node, CIDR: cidr("10.244.%d.0/24", number)}
	}
	w.cluster.BlockAffinities = []*snapshot.BlockAffinity{block("n1", 1), block("n2", 2), block("n3", 3), block("n1", 7)}
	w.expect(allRoutes+" 7.0/24>11", allPods)
	w.cluster.BlockAffinitiesV3 = []*snapshot.BlockAffinity{block("n1", 1), block("n2", 7)} // block 7 has moved from n1 to n2
	w.expect(allRoutes+" 7.0/24>12", allPods)
	if len(w.plan.Problems) > 0 {
		t.Errorf("want no problems, got %+v", w.plan.Problems)
	}
}

// A pod on n2 has an address from n3's pod CIDR, as Calico allows. It gets a /32 route, unless a pod on n3 has the same address.
func TestABorrowedAddress(t *testing.T) {
	w := newWorld(t)
	w.settle()
	w.addPod("n2", ip("10.244.3.9"), ip("10.244.3.2")) // the second address also belongs to a pod on n3
	w.replan()
	w.expectNow(allRoutes, allPods) // the new address is not used before its route exists
	w.expect(allRoutes+" 3.9/32>12", allPods+" 3.9")
	// The address moves to a pod on n3, so its /32 route must go.
	w.removePods("n2")
	w.addPod("n3", ip("10.244.3.9"))
	w.expect(allRoutes, "1.2 3.2 3.9")
}

// A hostNetwork pod has its node's address, here 10.50.0.12, and responds without any added route. The planner must not conclude from
// this that the other pods of n2 need no route.
func TestAPodInTheHostNetworkProvesNothing(t *testing.T) {
	w := newWorld(t)
	w.addPod("n2", ip("10.50.0.12"))
	w.expect(allRoutes, "12 "+allPods) // "12" is the hostNetwork pod
}

// A firewall blocks the traffic to pods. The planner falls back to NodePorts if the Service has one and its mode allows that.
func TestABlockedPodNetwork(t *testing.T) {
	w := newWorld(t)
	w.settle()
	w.drops = podTraffic
	w.expect(allRoutes, allPods)
	choice := w.choice()
	if !choice.AllDown || len(choice.UnreachedNodes) != 3 {
		t.Errorf("without a NodePort, want all three nodes unreached: %+v", choice)
	}
	w.web.NodePort = 30000
	w.addPod("n3", ip("10.244.3.3"))
	w.expect(allRoutes, allNodePorts+"*2") // the weight 2 applies to the last entry, n3, which has two pods
	w.expectWay("n1", reach.WayNodePort, "NetworkPolicy")
	w.web.Mode = model.ReachPod // forbids the fallback to NodePorts
	w.expect(allRoutes, allPods+" 3.3")
	w.web.Mode = model.ReachAuto
	// Only n2's pod is blocked, so only n2 is reached through its NodePort.
	w.drops = func(a netip.AddrPort) bool { return a.Addr() == ip("10.244.2.2") }
	w.expect(allRoutes, "1.2 12:30000 3.2 3.3")
}

// Node n1 has the pods 10.244.1.2 to .9, and a firewall blocks the six up to .7. A probe tries only three pods at a time. It must move on
// to other pods in each probe interval (10 seconds), until it reaches .8 or .9.
func TestProbesMoveOnFromPodsThatAreDenied(t *testing.T) {
	w := newWorld(t)
	for i := 3; i <= 9; i++ {
		w.addPod("n1", ip("10.244.1.%d", i))
	}
	w.drops = func(a netip.AddrPort) bool { return cidr("10.244.1.0/29").Contains(a.Addr()) }
	w.settle()
	w.expectWay("n1", reach.WayRoute, "pods do not answer")
	w.wait(10 * time.Second)
	w.expectWay("n1", reach.WayRoute, "pods answer")
}

// In the mode ReachNodePort, the planner prefers the NodePorts of the nodes that have a pod of the Service.
func TestNodePorts(t *testing.T) {
	w := newWorld(t)
	w.Options.Mode = model.ReachNodePort
	w.web.Mode = model.ReachNodePort
	w.web.NodePort = 30000
	w.expect("", allNodePorts)
	// Exclude n1 from load balancers, which makes its NodePort a second choice. n3 loses its pod, so only n2 is used.
	w.changeNode(1, func(n *snapshot.Node) { n.Excluded = true })
	w.removePods("n3")
	w.expect("", "12:30000")
	w.removePods("n2")
	w.expect("", "11:30000") // the only remaining pod is on n1
	w.drops = func(a netip.AddrPort) bool { return a.Addr() == ip("10.50.0.11") }
	w.expect("", "12:30000 13:30000")  // other nodes forward to the pod on n1
	w.web.HasLocalTrafficPolicy = true // with externalTrafficPolicy: Local, other nodes do not forward
	w.expect("", "11:30000")           // blocked, but the only choice
	w.web.NodePort = 0                 // without a NodePort, the planner has to use the pod itself
	w.expect("1.0/24>11", "1.2")
}

// behindARouter returns a world in which the host is on another subnet than the nodes, and the cluster uses flannel's VXLAN.
func behindARouter(t *testing.T) *world {
	w := newWorld(t)
	w.Host = hostOnSubnet(60)
	w.web.NodePort = 30000
	for i, n := range w.cluster.Nodes {
		n.Flannel = &snapshot.FlannelNode{
			Backend: "vxlan", IPv4: snapshot.FlannelEnd{PublicIP: n.InternalIPs[0], VNI: 1, MAC: [6]byte{0xa2, 0, 0, 0, 0, byte(i)}},
		}
	}
	return w
}

func TestVXLAN(t *testing.T) {
	w := behindARouter(t)
	w.drops = podTraffic // the tunnel does not work at first, so the planner falls back to NodePorts
	w.expect("", allNodePorts)
	w.expectWay("n1", reach.WayNodePort, "rp_filter") // the report names this sysctl as a possible cause of the tunnel's failure
	w.drops = noTraffic
	w.wait(30 * time.Second) // until the planner tries the tunnel again
	w.expect(allRoutes, allPods)
	routeToN2 := w.plan.Desired.Routes[1]
	wantTunnel := reach.Tunnel{VNI: 1, Port: 8472, MAC: "a2:00:00:00:00:01"}
	if routeToN2.Tunnel != wantTunnel {
		t.Errorf("the tunnel is %+v, want %+v", routeToN2.Tunnel, wantTunnel)
	}
	if routeToN2.Source != ip("10.60.0.2") {
		t.Errorf("the route's source is %v, want the host's address", routeToN2.Source)
	}
	w.Options.VXLAN = false
	w.expect("", allNodePorts)
}

func TestAnotherVXLANPortIsTriedAtOnce(t *testing.T) {
	w := behindARouter(t)
	w.drops = podTraffic
	w.expect("", allNodePorts)
	w.expectWay("n1", reach.WayNodePort, "4789 on Talos") // the report suggests this port instead of the default, 8472
	w.drops = noTraffic
	w.Options.VXLANPort = 4789
	w.expect(allRoutes, allPods)
}

// A NetworkPolicy rejects the probes with ICMP errors. Such an error shows that the node is alive, and that the route or the tunnel to it
// works. So the planner must keep that way, and must not suspect its own host.
func TestAPolicyThatRejects(t *testing.T) {
	for way, createWorld := range map[reach.Way]func(*testing.T) *world{reach.WayRoute: newWorld, reach.WayVXLAN: behindARouter} {
		t.Run(string(way), func(t *testing.T) {
			w := createWorld(t)
			expectRejected := func(rejected bool, why string) {
				t.Helper()
				w.expect(allRoutes, allPods)
				w.expectWay("n1", way, why)
				if c := w.choice(); c.Rejected != rejected || c.AllDown != rejected {
					t.Fatalf("want Rejected and AllDown to be %v: %+v", rejected, c)
				}
				// LowerPriorityReason would ask other gateway hosts to take over the VIPs, but this host is not at fault.
				if reason := w.plan.Desired.LowerPriorityReason; reason != "" {
					t.Fatalf("the planner suspects its own host: %s", reason)
				}
			}
			for range 2 { // from the start, and after the pods have answered
				w.rejects = allTraffic
				expectRejected(true, "a NetworkPolicy or a firewall rejects")
				w.drops = allTraffic // the nodes have reached their rate limit for ICMP errors, so the probes now time out
				expectRejected(true, "a NetworkPolicy or a firewall rejects")
				w.drops, w.rejects = noTraffic, noTraffic
				expectRejected(false, "pods answer")
			}
		})
	}
}

// A dead node loses its traffic. But if most nodes die at once, the planner suspects its own host: it keeps their endpoints
// ("freezes"), and sets LowerPriorityReason to a message such as "2 of 3 ready nodes …".
func TestDeathAndFreeze(t *testing.T) {
	for name, createWorld := range map[string]func(*testing.T) *world{"on the link": newWorld, "behind a router": behindARouter} {
		t.Run(name, func(t *testing.T) {
			w := createWorld(t)
			// Add a second namespace, because the failure of a single namespace could be its NetworkPolicy and causes no freeze.
			w.others = []*reach.Backend{{BackendSettings: reach.BackendSettings{Upstream: "blog/web/80"}, Endpoints: w.web.Endpoints}}
			// wantLost is the node count at the start of that message, such as "2 of 3", or "" if the planner must not freeze.
			expectPeersAndFreeze := func(peers, wantLost string) {
				t.Helper()
				w.expect(allRoutes, peers)
				reason := w.plan.Desired.LowerPriorityReason
				lost, _, _ := strings.Cut(reason, " ready")
				if lost != wantLost {
					t.Fatalf("the reason for the freeze is %q, want the node count %q", reason, wantLost)
				}
			}
			expectPeersAndFreeze(allPods, "")
			w.deadNodes = []string{"n1"}
			expectPeersAndFreeze("2.2 3.2", "")
			w.deadNodes = []string{"n1", "n2"}
			expectPeersAndFreeze(allPods, "2 of 3")
			w.deadNodes = []string{"n1"}
			w.wait(time.Hour)
			w.deadNodes = []string{"n1", "n2", "n3"}
			expectPeersAndFreeze("2.2 3.2", "3 of 3") // n1 died long before the others, so it stays excluded
			w.deadNodes = []string{"n1", "n2"}
			w.changeNode(1, func(n *snapshot.Node) { n.Ready = false })
			expectPeersAndFreeze("3.2", "") // only ready nodes count, and one dead node of two is no majority
			w.deadNodes = nil
			expectPeersAndFreeze(allPods, "")
		})
	}
}

func TestALinkFlapKeepsRoutesAndPeers(t *testing.T) {
	w := newWorld(t)
	w.web.NodePort = 30000
	w.settle()
	// The link goes down. The host loses its addresses and its default route, and has only its IPv4 subnet left, which is marked as down.
	w.Host = reach.Host{Networks: hostOnSubnet(50).Networks[:1]}
	w.Host.Networks[0].Down = true
	w.drops = podTraffic
	for i := range 10 {
		w.Now = w.Now.Add(time.Hour)
		if i == 5 { // halfway through, the host is back at 10.50.0.2
			w.Host = hostOnSubnet(50)
			w.drops = noTraffic
		}
		w.step()
		w.expectNow(allRoutes, allPods)
	}
}

func TestADualStackPodIsOnePeer(t *testing.T) {
	w := newWorld(t)
	w.web.Endpoints = nil
	w.web.NodePort = 30000
	w.addPod("n1", ip("10.244.1.2"), ip("fd00:244:1::2"))
	w.cluster.Nodes[0].PodCIDRs = append(w.cluster.Nodes[0].PodCIDRs, cidr("fd00:244:1::/64"))
	// The peer is the address of the preferred family. If that is blocked, it is the other address, and then the NodePort.
	const routes = allRoutes + " fd00:244:1::/64>fd00:50::11"
	w.expect(routes, "1.2")
	w.web.PreferIPv6 = true
	w.expect(routes, "[fd00:244:1::2]")
	w.drops = func(a netip.AddrPort) bool { return podTraffic(a) && a.Addr().Is6() }
	w.expect(routes, "1.2")
	w.drops = podTraffic
	w.expect(routes, "[fd00:50::11]:30000")
	w.cluster.Nodes = nil   // without Nodes there is no NodePort address, and the host has a default route only for IPv4
	w.expect(routes, "1.2") // The routes of the deleted Nodes stay until they have drained.
}

func TestRefusedBlocks(t *testing.T) {
	for block, why := range map[string]string{
		"0.0.0.0/0":      "larger than",
		"10.50.9.0/24":   "connected", // part of the host's subnet, 10.50.0.0/16
		"127.0.0.0/24":   "reserved",
		"169.254.0.0/24": "reserved",
		"fe80::/64":      "reserved",
		"10.53.0.0/24":   "name server", // the host's name server is 10.53.0.53
		// Each of the next four blocks contains an address from w.Deny, which is set below.
		"10.1.0.0/24": "virtual address",
		"10.2.0.0/24": "API server",
		"10.3.0.0/24": "an edge host",
		"10.4.0.0/16": "upstreams.deny",

		"10.244.1.0/25": "older node n1",  // overlaps the pod CIDR of n1
		"172.16.0.0/24": "reach.podCIDRs", // outside the allowed range, which is set below
	} {
		w := newWorld(t)
		w.Options.PodCIDRs = []netip.Prefix{cidr("10.0.0.0/8")}
		w.Deny = reach.NewDenyList(reach.Config{
			VIPs: []netip.Addr{ip("10.1.0.1")}, APIServers: []netip.Addr{ip("10.2.0.1")}, OtherEdgeHosts: []netip.Addr{ip("10.3.0.1")},
			Deny: []netip.Prefix{cidr("10.4.4.0/24")},
		})
		w.cluster.Nodes[2].PodCIDRs = []netip.Prefix{netip.MustParsePrefix(block)}
		w.removePods("n3")
		w.expect(twoRoutes, "1.2 2.2")
		if p := w.plan.Problems; len(p) != 1 || !strings.Contains(p[0].Message, why) {
			t.Errorf("%s: %+v, want %q", block, p, why)
		}
	}
}

// An endpoint or a node with a dangerous address must not get a route.
func TestDangerousEndpointAndNodeAddressesGetNoRoute(t *testing.T) {
	w := newWorld(t)
	w.addPod("n1", ip("10.53.0.53"), ip("192.0.2.1")) // the host's name server, and a public address
	w.expect(allRoutes, allPods)
	// n3 claims the host's own address, a loopback address or a link-local address. It gets neither a route nor NodePort traffic. Its pod has
	// a harmless address, and stays a peer as long as pods are used directly.
	for _, forbiddenIP := range []netip.Addr{ip("10.50.0.2"), ip("127.0.0.1"), ip("169.254.0.1")} {
		w = newWorld(t)
		w.cluster.Nodes[2].InternalIPs = []netip.Addr{forbiddenIP}
		w.cluster.Nodes[2].Ready = !slices.Contains(w.Host.Addresses, forbiddenIP) // a ready Node with that address is this host
		w.expect(twoRoutes, allPods)
		w.web.Mode = model.ReachNodePort
		w.web.NodePort = 30000
		w.expect(twoRoutes, "11:30000 12:30000")
	}
}

// After any random sequence of changes and faults has ended, every pod must be reachable and in use, and no unneeded route may remain.
func TestRandomHistories(t *testing.T) {
	for seed := range uint64(120) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			w := newWorld(t)
			if seed%2 == 1 {
				w = behindARouter(t)
			}
			nodes := slices.Clone(w.cluster.Nodes)
			for i := range 60 {
				node := fmt.Sprint("n", 1+random.IntN(3))
				events := []func(){
					func() { w.addPod(node, ip("10.244.%d.%d", 1+random.IntN(4), 10+i)) }, // the address may lie outside the node's own pod CIDR
					func() { w.removePods(node) },
					func() { // the node dies, and a random number of the dead nodes recover
						stillDeadCount := random.IntN(len(w.deadNodes) + 1)
						w.deadNodes = append(w.deadNodes[:stillDeadCount], node)
					},
					func() { w.cluster.Nodes = nodes[random.IntN(4):] }, // the first 0 to 3 Nodes are deleted
					func() { w.drops = podTraffic },
					func() {
						w.drops = noTraffic
						w.deadNodes = nil
					},
					func() {
						w.web.NodePort = uint16(30000 * random.IntN(2))
						w.web.Mode = model.ReachModes()[random.IntN(3)]
					},
					func() { w.Observed.UnavailableReason = []string{"", "gone"}[random.IntN(2)] },
					func() { w.routerKnowsPods = !w.routerKnowsPods },
					func() { w.Now = w.Now.Add(40 * time.Second) },
					w.restart, w.step,
				}
				events[random.IntN(len(events))]()
				w.step()
				if len(w.choice().Peers) == 0 && len(w.web.Endpoints) > 0 {
					t.Fatal("no peer is left")
				}
				w.planner.Report() // must not panic
			}
			w.drops = noTraffic
			w.deadNodes = nil
			w.cluster.Nodes = nodes
			w.Observed.UnavailableReason = ""
			w.web.Mode = model.ReachAuto
			for range 4 {
				w.wait(time.Hour)
			}
			peers := w.choice().Peers
			if len(peers) != len(w.web.Endpoints) {
				t.Errorf("want one peer for each of the %d pods, got %+v", len(w.web.Endpoints), peers)
			}
			for _, p := range peers {
				if !podTraffic(p.Address) || p.State != reach.Up || !w.arrives(p.Node, p.Address) {
					t.Errorf("want a reachable pod IP, got %+v", p)
				}
			}
			report := w.planner.Report()
			if len(report.DrainingRoutes) > 0 || report.FreezeReason != "" {
				t.Errorf("want no unneeded routes and no freeze: %+v", report)
			}
		})
	}
}
