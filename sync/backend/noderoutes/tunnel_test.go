package noderoutes

import (
	"strings"
	"testing"

	"headgate/gateway/reach"
	"headgate/test/kit/netns"
)

func tunnelled(to, via, mac string) reach.Route {
	r := route(to, via)
	r.Tunnel = reach.Tunnel{VNI: 1, Port: 8472, MAC: mac}
	return r
}

// moveNodeBehindRouter moves the node to another subnet, and gives it VXLAN devices like flannel's. It returns the tunnel routes to
// its pods.
func (l *lab) behindRouter() []reach.Route {
	router, far := netns.New(l), netns.NewLAN(l)
	l.lan.Join(l, router, "eth0", prefix("10.50.0.1/24"), prefix("fd00:50::1/64"))
	far.Join(l, router, "eth1", prefix("10.51.0.1/24"), prefix("fd00:51::1/64"))
	far.Join(l, l.node, "eth1", prefix("10.51.0.11/24"), prefix("fd00:51::11/64"))
	router.Sysctl(l, "net/ipv4/ip_forward", "1")
	router.Sysctl(l, "net/ipv6/conf/all/forwarding", "1")
	for _, n := range []*netns.Namespace{router, l.node, l.edge} {
		l.in(n, "for f in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 0 >$f; done")
	}
	l.sh("ip route add default via 10.50.0.1; ip route add fd00::/16 via fd00:50::1")
	l.in(l.node, `ip link set eth0 down; ip route add default via 10.51.0.1; ip route add default via fd00:51::1
		ip link add flannel.1 up address 02:00:00:00:00:04 type vxlan id 1 dstport 8472 local 10.51.0.11 nolearning
		ip link add flannel-v6.1 up address 02:00:00:00:00:06 type vxlan id 1 dstport 8472 local fd00:51::11 nolearning`)
	return []reach.Route{tunnelled("10.244.1.0/24", "10.51.0.11", "02:00:00:00:00:04"), tunnelled("fd00:244:0:1::/64", "fd00:51::11", "02:00:00:00:00:06")}
}

var device4 = tunnelID{1, 8472, false}.name()

// This test follows VXLAN routes through an update, repair after damage, a restart and removal.
func TestTunnel(t *testing.T) {
	l := started(t)
	routes := l.behindRouter()
	// Start with a wrong node address and a wrong MAC address. The correct routes must replace their entries.
	l.install(tunnelled("10.244.1.0/24", "10.51.0.77", "02:00:00:00:00:04"), tunnelled("fd00:244:0:1::/64", "fd00:51::11", "02:00:00:00:00:77"))
	l.install(routes...)
	l.podsAnswer()
	if got := l.sh("bridge fdb; ip neigh show nud permanent"); strings.Contains(got, "10.51.0.77") || strings.Contains(got, "00:00:00:77") {
		t.Errorf("old entries are left:\n%s", got)
	}
	if got := l.sh("ip link"); !strings.Contains(got, "mtu 1450") || !strings.Contains(got, "mtu 1430") {
		t.Errorf("wrong MTUs:\n%s", got)
	}
	table := l.table()
	for _, damage := range []string{"ip link del " + device4, "ip link set down " + device4} {
		l.sh(damage)
		l.awaitTable(table)
		l.podsAnswer()
	}
	l.stopClient()
	l.stopKeeper()
	l.startClient()
	l.reportsInstalled(routes...) // without a reconciler, the client reads the routes from the kernel
	if n := l.writes(func() {
		l.startKeeper()
		l.until("the first pass", func() bool { return l.keeper.Observed().Installed(routes[1]) })
	}); n != 0 {
		t.Errorf("%d writes after a restart", n)
	}
	l.stopKeeper()
	l.must(l.edge.Do(func() error { _, err := Remove(); return err }))
	if left := l.table() + l.sh("ip link show type vxlan"); left != "" {
		t.Errorf("left after Remove: %s", left)
	}
}

func TestTunnelAcceptsNothing(t *testing.T) {
	l := started(t)
	l.install(l.behindRouter()...)
	mac := l.edge.HardwareAddr(t, device4).String()
	l.in(l.node, "bridge fdb add "+mac+" dev flannel.1 dst 10.50.0.2; ip neigh add 10.9.9.9 dev flannel.1 lladdr "+mac+
		"; ip route add 10.9.9.9 dev flannel.1")
	l.until("a packet from the tunnel is dropped", func() bool {
		l.in(l.node, "bash -c 'echo >/dev/udp/10.9.9.9/9'")
		counters := l.sh("tc -s qdisc show dev " + device4 + " | grep -A1 ingress")
		return strings.Contains(counters, "dropped") && !strings.Contains(counters, "dropped 0")
	})
}

func TestBadTunnelCostsItself(t *testing.T) {
	l := started(t)
	good := l.behindRouter()
	l.install(good...)
	l.sh("ip link add theirs type vxlan id 9 dstport 8472")
	for tunnel, want := range map[reach.Tunnel]string{
		good[0].Tunnel: "has the same VtepMAC",
		{VNI: 1, Port: 8472, MAC: "00:00:00:00:00:00"}:       "not a unicast",
		{VNI: 1, Port: 8472, MAC: "x"}:                       "not a unicast",
		{VNI: 1 << 24, Port: 8472, MAC: "02:00:00:00:00:09"}: "24 bits",
		{VNI: 1, Port: 443, MAC: "02:00:00:00:00:09"}:        "below 1024",
		{VNI: 9, Port: 8472, MAC: "02:00:00:00:00:09"}:       "another VXLAN device",
	} {
		bad := route("10.244.0.0/24", "10.51.0.10")
		bad.Tunnel = tunnel
		if got := l.set(bad, good[0], good[1])[bad.To].Error; !strings.Contains(got, want) {
			t.Errorf("%v: %q, want %q", tunnel, got, want)
		}
		l.reportsInstalled(good...)
	}
	l.podsAnswer()
}
