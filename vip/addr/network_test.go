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

// uplink is a test host whose interface eth0 (iface) has no address of its own, a setup that saves public IP addresses. It has only a
// default route to a router. Its virtual IP addresses (VIPs) have a prefix length (Bits), so that addr.Set adds a route to their subnet.
//
// The host and the router are network namespaces, and Do runs a function inside one. apply makes its arguments the host's only VIPs, so
// apply() removes them all. connect(t, client, server, ip) opens a TCP connection between two namespaces, and returns the connection's
// source address.
type uplink struct {
	*host
	router *netns.Namespace
}

var (
	router4                = netip.MustParsePrefix("203.0.113.9/29")
	router6                = netip.MustParsePrefix("2001:db8:1::9/64")
	remoteClient4          = netip.MustParseAddr("198.51.100.7") // behind the router
	publicVIP4, publicVIP6 = netip.MustParseAddr("203.0.113.10"), netip.MustParseAddr("2001:db8:1::10")
)

func newUplink(t *testing.T) uplink {
	t.Helper()
	lan := netns.NewLAN(t)
	n, router := netns.New(t), netns.New(t)
	lan.Join(t, n, iface)
	lan.Join(t, router, iface, router4, router6)
	router.AddAddress(t, "lo", netip.PrefixFrom(remoteClient4, 32))
	// These are the strictest ARP settings with which VIPs must work.
	for key, value := range map[string]string{"arp_ignore": "2", "arp_announce": "2", "promote_secondaries": "1"} {
		n.Sysctl(t, "net/ipv4/conf/"+iface+"/"+key, value)
	}
	u := uplink{&host{Namespace: n, t: t, stateFile: filepath.Join(t.TempDir(), "vip.json")}, router}
	u.set = u.openSet()
	// This is the administrator's default route. It needs the flag "onlink", because the host has no address in the router's subnet.
	route := &netlink.Route{
		LinkIndex: n.Link(t, iface).Attrs().Index, Gw: router4.Addr().AsSlice(), Flags: int(netlink.FLAG_ONLINK),
		Dst: &net.IPNet{IP: net.IPv4zero, Mask: net.CIDRMask(0, 32)},
	}
	if err := n.Netlink().RouteAdd(route); err != nil {
		t.Fatal(err)
	}
	return u
}

// routes returns the destinations of the interface's routes, without the routes that the kernel adds automatically.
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

// wantRoutes checks the result of routes. when describes the situation for the failure message.
func (u uplink) wantRoutes(when string, family int, want ...string) {
	u.t.Helper()
	if got := u.routes(family); !slices.Equal(got, want) {
		u.t.Errorf("%s: routes %q, want %q", when, got, want)
	}
}

// The VIPs are added and removed twice. They must be reachable from the subnet and from behind the router, and the administrator's
// default route must survive their removal.
func TestAVIPIsTheOnlyAddressOfItsInterface(t *testing.T) {
	u := newUplink(t)
	ipv4VIP, ipv6VIP := onEth0(publicVIP4), onEth0(publicVIP6)
	ipv4VIP.Bits, ipv6VIP.Bits = 29, 64
	for range 2 {
		u.apply(ipv4VIP, ipv6VIP)
		u.wantRoutes("with the VIP", netlink.FAMILY_V4, "203.0.113.8/29", "default")
		u.wantRoutes("with the VIP", netlink.FAMILY_V6, "2001:db8:1::/64")
		for _, vip := range []netip.Addr{publicVIP4, publicVIP6} {
			connect(t, u.router, u.Namespace, vip)
		}
		// Connect from the client behind the router, which the host can reach only through its default route.
		if from := connectFrom(t, remoteClient4, u.router, u.Namespace, publicVIP4); from != remoteClient4 {
			t.Errorf("reached from %s, want %s", from, remoteClient4)
		}
		u.apply()
		u.wantAddresses(iface) // expects no addresses
		u.wantRoutes("without the VIP", netlink.FAMILY_V4, "default")
	}
}

// If two VIPs are in the same subnet, the subnet route must stay when either VIP is removed.
func TestVIPsShareTheirNetwork(t *testing.T) {
	u := newUplink(t)
	one, two := onEth0(publicVIP4), onEth0(publicVIP4.Next())
	one.Bits, two.Bits = 29, 29
	for _, remaining := range []addr.Address{one, two} {
		u.apply(one, two)
		u.apply(remaining)
		u.wantRoutes("one left", netlink.FAMILY_V4, "203.0.113.8/29", "default")
		connect(t, u.router, u.Namespace, remaining.IP)
	}
	if err := u.Do(func() error { return addr.Cleanup(u.stateFile) }); err != nil {
		t.Fatal(err)
	}
	u.wantRoutes("after the cleanup", netlink.FAMILY_V4, "default")
}

// If the host has its own address in the VIP's subnet, the kernel's route for that address is enough. The VIP must stay reachable when
// the host loses that address and gets it back.
func TestSubnetRouteIsAddedOnlyWithoutAHostAddress(t *testing.T) {
	u := newUplink(t)
	own := netip.PrefixFrom(publicVIP4.Next(), 29)
	ipv4VIP := onEth0(publicVIP4)
	ipv4VIP.Bits = 29
	u.AddAddress(t, iface, own)
	u.apply(ipv4VIP)
	u.wantRoutes("with an own address", netlink.FAMILY_V4, "default")
	for range 2 {
		connect(t, u.router, u.Namespace, publicVIP4)
		u.RemoveAddress(t, iface, own) // as if the DHCP lease had expired
		u.apply(ipv4VIP)
		u.wantRoutes("without it", netlink.FAMILY_V4, "203.0.113.8/29", "default")
		connect(t, u.router, u.Namespace, publicVIP4)
		u.AddAddress(t, iface, own)
		u.apply(ipv4VIP)
	}
}

// After a VIP has moved to another host, it stays on the loopback interface while its connections drain. The subnet route must stay for
// that time. New outgoing connections must use a VIP that is still on eth0 as their source.
func TestSubnetRouteStaysWhileConnectionsDrain(t *testing.T) {
	u := newUplink(t)
	moved, remaining := onEth0(publicVIP4), onEth0(publicVIP4.Next())
	moved.Bits, remaining.Bits = 29, 29
	u.apply(moved, remaining)
	// The first VIP moves away: it is put on the loopback interface, and removed from eth0.
	u.AddAddress(t, "lo", netip.PrefixFrom(publicVIP4, 32))
	u.apply(remaining)
	if from := connect(t, u.Namespace, u.router, router4.Addr()); from != remaining.IP {
		t.Errorf("the host connects from %s, want %s", from, remaining.IP)
	}
	// Its connections have ended, and the second VIP moves away too. The route must stay as long as that VIP is on the loopback interface.
	u.RemoveAddress(t, "lo", netip.PrefixFrom(publicVIP4, 32))
	u.AddAddress(t, "lo", netip.PrefixFrom(remaining.IP, 32))
	u.apply()
	u.wantRoutes("while draining", netlink.FAMILY_V4, "203.0.113.8/29", "default")
	u.RemoveAddress(t, "lo", netip.PrefixFrom(remaining.IP, 32))
	u.wantRoutes("after draining", netlink.FAMILY_V4, "default")
}

// A host can lose its own address, for example when a DHCP lease expires. It then cannot respond on a /32 VIP, unless it has another route.
// With arp_ignore=2, even a route is not enough. UnreachableReason must explain both cases, and return "" if the VIP is reachable.
func TestUnreachableReason(t *testing.T) {
	h := newHost(t, host4) // host4 is the host's own address, 192.0.2.2/24. vip4 is 192.0.2.10.
	wantReason := func(when, want string) {
		t.Helper()
		h.apply(onEth0(vip4))
		var why string
		err := h.Do(func() (err error) {
			why, err = h.set.UnreachableReason(iface, vip4)
			return err
		})
		switch {
		case err != nil:
			t.Errorf("%s: %v", when, err)
		case want == "" && why != "":
			t.Errorf("%s: got the reason %q, want a reachable VIP", when, why)
		case !strings.Contains(why, want):
			t.Errorf("%s: got the reason %q, want %q", when, why, want)
		}
	}
	wantReason("with an address", "")
	h.RemoveAddress(t, iface, host4)
	wantReason("without", "neither an IPv4 address of its own nor a route")
	h.addLinkRoute(host4.Masked())
	wantReason("with a route", "")
	h.Sysctl(t, "net/ipv4/conf/"+iface+"/arp_ignore", "2")
	wantReason("with a route, and strict", "arp_ignore=2")
	h.AddAddress(t, iface, host4)
	wantReason("with an address again", "")
}

// A host keeps a moved VIP on its loopback interface while connections drain. It must not use that VIP as the sender of ARP requests,
// because its neighbours would then send the VIP's traffic to this host instead of the new owner.
func TestLoopbackVIPIsNotUsedInARPRequests(t *testing.T) {
	u := newUplink(t)
	u.apply(addr.Address{IP: publicVIP4, Interface: "lo"})
	// Send any packet to the router, so that the host has to ask for the router's MAC address.
	err := u.Do(func() error {
		const discardPort = 9
		conn, err := net.Dial("udp", netip.AddrPortFrom(router4.Addr(), discardPort).String())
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
	// No wait is needed: the write sends the ARP request, and the router's namespace has processed it when the write returns.
	if hardware := u.router.Neighbour(t, iface, publicVIP4); hardware != nil {
		t.Errorf("the router takes %s for the owner of %s", hardware, publicVIP4)
	}
}

// connectFrom is like connect, but binds the client to the source address.
func connectFrom(t *testing.T, source netip.Addr, from, to *netns.Namespace, ip netip.Addr) netip.Addr {
	t.Helper()
	return connectWith(t, &net.Dialer{Timeout: waitTimeout, LocalAddr: &net.TCPAddr{IP: source.AsSlice()}}, from, to, ip)
}
