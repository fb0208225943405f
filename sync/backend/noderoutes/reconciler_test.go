package noderoutes

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"headgate/gateway/reach"
	"headgate/sync/backend/hostnet"
)

// podRoutesTable is the output of `ip route` for podRoutes(), the IPv4 and IPv6 routes to the test node's pods. 4096 is the metric of
// headgate's routes. They also have the protocol number 171, by which the tests select them.
const podRoutesTable = "10.244.1.0/24 via 10.50.0.11 dev eth0 src 10.50.0.2 metric 4096 " +
	"fd00:244:0:1::/64 via fd00:50::11 dev eth0 src fd00:50::2 metric 4096 pref medium"

// countRouteChanges returns how many times headgate's routes are changed in the kernel while do runs.
func (l *lab) countRouteChanges(do func()) int {
	updates, done := make(chan netlink.RouteUpdate), make(chan struct{})
	l.must(l.edge.Do(func() error {
		return netlink.RouteSubscribeWithOptions(updates, done,
			netlink.RouteSubscribeOptions{ReceiveBufferSize: 8 << 20, ReceiveBufferForceSize: true})
	}))
	do()
	l.runOnEdge("ip route add blackhole 198.51.100.0/24 proto 99") // the event of this dummy route tells the loop below to stop
	count := 0
	for u := range updates {
		if u.Protocol == 99 {
			break
		}
		if u.Protocol == hostnet.Protocol {
			count++
		}
	}
	close(done)
	l.runOnEdge("ip route flush proto 99")
	for range updates {
	}
	return count
}

func TestAddReplaceRemove(t *testing.T) {
	l := startLab(t)
	l.install(route("10.244.1.0/24", "10.50.0.12"), route("fd00:244:0:1::/64", "fd00:50::12"))
	if n := l.countRouteChanges(func() { l.install(podRoutes()...) }); n != 2 {
		t.Errorf("%d writes for two new next hops: a route must be replaced in one step", n)
	}
	l.awaitTable(podRoutesTable)
	l.assertPodsReachable()
	// Routes must also be removable while their link has no carrier.
	l.lan.Unplug(t, l.edge, "eth0")
	l.waitFor("linkdown", func() bool { return strings.Contains(l.routeTable(), "linkdown") })
	l.install() // requests no routes
	l.awaitTable("")
}

// Routes of other programs, here all via the next hop 10.50.0.99 or fd00:50::99, must never be changed. That includes a route with
// headgate's metric, and a route with headgate's protocol number in another routing table.
func TestForeignRoutesStay(t *testing.T) {
	l := startLab(t)
	const show = "ip route show proto static; ip -6 route show proto static; ip route show table 7"
	l.runOnEdge(`ip route add 10.244.1.0/24 via 10.50.0.99 proto static
		ip route add fd00:244:0:1::/64 via fd00:50::99 proto static
		ip route add 10.244.2.0/24 via 10.50.0.99 proto static metric 4096
		ip route add 10.244.3.0/24 via 10.50.0.99 proto 171 table 7`)
	before := l.runOnEdge(show)
	clash := route("10.244.2.0/24", "10.50.0.12")
	states := l.setRoutes(append(podRoutes(), clash)...)
	if got := states[clash.To].Error; !strings.Contains(got, "has headgate's metric") {
		t.Errorf("beside a route with our metric: %q", got)
	}
	l.assertReportedInstalled(podRoutes()...)
	// The foreign routes to the pods have a lower metric than headgate's, so the kernel must still choose them. Both lines of the output must
	// then have a next hop that ends in 99, as in "via 10.50.0.99 dev eth0".
	if got := l.runOnEdge("ip route get 10.244.1.5; ip route get fd00:244:0:1::5"); strings.Count(got, "99 dev") != 2 {
		t.Errorf("the foreign routes do not win: %s", got)
	}
	l.install()
	if after := l.runOnEdge(show); after != before {
		t.Errorf("foreign routes were\n%sand are\n%s", before, after)
	}
}

// An earlier process has left routes (protocol 171) and a VXLAN device behind. The names of headgate's devices start with "hgvx", so
// flannel.9 belongs to another program, and must stay.
func TestLeftoverRoutesAndDevicesAreRemoved(t *testing.T) {
	l := newLab(t)
	l.runOnEdge(
		`ip route add 10.244.1.0/24 via 10.50.0.13 proto 171; ip route add 10.244.1.0/24 via 10.50.0.12 proto 171 metric 4096 src 10.50.0.2
		ip route add 10.244.9.0/24 via 10.50.0.19 proto 171 metric 4096 src 10.50.0.2; ip route add fd00:244:0:9::/64 via fd00:50::19 proto 171
		ip route add blackhole 10.244.8.0/24 proto 171
		ip link add hgvx00000000 type vxlan id 7 dstport 8472; ip link add flannel.9 type vxlan id 9 dstport 8472`)
	l.startReconciler()
	l.startClient()
	// The leftover route to 10.244.9.0/24 looks exactly like one of headgate's, with the metric 4096 and a source address. It must stay until
	// the daemon sends the desired routes, so that traffic keeps flowing.
	l.assertReportedInstalled(route("10.244.9.0/24", "10.50.0.19"))
	l.install(podRoutes()...)
	l.awaitTable(podRoutesTable)
	if links := l.runOnEdge("ip link"); strings.Contains(links, "hgvx") || !strings.Contains(links, "flannel.9") {
		t.Errorf("want our device gone and the other one left:\n%s", links)
	}
}

func TestDamagedRoutesAreRepaired(t *testing.T) {
	l := startLab(t)
	l.install(podRoutes()...)
	const add6 = "ip address add fd00:50::2/64 dev eth0 nodad" // restores the IPv6 address, which the last two commands remove
	for _, damage := range []string{
		"ip route del 10.244.1.0/24; ip route del fd00:244:0:1::/64",
		"ip route replace 10.244.1.0/24 via 10.50.0.77 proto 171 metric 4096",
		"ip link set eth0 down; ip link set eth0 up; " + add6,
		"ip address flush dev eth0 scope global; ip address add 10.50.0.2/24 dev eth0; " + add6,
	} {
		l.runOnEdge(damage)
		l.awaitTable(podRoutesTable)
	}
	l.assertPodsReachable()
	l.edge.Down(t, "eth0")
	l.waitFor("the reason", func() bool { return l.client.Observed().Routes[podRoutes()[0].To].Error == "eth0 is down" })
}

// Restarts of the Reconciler and of the Client must not rewrite any of 1,000 installed routes.
func TestThousandRoutesWithoutChurn(t *testing.T) {
	l := startLab(t)
	var routes []reach.Route
	for i := range 500 {
		routes = append(routes, route(fmt.Sprintf("10.%d.%d.0/24", 244+i/256, i%256), "10.50.0.11"),
			route(fmt.Sprintf("fd00:244:0:%x::/64", i), "fd00:50::11"))
	}
	began := time.Now()
	l.install(routes...)
	t.Logf("installed in %s", time.Since(began))
	writes := l.countRouteChanges(func() {
		l.stopReconciler()
		l.startReconciler()
		l.stopClient()
		l.startClient()
		l.assertReportedInstalled(routes...)
		routes[0].Via = addr("10.50.0.12") // the only change, which must cause the only write
		l.install(routes...)
	})
	if have := strings.Count(l.routeTable(), "via"); writes != 1 || have != 1000 {
		t.Errorf("two restarts and one changed route: %d writes, %d routes; want 1 and 1000", writes, have)
	}
}

// After a reboot, the Reconciler must install the routes from its state file, even if no daemon runs and the network comes up late.
func TestRebootWithoutDaemon(t *testing.T) {
	l := startLab(t)
	l.install(podRoutes()...)
	l.stopClient()
	l.stopReconciler()
	l.runOnEdge("ip link set eth0 down; ip address flush dev eth0")
	l.startReconciler() // before the network is configured
	l.waitFor("the first pass", func() bool { return len(l.reconciler.Observed().Routes) == 2 })
	l.runOnEdge("ip link set eth0 up; ip address add 10.50.0.2/24 dev eth0; ip address add fd00:50::2/64 dev eth0")
	l.awaitTable(podRoutesTable)
}

// After a restart without a reboot, the kernel still has the routes. They must not be changed, whatever the state file says.
func TestOutdatedOrCorruptStateFileChangesNoRoute(t *testing.T) {
	l := startLab(t)
	l.install(podRoutes()...)
	// Encode a state file with another next hop.
	var outdated strings.Builder
	l.must(writeDesired(&outdated, reach.Desired{Routes: []reach.Route{route("10.244.1.0/24", "10.50.0.12")}}))
	for _, text := range []string{outdated.String(), "", "\x00{"} {
		l.stopClient()
		l.stopReconciler()
		l.must(os.WriteFile(l.path("routes"), []byte(text), 0o600))
		writes := l.countRouteChanges(func() {
			l.startReconciler()
			l.startClient()
		})
		if writes != 0 {
			t.Errorf("%d writes after a start with the file %q, want none", writes, text)
		}
		l.assertReportedInstalled(podRoutes()...)
	}
	// A corrupt file is set aside under this name.
	_, err := os.Stat(l.path("routes.refused"))
	l.must(err)
}

// The client must resend its desired state after the Reconciler restarts. The routes cannot prove that, because the Reconciler would also
// restore them from its state file. So the test uses a part of the state that is not stored: LowerPriorityReason, the request that other
// hosts be preferred as owners of the virtual IP addresses. At the end, that request must expire because the client stays silent.
func TestClientResendsStateAfterReconcilerRestart(t *testing.T) {
	l := startLab(t)
	l.install(podRoutes()...)
	l.client.Set(reach.Desired{Routes: podRoutes(), LowerPriorityReason: "no node answers"})
	// consumeReason overwrites the reason, so it returns true again only after the Reconciler has received it again.
	consumeReason := func() bool { return l.lowerPriorityReason.CompareAndSwap("no node answers", "seen") }
	l.waitFor("the lower priority", consumeReason)
	l.stopReconciler()
	l.waitFor("the report", func() bool {
		return strings.Contains(l.client.Observed().UnavailableReason, "systemctl start headgate-vip")
	})
	// While the Reconciler is down, the client must still report the routes, which stay in the kernel.
	l.assertReportedInstalled(podRoutes()...)
	l.startReconciler()
	l.waitFor("the request is sent again", consumeReason)
	l.waitFor("the end of the report", func() bool { return l.client.Observed().UnavailableReason == "" })

	l.stopClient()
	l.waitFor("the request lapses without a daemon", func() bool {
		l.reconciler.mu.Lock()
		defer l.reconciler.mu.Unlock()
		// Pretend that the client has been silent for longer than its request stays valid.
		l.reconciler.lastContact = time.Now().Add(-2 * desiredStateTTL)
		return l.lowerPriorityReason.Load() == ""
	})
	l.awaitTable(podRoutesTable)
}

// A valid body has one JSON object per line, and ends with {"end":true}. These bodies are incomplete, malformed or too large.
func TestInvalidRequestsChangeNothing(t *testing.T) {
	l := startLab(t)
	l.install(podRoutes()...)
	for _, body := range []string{
		"", "{}\n", "[", `{"route":{"to":"x"}}`, strings.Repeat(" ", 2*maxLineBytes), strings.Repeat("{}\n", maxLines+1) + `{"end":true}`,
	} {
		response := httptest.NewRecorder()
		l.reconciler.ServeHTTP(response, httptest.NewRequest(http.MethodPut, Path, strings.NewReader(body)))
		if response.Code != http.StatusBadRequest {
			t.Errorf("%.30q: status %d", body, response.Code)
		}
	}
	l.awaitTable(podRoutesTable)
}

// The lab configures the virtual IP addresses (VIPs) 10.50.0.100 and 203.0.113.7, and another edge host at 10.60.0.3.
func TestUnsafeRoutesAreRefused(t *testing.T) {
	l := startLab(t)
	// Give the edge host one of the VIPs, a further address (10.70.0.1), and a default gateway (10.80.0.1).
	l.runOnEdge(
		"ip address add 10.50.0.100/32 dev eth0; ip address add 10.70.0.1/32 dev lo; ip route add default via 10.80.0.1 dev eth0 onlink")
	const node, node6 = "10.50.0.11", "fd00:50::11"
	fromVIP := route("10.245.1.0/24", node)
	fromVIP.Source = addr("10.50.0.100")
	unknownInterface := route("10.245.2.0/24", node)
	unknownInterface.Interface = "eth9"
	cases := map[reach.Route]string{
		route("0.0.0.0/0", node):              "too large",
		route("2000::/3", node6):              "too large",
		route("10.245.0.1/24", node):          "not a network address",
		route("127.1.0.0/16", node):           "loopback",
		route("169.240.0.0/12", node):         "link-local",
		route("fe80::/64", node6):             "link-local",
		route("224.0.0.0/24", node):           "multicast",
		route("::ffff:10.245.0.0/120", node6): "unspecified",
		route("10.50.0.128/25", node):         "the network of eth0",
		route("10.50.0.8/29", node):           "the node itself",
		route("10.60.0.0/24", node):           "another edge host",
		route("10.70.0.0/24", node):           "an address of this host",
		route("10.80.0.1/32", node):           "the default gateway",
		route("203.0.113.0/24", node):         "a VIP",
		route("10.245.3.0/24", "10.50.0.2"):   "belongs to this host",
		route("10.245.4.0/24", "10.50.0.100"): "is a VIP",
		route("10.245.5.0/24", "127.0.0.1"):   "not a routable",
		route("10.245.6.0/24", "10.51.0.11"):  "not on a network of eth0",
		route("10.245.7.0/24", node6):         "the same address family",
		fromVIP:                               "not a fixed address",
		unknownInterface:                      "no interface",
	}
	routes := podRoutes()
	for r := range cases {
		routes = append(routes, r)
	}
	states := l.setRoutes(routes...)
	for r, want := range cases {
		if got := states[r.To].Error; !strings.Contains(got, want) {
			t.Errorf("%s via %s: %q, want %q", r.To, r.Via, got, want)
		}
	}
	l.awaitTable(podRoutesTable)
}
