package vip

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/test/kit/netns"
	"headgate/test/kit/viplab"
	"headgate/vip/heartbeat"
	"headgate/vip/speaker"
)

// This file tests TCP and UDP Services on edge hosts with unusual networking, such as bridges and policy routing.

// The pair's VIPs never move back by themselves.
func newPairWithPool(t *testing.T, proxy *viplab.Proxy) (lab *failoverLab, a, b *viplab.Host) {
	lab = newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web(""), Pool: true})
	for _, h := range lab.Hosts {
		h.Settings = append(h.Settings, "nopreempt: true", "misses: 20")
	}
	return lab, lab.Hosts[0], lab.Hosts[1]
}

func connectAll(t *testing.T, n *netns.Namespace, services []forward.Service) (flows []*viplab.Flow) {
	t.Helper()
	for _, s := range services {
		flows = append(flows, connect(t, n, anySource, s))
	}
	return flows
}

func requireFlowsSurvive(t *testing.T, flows []*viplab.Flow, pods *viplab.Pods, event string) {
	t.Helper()
	pods.Push(event)
	for _, f := range flows {
		if err := f.CheckSurvived(t.Context(), pods, event); err != nil {
			t.Fatalf("%s: %s to %s: %v", event, f.LocalAddr(), f.RemoteAddr(), err)
		}
	}
}

// awaitCopies waits until the host has copies of the connection tracking entries of all flows so far. It does not look at those flows.
// Instead, it opens newer flows as markers, and waits for their copies.
func (l *failoverLab) awaitCopies(t *testing.T, h *viplab.Host, services []forward.Service) {
	t.Helper()
	// The copy of a marker can overtake the copies of older flows. So repeat with a second set of markers.
	for range 2 {
		markers := connectAll(t, l.Client, services)
		netns.Eventually(t, viplab.WaitTimeout, h.Name+" has the copies", func() bool { return h.CountTracked(t, markers) == len(markers) })
	}
}

// Copies from the active host must not replace the standby host's own connection tracking entries. Here the standby host is itself a
// client, and also routes for another client. So it has its own entries with the same addresses and ports as the copies.
func testClientsOnStandbyHost(t *testing.T, proxy *viplab.Proxy) {
	lab, a, b := newPairWithPool(t, proxy)
	pods := lab.NewPods(t, 50)
	routedClient := addClientBehind(t, b, a)
	lab.Start(t)
	services := tcpAndUDPServices(pool4, pool6, 5000, 50)
	lab.Serve(t, services...)
	lab.MoveAllVIPs(t, a)
	flows := append(connectAll(t, b.Namespace, services), connectAll(t, routedClient, services[:2])...) // routedClient has only IPv4
	lab.awaitCopies(t, b, services)
	requireFlowsSurvive(t, flows, pods, "copied")
	// Host b must have kept its own entries, and skipped the copies. CountTracked counts only copies, which it recognizes by headgate's mark,
	// so it must return 0. Skipping a copy is no error, so the counter Refused must be 0 too.
	if n, refused := b.CountTracked(t, flows), b.Status(t).Services.Copies.Refused; n > 0 || refused > 0 {
		t.Errorf("%d entries were replaced, and %d copies count as refused", n, refused)
	}
}

// addClientBehind returns a client with the address 198.51.100.2, which the other host reaches through the router.
func addClientBehind(t *testing.T, router, other *viplab.Host) *netns.Namespace {
	client := netns.New(t)
	prefix := netip.MustParsePrefix
	netns.Veth(t, netns.End{Namespace: router.Namespace, Interface: "eth1"}, netns.End{Namespace: client, Interface: "eth0"})
	shell(t, router.Namespace, "ip address add 198.51.100.1/24 dev eth1; echo 1 >/proc/sys/net/ipv4/ip_forward")
	client.AddAddress(t, "eth0", prefix("198.51.100.2/24"))
	client.AddRoute(t, "eth0", prefix("0.0.0.0/0"), netip.MustParseAddr("198.51.100.1"))
	other.Namespace.AddRoute(t, viplab.Interface, prefix("198.51.100.0/24"), viplab.Address4(router.Number))
	return client
}

// publicNetwork is a second network, on the clients' side. The hosts are attached to it with the interface pub0.
type publicNetwork struct {
	*netns.LAN
	router *netns.Namespace
}

func public4(n int) netip.Addr { return netip.AddrFrom4([4]byte{203, 0, 113, byte(n)}) }

func public6(n int) netip.Addr {
	return netip.AddrFrom16([16]byte{0x20, 0x01, 0x0d, 0xb8, 0, 2, 15: byte(n)})
}

const routerNumber = 254

func (l *failoverLab) addPublicNetwork(t *testing.T) publicNetwork {
	p := publicNetwork{netns.NewLAN(t), netns.New(t)}
	join := func(n *netns.Namespace, number int) {
		p.Join(t, n, "pub0", netip.PrefixFrom(public4(number), 24), netip.PrefixFrom(public6(number), 64))
	}
	join(p.router, routerNumber)
	for _, h := range l.Hosts {
		join(h.Namespace, h.Number)
	}
	return p
}

// The active host loses its main interface, which carries the gossip and leads to the nodes. It must still hand the Service's address over
// to the other host, although the two can then only talk over the public network.
func testHandoverOverSecondInterface(t *testing.T, proxy *viplab.Proxy) {
	lab, a, b := newPairWithPool(t, proxy)
	lab.NewPods(t, 50)
	public := lab.addPublicNetwork(t)
	s := viplab.Service(model.TCP, public4(25), 5000, 50)
	lab.Start(t)
	lab.Serve(t, s)
	lab.MoveAllVIPs(t, a)
	connect(t, public.router, anySource, s)
	lab.LAN.Unplug(t, a.Namespace, viplab.Interface)
	netns.Eventually(t, viplab.WaitTimeout, "b hears a on the pool's interface alone", func() bool {
		// Host a must count as up, although one of the channels for heartbeats receives nothing.
		heard := b.Status(t).Heartbeats[0]
		return heard.VerdictName == heartbeat.Up.String() &&
			slices.ContainsFunc(heard.Channels, func(d heartbeat.DetectorStatus) bool { return d.Lost })
	})
	// Act as a's daemon, which lowers the host's priority when it cannot reach the nodes.
	fakeDaemon(t, a).Set(reach.Desired{LowerPriorityReason: "3 of 3 nodes do not answer"})
	netns.Eventually(t, viplab.WaitTimeout, "b alone has the address", func() bool {
		return hasAddress(t, b, public4(25)) && !hasAddress(t, a, public4(25))
	})
	connect(t, public.router, anySource, s)
}

// Both ports of the owner answer a probe, and the first answer counts. So the test silences the VIP's own interface.
func testSecondPortOfTheOwner(t *testing.T, proxy *viplab.Proxy) {
	lab, a, b := newPairWithPool(t, proxy)
	lab.NewPods(t, 50)
	lab.LAN.Join(t, a.Namespace, "eth1")
	s := viplab.Service(model.TCP, pool4, 5000, 50)
	lab.Start(t)
	lab.Serve(t, s)
	lab.MoveAllVIPs(t, a)
	shell(t, a.Namespace, `nft 'add table arp slow; add chain arp slow in { type filter hook input priority 0; }
		add rule arp slow in iifname eth0 arp daddr ip `+pool4.String()+` drop'`)
	b.StopVIP(t)
	b.StartVIP(t)
	lab.Serve(t, s)
	netns.Eventually(t, viplab.WaitTimeout, "the standby could take the address", func() bool {
		return slices.ContainsFunc(b.Status(t).VIPs, func(v speaker.VIPStatus) bool {
			return slices.Contains(v.Addresses, pool4.String()+"/32 "+viplab.Interface) && len(v.Occupied) == 0
		})
	})
}

// convertToBridge turns a host's interface into a bridge whose frames pass through the IP firewall (br_netfilter), as with Docker.
func convertToBridge(t *testing.T, h *viplab.Host) {
	t.Helper()
	if shell(t, h.Namespace, "ls /proc/sys/net/bridge 2>/dev/null || true") == "" {
		t.Skip("the module br_netfilter is not loaded; 'make test-kernel' runs this test with it")
	}
	bridgeMAC := fmt.Sprintf("02:00:00:00:00:%02x", h.Number)
	shell(t, h.Namespace, fmt.Sprintf(`
		ip address flush dev eth0; ip link set eth0 down; ip link set eth0 name uplink
		ip link add eth0 address %s type bridge mcast_snooping 0; ip link set uplink master eth0 up; ip link set eth0 up
		ip address add %s/24 dev eth0; ip address add %s/64 dev eth0 nodad`,
		bridgeMAC, viplab.Address4(h.Number), viplab.Address6(h.Number)))
	setBridgeNetfilter(t, h, "1")
}

// setBridgeNetfilter turns br_netfilter on or off. Docker turns it on, and headgate must work on such a host.
func setBridgeNetfilter(t *testing.T, h *viplab.Host, value string) {
	h.Namespace.Sysctl(t, "net/bridge/bridge-nf-call-iptables", value)
	h.Namespace.Sysctl(t, "net/bridge/bridge-nf-call-ip6tables", value)
}

// A virtual machine (the guest) is attached to the standby host's bridge. headgate's rules must not disturb the guest's traffic, even
// if it is a client or a pod of the active host. The standby host must also not route packets from another network to the guest.
func testGuestsOnBridge(t *testing.T, proxy *viplab.Proxy) {
	lab, a, b := newPairWithPool(t, proxy)
	convertToBridge(t, b)
	guest := &viplab.Pods{Namespace: netns.New(t)} // responds like a pod, and gets the address 60
	pods := lab.NewPods(t, 50)
	netns.Veth(t, netns.End{Namespace: b.Namespace, Interface: "tap0"}, netns.End{Namespace: guest.Namespace, Interface: viplab.Interface})
	shell(t, b.Namespace, "ip link set tap0 master eth0")
	viplab.AddAddresses(t, guest.Namespace, 60)
	guest.Listen(t, netip.AddrPortFrom(viplab.Address4(60), viplab.PodPort))
	guest.Listen(t, netip.AddrPortFrom(viplab.Address6(60), viplab.PodPort))
	lab.Start(t)
	toPods, toGuest := tcpAndUDPServices(pool4, pool6, 5000, 50), tcpAndUDPServices(pool4, pool6, 5001, 60)
	lab.Serve(t, slices.Concat(toPods, toGuest)...)
	lab.MoveAllVIPs(t, a)
	// The guest takes part in flows in both directions. Half of them are direct, and the other half pass through a Service on host a.
	guestOwnAddresses := tcpAndUDPServices(viplab.Address4(60), viplab.Address6(60), viplab.PodPort)
	flowsToGuest := connectAll(t, lab.Client, slices.Concat(guestOwnAddresses, toGuest))
	podOwnAddresses := tcpAndUDPServices(viplab.Address4(50), viplab.Address6(50), viplab.PodPort)
	flowsFromGuest := connectAll(t, guest.Namespace, slices.Concat(podOwnAddresses, toPods))
	lab.awaitCopies(t, b, toPods)
	requireFlowsSurvive(t, flowsToGuest, guest, "to-the-guest")
	requireFlowsSurvive(t, flowsFromGuest, pods, "from-the-guest")

	// A machine on another network tries to reach the guest through b. An nftables counter shows whether b forwards any of its packets.
	outsider := lab.addPublicNetwork(t).router
	shell(t, outsider, fmt.Sprintf("ip route add default via %s; ip route add default via %s", public4(b.Number), public6(b.Number)))
	shell(t, guest.Namespace, fmt.Sprintf("ip route add default via %s; ip route add default via %s", viplab.Address4(b.Number),
		viplab.Address6(b.Number)))
	shell(t, b.Namespace, "nft 'add table inet seen; add chain inet seen c { type filter hook forward priority 0; }; "+
		"add rule inet seen c iifname pub0 counter'")
	netns.Eventually(t, viplab.WaitTimeout, "forwarding is on for the new interface", func() bool {
		return b.Namespace.ReadSysctl(t, "net/ipv4/conf/pub0/forwarding") == "1"
	})
	for _, s := range guestOwnAddresses {
		requireNoResponse(t, outsider, s)
	}
	if seen := shell(t, b.Namespace, "nft list table inet seen"); !strings.Contains(seen, "packets 0 ") {
		t.Errorf("the host routes packets into its bridge:\n%s", seen)
	}
}

// After `nft flush ruleset`, open flows must keep working, and new connections must wait instead of being refused.
// The test freezes the VIP process, which would otherwise restore the rules at once.
func testRulesFlushed(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a"}, VIPs: viplab.Web(""), Pool: true})
	h, pods := lab.Hosts[0], lab.NewPods(t, 50)
	lab.Start(t)
	// The Services on port 5001 have the wildcard address, so the host serves them on all its addresses.
	lab.Serve(t,
		slices.Concat(tcpAndUDPServices(pool4, pool6, 5000, 50),
			tcpAndUDPServices(netip.IPv4Unspecified(), netip.IPv6Unspecified(), 5001, 50))...)
	lab.AwaitSettled(t)
	// These are the same Services as the client dials them. It reaches port 5001 at the VIP "web".
	services := slices.Concat(tcpAndUDPServices(pool4, pool6, 5000), tcpAndUDPServices(viplab.Web4(), viplab.Web6(), 5001))
	flows := connectAll(t, lab.Client, services)
	h.FreezeVIP(t)
	shell(t, h.Namespace, "nft flush ruleset")
	requireFlowsSurvive(t, flows, pods, "without-rules")
	for _, s := range services {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond) // a short wait is enough, because no response is expected
		_, err := viplab.Dial(ctx, lab.Client, anySource, s.Key)
		cancel()
		if errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("%s is refused while its rules are missing", s.Key)
		}
	}
	h.ThawVIP(t)
	netns.Eventually(t, viplab.WaitTimeout, "the rules are back", func() bool { return h.Status(t).Services.Flushes > 0 })
	requireFlowsSurvive(t, append(flows, connectAll(t, lab.Client, services)...), pods, "with-rules")
	// With the rules back, a port without a Service must be refused at once.
	closedPort := viplab.Service(model.TCP, pool4, 22)
	if _, err := viplab.Dial(t.Context(), lab.Client, anySource, closedPort.Key); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a closed port: %v", err)
	}
}

// awaitDoctorFix waits until the host reports an obstacle, which is a setting of the host that keeps Services from working. It checks that
// `headgate doctor` shows a failure that matches the pattern, and returns the shell command that fixes the obstacle.
func awaitDoctorFix(t *testing.T, h *viplab.Host, pattern string) (command string) {
	t.Helper()
	netns.Eventually(t, viplab.WaitTimeout, h.Name+" has an obstacle", func() bool { return len(h.Status(t).Services.Obstacles) > 0 })
	out := runDoctor(t, h)
	command, _, _ = strings.Cut(h.Status(t).Services.Obstacles[0].Fix, ",") // the command ends at the first comma
	if !regexp.MustCompile(`(?m)^FAIL.*`+pattern).MatchString(out) || !strings.Contains(out, command) {
		t.Fatalf("want a failure about %q, and %q, in\n%s", pattern, command, out)
	}
	return command
}

// The interface of host a is a bridge. While br_netfilter is on for IPv4, the host cannot forward IPv4 Services there. The host must hand
// the pool's IPv4 address over to b, and keep its other addresses. After the fix that `headgate doctor` suggests, it must serve IPv4 again.
func testServiceAddressOnBridge(t *testing.T, proxy *viplab.Proxy) {
	lab, a, b := newPairWithPool(t, proxy)
	convertToBridge(t, a)
	setBridgeNetfilter(t, a, "0")
	lab.NewPods(t, 50)
	lab.Start(t)
	services := tcpAndUDPServices(pool4, pool6, 5000, 50)
	lab.Serve(t, services...)
	lab.MoveAllVIPs(t, a)
	connectAll(t, lab.Client, services)

	a.Namespace.Sysctl(t, "net/bridge/bridge-nf-call-iptables", "1") // a fault that headgate must report
	remedy := awaitDoctorFix(t, a, "br_netfilter")
	netns.Eventually(t, viplab.WaitTimeout, "b alone has the address", func() bool {
		return hasAddress(t, b, pool4) && !hasAddress(t, a, pool4)
	})
	ipv4Services, ipv6Services := services[:2], services[2:]
	connectAll(t, lab.Client, ipv6Services)
	// A new client has no cached MAC address for the IPv4 address, which has moved to b.
	newClient := lab.Join(t, 201)
	connectAll(t, newClient, ipv4Services)
	// Host a must still have the pool's IPv6 address. It must also still be the sole owner of the VIP "web".
	if !hasAddress(t, a, pool6) || !lab.isSoleOwner(a) {
		t.Error("addresses that work have moved")
	}

	// Without b, the IPv4 address has no host that can serve it, until the suggested command has been run on a.
	b.StopVIP(t)
	netns.Eventually(t, viplab.WaitTimeout, "the last host reports that the service is blocked", func() bool {
		return strings.Contains(serviceStats(t, a, services[0]).Error, "br_netfilter")
	})
	requireNoResponse(t, lab.Client, services[0])
	shell(t, a.Namespace, remedy)
	netns.Eventually(t, viplab.WaitTimeout, "the obstacle is gone", func() bool { return serviceStats(t, a, services[0]).Error == "" })
	connectAll(t, lab.Client, services)
}

// The host's default route does not lead to the clients. Replies reach them only through a rule of the administrator:
//
//	ip rule add from 203.0.113.0/24 lookup 100
//
// That rule misses forwarded replies, because they still have the pod's address as their source when they are routed. So headgate must add
// its own rules, which match a packet mark (fwmark). It must restore them after a flush, and remove them with the last Service.
func testSourceBasedRouting(t *testing.T, proxy *viplab.Proxy) {
	lab, h := startSingleHost(t, proxy)
	router := lab.addPublicNetwork(t).router
	// These addresses stand for remote clients behind the router. Only the host's routing table 100 leads to them.
	remoteClient4, remoteClient6 := netip.MustParseAddr("198.51.100.7"), netip.MustParseAddr("2001:db8:3::7")
	shell(t, router, fmt.Sprintf("ip address add %s dev lo; ip address add %s dev lo nodad", remoteClient4, remoteClient6))
	// The default routes of the main table lead to machine 200 on the internal network. Those of table 100 lead to the public router.
	shell(t, h.Namespace, fmt.Sprintf("ip route add default via %s; ip route add default via %s", viplab.Address4(200), viplab.Address6(200)))
	shell(t, h.Namespace, fmt.Sprintf("ip route add default via %s table 100; ip route add default via %s table 100",
		public4(routerNumber), public6(routerNumber)))
	// A strict reverse path filter would drop the requests that arrive on pub0. The manual asks the administrator of such a host to relax
	// the filter (docs/applications/load-balancer-services.md).
	shell(t, h.Namespace, "cd /proc/sys/net/ipv4/conf; echo 0 | tee all/rp_filter pub0/rp_filter")
	publicServices, internalServices := tcpAndUDPServices(public4(21), public6(21), 5000, 50), tcpAndUDPServices(pool4, pool6, 5000, 50)
	netns.Eventually(t, viplab.WaitTimeout, "the addresses are on pub0", func() bool {
		lab.Serve(t, slices.Concat(publicServices, internalServices)...)
		out := shell(t, h.Namespace, "ip -o address show pub0 to 203.0.113.21; ip -o address show pub0 to "+public6(21).String())
		return strings.Count(out, "\n") == 2 // one line for each address
	})
	shell(t, h.Namespace, "ip rule add from 203.0.113.0/24 lookup 100; ip -6 rule add from 2001:db8:2::/64 lookup 100")
	checkAllServed := func() {
		t.Helper()
		// For each IP family, one rule sends marked replies to table 100. The other lets marked requests skip the administrator's rule, because
		// table 100 would lead them to the router instead of the pod.
		netns.Eventually(t, viplab.WaitTimeout, "headgate has added two rules for each IP family", func() bool {
			return strings.Count(shell(t, h.Namespace, "ip rule; ip -6 rule"), "fwmark") == 4
		})
		for _, s := range publicServices {
			clientIP := remoteClient6
			if s.Address.Addr().Is4() {
				clientIP = remoteClient4
			}
			connect(t, router, netip.AddrPortFrom(clientIP, 0), s)
			// This client is in the public network itself, so its requests match the administrator's rule. They must still reach the pod.
			connect(t, router, anySource, s)
		}
		connectAll(t, lab.Client, internalServices) // these reach the same pod, but match no rule
	}
	checkAllServed()
	saved := filepath.Join(t.TempDir(), "rules")
	// Save and reload the nftables rules. Also delete headgate's routing rules, as systemd-networkd would. Their protocol number is 171.
	shell(t, h.Namespace, "(echo flush ruleset; nft list ruleset) >"+saved+"; nft -f "+saved+"; ip rule flush protocol 171")
	checkAllServed()

	h.Namespace.Sysctl(t, "net/ipv4/conf/pub0/rp_filter", "1") // a fault that headgate must report
	remedy := awaitDoctorFix(t, h, "reverse path filter")
	shell(t, h.Namespace, remedy)
	checkAllServed()

	lab.Serve(t)
	netns.Eventually(t, viplab.WaitTimeout, "only the administrator's rules are left", func() bool {
		rules := shell(t, h.Namespace, "ip rule; ip -6 rule")
		return strings.Count(rules, "lookup 100") == 2 && !strings.Contains(rules, "fwmark")
	})
}

// The clients and pods have routes for two address blocks, with the VIP "web" as the next hop. The setting vip.routed tells headgate about
// these routes. Service addresses from the blocks must then always move together with that VIP. Without the setting they could end up on
// another host, so `headgate doctor` must warn.
func testRoutedAddressBlocks(t *testing.T, proxy *viplab.Proxy) {
	lab, a, b := newPairWithPool(t, proxy)
	pods := lab.NewPods(t, 50)
	address := netip.MustParseAddr
	for _, n := range []*netns.Namespace{lab.Client, pods.Namespace} {
		shell(t, n, fmt.Sprintf("ip route add 198.18.0.0/28 via %s; ip route add 2001:db8:4::/64 via %s", viplab.Web4(), viplab.Web6()))
	}
	routedSetting := fmt.Sprintf(`routed: [{to: 198.18.0.0/28, via: %s}, {to: "2001:db8:4::/64", via: "%s"}]`, viplab.Web4(), viplab.Web6())
	// With "snat: vip", the pods see the Service's address as the source, so that connections can survive a failover.
	a.Settings, b.Settings = append(a.Settings, "snat: vip"), append(b.Settings, "snat: vip")
	lab.Start(t)
	services := slices.Concat(tcpAndUDPServices(address("198.18.0.5"), address("2001:db8:4::5"), 5000, 50),
		tcpAndUDPServices(address("198.18.0.6"), address("2001:db8:4::6"), 5000, 50))
	localService := viplab.Service(model.TCP, address("198.18.0.7"), 993)
	localService.Local = true
	for _, h := range lab.Hosts {
		(&viplab.Pods{Namespace: h.Namespace}).Listen(t, netip.AddrPortFrom(netip.IPv4Unspecified(), 993))
	}
	lab.Serve(t, append(services, localService)...)
	lab.MoveAllVIPs(t, a)
	flows := connectAll(t, lab.Client, services)
	if out := runDoctor(t, b); !strings.Contains(out, "write vip.routed") {
		t.Errorf("doctor does not warn:\n%s", out)
	}

	for _, h := range []*viplab.Host{b, a} {
		netns.Eventually(t, viplab.WaitTimeout, "b has the copies", func() bool { return b.CountTracked(t, flows) == len(flows) })
		h.StopVIP(t)
		h.Settings = append(h.Settings, routedSetting)
		h.StartVIP(t)
		lab.MoveAllVIPs(t, a)
		requireFlowsSurvive(t, flows, pods, "configured-"+h.Name)
		// OffLink names a Service address that is outside the host's known networks. With vip.routed, there must be none.
		if offLink := h.Status(t).Services.OffLink; offLink != "" {
			t.Errorf("%s still warns of %s", h.Name, offLink)
		}
	}
	// A planned move to b must keep all flows, including one to a local process. The routed addresses move as a part of the VIP "web", so the
	// status must list only that one VIP.
	localFlow := connect(t, lab.Client, anySource, localService)
	netns.Eventually(t, viplab.WaitTimeout, "b has the copies", func() bool { return b.CountTracked(t, flows) == len(flows) })
	lab.MoveAllVIPs(t, b)
	requireFlowsSurvive(t, flows, pods, "moved")
	if err := localFlow.RoundTrip(t.Context()); err != nil || len(b.Status(t).VIPs) != 1 {
		t.Errorf("a connection to a process: %v; VIPs: %+v", err, b.Status(t).VIPs)
	}
	// The flows must also survive the death of b.
	flows = append(flows, connectAll(t, lab.Client, services)...)
	lab.awaitCopies(t, a, services)
	lab.LAN.Unplug(t, b.Namespace, viplab.Interface)
	b.KillVIP(t)
	requireFlowsSurvive(t, flows, pods, "died")
	remainingServices := services[:4] // those on 198.18.0.5 and 2001:db8:4::5
	a.Daemon(t).Set(t.Context(), viplab.DesiredState(remainingServices...))
	netns.Eventually(t, viplab.WaitTimeout, "the address of a deleted Service is removed", func() bool {
		return !hasAddress(t, a, address("198.18.0.6"))
	})
	connectAll(t, lab.Client, remainingServices)
}
