package addr_test

import (
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/test/kit/netns"
	"headgate/vip/addr"
)

// uplink is a host whose interface has no address of its own, as people have it who save public ones: a router, the default
// route to it, and VIPs that bring their network.
type uplink struct {
	*host
	router *netns.Namespace
}

var (
	router4  = netip.MustParsePrefix("203.0.113.9/29")
	router6  = netip.MustParsePrefix("2001:db8:1::9/64")
	far4     = netip.MustParseAddr("198.51.100.7") // behind the router
	up4, up6 = netip.MustParseAddr("203.0.113.10"), netip.MustParseAddr("2001:db8:1::10")
)

func newUplink(t *testing.T) uplink {
	t.Helper()
	lan, n, router := netns.NewLAN(t), netns.New(t), netns.New(t)
	lan.Join(t, n, iface)
	lan.Join(t, router, iface, router4, router6)
	router.AddAddress(t, "lo", netip.PrefixFrom(far4, 32))
	for key, value := range map[string]string{"arp_ignore": "2", "arp_announce": "2", "promote_secondaries": "1"} { // the strictest that VIPs can have
		n.Sysctl(t, "net/ipv4/conf/"+iface+"/"+key, value)
	}
	u := uplink{&host{Namespace: n, t: t, state: filepath.Join(t.TempDir(), "vip.json")}, router}
	u.set = u.open()
	route := &netlink.Route{
		LinkIndex: n.Link(t, iface).Attrs().Index, Gw: router4.Addr().AsSlice(), Flags: int(netlink.FLAG_ONLINK),
		Dst: &net.IPNet{IP: net.IPv4zero, Mask: net.CIDRMask(0, 32)},
	}
	if err := n.Netlink().RouteAdd(route); err != nil {
		t.Fatal(err)
	}
	return u
}

func (u uplink) routes(family int) []string {
	u.t.Helper()
	routes, err := u.Netlink().RouteList(u.Link(u.t, iface), family)
	if err != nil {
		u.t.Fatal(err)
	}
	var list []string
	for _, r := range routes {
		to := "default"
		if r.Dst != nil && !r.Dst.IP.IsUnspecified() {
			to = r.Dst.String()
		}
		if r.Protocol != unix.RTPROT_KERNEL {
			list = append(list, to)
		}
	}
	slices.Sort(list)
	return list
}

func (u uplink) wantRoutes(when string, family int, want ...string) {
	u.t.Helper()
	if got := u.routes(family); !slices.Equal(got, want) {
		u.t.Errorf("%s: routes %q, want %q", when, got, want)
	}
}

// The VIP comes and goes, and comes back: it answers the neighbours and everybody behind the router, and the administrator's
// route outlives it.
func TestAVIPIsTheOnlyAddressOfItsInterface(t *testing.T) {
	u := newUplink(t)
	four, six := on(up4), on(up6)
	four.Bits, six.Bits = 29, 64
	for range 2 {
		u.apply(four, six)
		u.wantRoutes("with the VIP", netlink.FAMILY_V4, "203.0.113.8/29", "default")
		u.wantRoutes("with the VIP", netlink.FAMILY_V6, "2001:db8:1::/64")
		for _, vip := range []netip.Addr{up4, up6} {
			reach(t, u.router, u.Namespace, vip)
		}
		if from := reachFrom(t, far4, u.router, u.Namespace, up4); from != far4 {
			t.Errorf("reached from %s, want %s", from, far4)
		}
		u.apply()
		u.want(iface)
		u.wantRoutes("without the VIP", netlink.FAMILY_V4, "default")
	}
}

// Of two VIPs that bring the same network either may go first.
func TestVIPsShareTheirNetwork(t *testing.T) {
	u := newUplink(t)
	one, two := on(up4), on(up4.Next())
	one.Bits, two.Bits = 29, 29
	for _, left := range []addr.Address{one, two} {
		u.apply(one, two)
		u.apply(left)
		u.wantRoutes("one left", netlink.FAMILY_V4, "203.0.113.8/29", "default")
		reach(t, u.router, u.Namespace, left.IP)
	}
	if err := u.Do(func() error { return addr.Cleanup(u.state) }); err != nil {
		t.Fatal(err)
	}
	u.wantRoutes("after the cleanup", netlink.FAMILY_V4, "default")
}

// Where the host has an address in the network its route is the host's. The VIP is reached whether that one comes or goes.
func TestANetworkOfTheHostGetsNoSecondRoute(t *testing.T) {
	u := newUplink(t)
	four, own := on(up4), netip.PrefixFrom(up4.Next(), 29)
	four.Bits = 29
	u.AddAddress(t, iface, own)
	u.apply(four)
	u.wantRoutes("with an own address", netlink.FAMILY_V4, "default")
	for range 2 {
		reach(t, u.router, u.Namespace, up4)
		u.RemoveAddress(t, iface, own) // the lease is lost
		u.apply(four)
		u.wantRoutes("without it", netlink.FAMILY_V4, "203.0.113.8/29", "default")
		reach(t, u.router, u.Namespace, up4)
		u.AddAddress(t, iface, own)
		u.apply(four)
	}
}

// While the loopback has a VIP for connections of before a move its network stays, and the other VIP's address is the source.
func TestTheNetworkStaysForKeptConnections(t *testing.T) {
	u := newUplink(t)
	gone, left := on(up4), on(up4.Next())
	gone.Bits, left.Bits = 29, 29
	u.apply(gone, left)
	u.AddAddress(t, "lo", netip.PrefixFrom(up4, 32))
	u.apply(left)
	if from := reach(t, u.Namespace, u.router, router4.Addr()); from != left.IP {
		t.Errorf("the host speaks from %s, want %s", from, left.IP)
	}
	u.RemoveAddress(t, "lo", netip.PrefixFrom(up4, 32))
	u.AddAddress(t, "lo", netip.PrefixFrom(left.IP, 32))
	u.apply()
	u.wantRoutes("kept", netlink.FAMILY_V4, "203.0.113.8/29", "default")
	u.RemoveAddress(t, "lo", netip.PrefixFrom(left.IP, 32))
	u.wantRoutes("no longer", netlink.FAMILY_V4, "default")
}

// A lease is lost: without an address, a route of the interface and a default route nobody gets an answer.
func TestMute(t *testing.T) {
	h := newHost(t, host4)
	mute := func(when, want string) {
		t.Helper()
		h.apply(on(vip4))
		var why string
		if err := h.Do(func() (err error) {
			why, err = h.set.Mute(iface, vip4)
			return err
		}); err != nil || (why == "") != (want == "") || !strings.Contains(why, want) {
			t.Errorf("%s: %q (%v), want %q", when, why, err, want)
		}
	}
	mute("with an address", "")
	h.RemoveAddress(t, iface, host4)
	mute("without", "neither an IPv4 address of its own nor a route")
	h.routeOnLink(host4.Masked())
	mute("with a route", "")
	h.Sysctl(t, "net/ipv4/conf/"+iface+"/arp_ignore", "2")
	mute("with a route, and strict", "arp_ignore=2")
	h.AddAddress(t, iface, host4)
	mute("with an address again", "")
}

// A host that answers on its loopback what began before the VIP moved asks for its neighbours, and they must not take it for the
// owner.
func TestAVIPOnTheLoopbackAsksForNobody(t *testing.T) {
	u := newUplink(t)
	u.apply(addr.Address{IP: up4, Interface: "lo"})
	err := u.Do(func() error {
		conn, err := net.Dial("udp", netip.AddrPortFrom(router4.Addr(), 9).String())
		if err != nil {
			return err
		}
		defer func() { _ = conn.Close() }()
		_, err = conn.Write([]byte("x"))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	// The question is asked in the call above, and the neighbour's kernel has read it then.
	if hardware := u.router.Neighbour(t, iface, up4); hardware != nil {
		t.Errorf("the router takes %s for the owner of %s", hardware, up4)
	}
}

func reachFrom(t *testing.T, source netip.Addr, from, to *netns.Namespace, ip netip.Addr) netip.Addr {
	t.Helper()
	return reachBy(t, &net.Dialer{Timeout: limit, LocalAddr: &net.TCPAddr{IP: source.AsSlice()}}, from, to, ip)
}
