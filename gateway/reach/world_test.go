package reach_test

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

func ip(format string, args ...any) netip.Addr {
	return netip.MustParseAddr(fmt.Sprintf(format, args...))
}

func cidr(format string, args ...any) netip.Prefix {
	return netip.MustParsePrefix(fmt.Sprintf(format, args...))
}

// world simulates the kernel, the prober and the cluster around a Planner. Initially, it has the nodes n1 to n3 on the host's subnet,
// and the Service `web` with one pod on each node.
//
// The world carries out the plan, and passes the results back in the fields Observed and Probes of the embedded Input.
type world struct {
	reach.Input
	t               *testing.T
	planner         *reach.Planner
	plan            reach.Plan
	cluster         snapshot.Snapshot
	web             reach.Backend
	others          []*reach.Backend
	routerKnowsPods bool                      // pods are reachable by the default route
	deadNodes       []string                  // by name
	drops           func(netip.AddrPort) bool // selects the packets that a firewall drops
	rejects         func(netip.AddrPort) bool // selects the packets that a NetworkPolicy rejects with an ICMP error
	noARP           []netip.Addr              // these addresses do not respond to ARP or NDP
	externalServer  netip.Addr                // a server outside the cluster, which is reachable by the default route
}

func newWorld(t *testing.T) *world {
	w := &world{
		t: t, planner: reach.NewPlanner(), drops: noTraffic, rejects: noTraffic,
		web: reach.Backend{BackendSettings: reach.BackendSettings{Upstream: "shop/web/80"}},
	}
	w.Input = reach.Input{
		Options: reach.Options{
			MayAddRoutes: true, VXLAN: true, VXLANPort: 8472, WatchNodes: true, ProbeInterval: 10 * time.Second, RouteDrainTime: time.Minute,
		},
		Deny:              reach.NewDenyList(reach.Config{APIServers: []netip.Addr{ip("10.50.0.11")}}), // n1 also runs the API server
		Host:              hostOnSubnet(50),
		LastPlanIsApplied: true,
		Now:               time.Unix(1e9, 0),
	}
	for i := 1; i <= 3; i++ {
		w.cluster.Nodes = append(w.cluster.Nodes, numberedNode(i))
		w.addPod(fmt.Sprint("n", i), ip("10.244.%d.2", i))
	}
	return w
}

func noTraffic(netip.AddrPort) bool    { return false }
func allTraffic(netip.AddrPort) bool   { return true }
func podTraffic(a netip.AddrPort) bool { return a.Port() == 80 } // all pods listen on port 80, and no NodePort does

// hostOnSubnet returns a host in 10.<subnet>.0.0/16. The nodes are in subnet 50.
func hostOnSubnet(subnet int) reach.Host {
	source := ip("10.%d.0.2", subnet)
	return reach.Host{
		Networks: []reach.Network{
			{Prefix: cidr("10.%d.0.0/16", subnet), Interface: "eth0", Source: source},
			{Prefix: cidr("fd00:%d::/64", subnet), Interface: "eth0", Source: ip("fd00:%d::2", subnet)},
		},
		DefaultRoutes: []reach.ForeignRoute{{To: cidr("0.0.0.0/0"), Via: ip("10.%d.0.1", subnet), Interface: "eth0", Source: source}},
		Addresses:     []netip.Addr{source}, Resolvers: []netip.Addr{ip("10.53.0.53")},
	}
}

func numberedNode(i int) *snapshot.Node {
	return &snapshot.Node{
		Name: fmt.Sprint("n", i), Ready: true,
		InternalIPs: []netip.Addr{ip("10.50.0.1%d", i), ip("fd00:50::1%d", i)}, PodCIDRs: []netip.Prefix{cidr("10.244.%d.0/24", i)},
	}
}

// changeNode replaces node n<i> by a changed copy, because the planner detects changes by comparing pointers.
func (w *world) changeNode(i int, change func(*snapshot.Node)) {
	w.cluster.Nodes[i-1] = new(*w.cluster.Nodes[i-1])
	change(w.cluster.Nodes[i-1])
}

func (w *world) addPod(node string, addresses ...netip.Addr) {
	for _, a := range addresses {
		w.web.Endpoints = append(w.web.Endpoints, reach.Endpoint{Address: netip.AddrPortFrom(a, 80), Node: node, Pod: addresses[0].String()})
	}
	slices.SortFunc(w.web.Endpoints, reach.Endpoint.Compare)
}

func (w *world) removePods(node string) {
	w.web.Endpoints = slices.DeleteFunc(w.web.Endpoints, func(e reach.Endpoint) bool { return e.Node == node })
}

// replan passes copies of the cluster's objects, because the planner retains its input.
func (w *world) replan() {
	w.Snapshot = new(w.cluster)
	w.Snapshot.Nodes = slices.Clone(w.cluster.Nodes)
	w.Backends = sorted.Of(&reach.Backend{BackendSettings: w.web.BackendSettings, Endpoints: slices.Clone(w.web.Endpoints)})
	w.Backends = w.Backends.With(w.others...)
	w.plan = w.planner.Plan(w.Input)
}

// nodeAt finds the node with an address, and returns the name under which that node is probed, or "" if there is none.
// Tests with several clusters put that name into the node's UID.
func (w *world) nodeAt(a netip.Addr) string {
	nodes := slices.Clone(w.cluster.Nodes)
	for _, c := range w.cluster.Clusters {
		if !c.Home {
			nodes = append(nodes, c.Objects.Nodes...)
		}
	}
	for _, n := range nodes {
		if slices.Contains(n.InternalIPs, a) {
			return cmp.Or(n.UID, n.Name)
		}
	}
	return ""
}

// step carries out the last plan by installing its routes and running its probes, and then plans again.
func (w *world) step() {
	canInstallRoutes := w.Observed.UnavailableReason == "" // a test sets a reason to simulate a host that cannot change its routes
	if desired := w.plan.Desired; desired != nil && canInstallRoutes {
		w.Observed = reach.Observed{Routes: map[netip.Prefix]reach.RouteState{}, Neighbours: map[netip.Addr]reach.Neighbour{}}
		for _, r := range desired.Routes {
			w.Observed.Routes[r.To] = reach.RouteState{Route: r}
		}
		if len(w.Observed.Routes) != len(desired.Routes) {
			w.t.Fatalf("a destination has two routes: %v", desired.Routes)
		}
		for _, a := range desired.WatchedNodes {
			w.Observed.Neighbours[a] = reach.NeighbourAlive
			if slices.Contains(w.deadNodes, w.nodeAt(a)) || slices.Contains(w.noARP, a) {
				w.Observed.Neighbours[a] = reach.NeighbourDead
			}
		}
	}
	w.Probes = map[reach.ProbeKey]reach.Probe{}
	for key, targets := range w.plan.ProbeTargets {
		if len(targets) > reach.MaxProbeTargets {
			w.t.Fatalf("too many targets: %v", targets)
		}
		var probe reach.Probe
		for _, target := range targets {
			var outcome reach.Outcome
			switch {
			case !w.arrives(key.Node, target):
				outcome = reach.ProbeTimedOut
			case w.rejects(target):
				outcome = reach.ProbeICMPRejected
			case w.web.UDP: // probes use TCP, so the pod sends a reset, which counts as success
				outcome = reach.ProbeReset
				probe.Up = true
			default:
				outcome = reach.ProbeConnected
				probe.Up = true
			}
			probe.Attempts = append(probe.Attempts, reach.Attempt{Target: target, Outcome: outcome})
		}
		w.Probes[key] = probe
	}
	w.replan()
}

// arrives reports whether a packet reaches an address on a node. The longest matching route must lead through that node.
func (w *world) arrives(node string, to netip.AddrPort) bool {
	routes := slices.Clone(w.Host.Routes)
	for _, s := range w.Observed.Routes {
		routes = append(routes, reach.ForeignRoute{To: s.Route.To, Via: s.Route.Via})
	}
	// First assume that no specific route matches. The packet then arrives if the default route leads to its address, or if that address is
	// the node's own.
	reachesNode := w.routerKnowsPods || to.Addr() == w.externalServer || w.nodeAt(to.Addr()) == node
	longestMatch := 0
	for _, r := range routes {
		if r.To.Contains(to.Addr()) && r.To.Bits() > longestMatch {
			longestMatch = r.To.Bits()
			reachesNode = w.nodeAt(r.Via) == node || slices.Contains(w.Host.Tunnels, r.Interface)
		}
	}
	return reachesNode && !w.drops(to) && !slices.Contains(w.deadNodes, node)
}

// settle runs enough steps for any change to complete, and fails if the plan is still changing.
func (w *world) settle() {
	w.t.Helper()
	for range 16 {
		w.step()
	}
	table, routes := w.plan.Table, w.routes()
	w.step()
	if w.plan.Table != table || w.routes() != routes || w.plan.HasPendingWork {
		w.t.Fatalf("the plans do not come to rest: %+v", w.planner.Report())
	}
}

func (w *world) wait(d time.Duration) {
	w.t.Helper()
	w.Now = w.Now.Add(d)
	w.settle()
}

func (w *world) restart() {
	w.planner = reach.NewPlanner()
	w.plan = reach.Plan{}
}

func (w *world) routes() string {
	var list []string
	for _, to := range slices.SortedFunc(maps.Keys(w.Observed.Routes), netip.Prefix.Compare) {
		list = append(list, fmt.Sprintf("%s>%s", to, w.Observed.Routes[to].Route.Via))
	}
	return abbreviate(list)
}

func (w *world) choice() reach.Choice { return w.plan.Table.Choose(&w.web) }

func (w *world) peers() string {
	var list []string
	for _, p := range w.choice().Peers {
		list = append(list, strings.TrimSuffix(fmt.Sprintf("%s*%d", p.Address, p.Weight), "*1"))
	}
	return abbreviate(list)
}

func abbreviate(list []string) string {
	return strings.NewReplacer("10.244.", "", "10.50.0.", "", ":80", "").Replace(strings.Join(list, " "))
}

func (w *world) expectNow(routes, peers string) {
	w.t.Helper()
	if w.routes() != routes || w.peers() != peers {
		w.t.Fatalf("routes %q, want %q\npeers %q, want %q\n%+v", w.routes(), routes, w.peers(), peers, w.planner.Report())
	}
}

func (w *world) expect(routes, peers string) {
	w.t.Helper()
	w.settle()
	w.expectNow(routes, peers)
}

func (w *world) expectWay(node string, way reach.Way, why string) {
	w.t.Helper()
	if got := w.planner.Report().FilterByName(node).Nodes[0]; got.Way != way || !strings.Contains(got.Why, why) {
		w.t.Fatalf("%+v, want %s and %q", got, way, why)
	}
}
