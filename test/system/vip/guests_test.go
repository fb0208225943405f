package vip

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strconv"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/test/kit/netns"
	"headgate/test/kit/viplab"
)

// This file tests hosts that also route for guests, such as containers and pods, while a former owner keeps the VIP.

var guest4, guest6 = netip.MustParseAddr("198.51.100.2"), netip.MustParseAddr("2001:db8:7::2")

// startContainerEngine gives a host one guest, and publishes that guest's port 8080 as port 3080 of all the host's addresses.
func startContainerEngine(t *testing.T, host, other *viplab.Host) *netns.Namespace {
	guest := addClientBehind(t, host, other)
	host.Namespace.AddAddress(t, "eth1", netip.PrefixFrom(guest6.Prev(), 64))
	host.Namespace.Sysctl(t, "net/ipv6/conf/all/forwarding", "1")
	guest.AddAddress(t, "eth0", netip.PrefixFrom(guest6, 64))
	guest.AddRoute(t, "eth0", netip.MustParsePrefix("::/0"), guest6.Prev())
	pods := &viplab.Pods{Namespace: guest}
	for family, address := range map[string]netip.Addr{"ip": guest4, "ip6": guest6} {
		pod := netip.AddrPortFrom(address, viplab.PodPort)
		pods.Listen(t, pod)
		shell(t, host.Namespace, fmt.Sprintf(`nft 'table %[1]s engine {
			chain published { type nat hook prerouting priority -100; fib daddr type local tcp dport 3080 dnat to %[2]s; }
			chain outgoing { type nat hook postrouting priority 100; %[1]s saddr %[3]s masquerade; }
		}'`, family, pod, address))
	}
	return guest
}

// startWithKeptVIP returns after a pause of the preferred host and its failback. The standby then keeps the VIP for the flows.
func startWithKeptVIP(t *testing.T, proxy *viplab.Proxy, services ...forward.Service) (
	lab *failoverLab, preferred, standby *viplab.Host, flows []*viplab.Flows,
) {
	lab, preferred, standby = startPairWithFailback(t, proxy)
	lab.NewPods(t, 50)
	lab.Serve(t, services...)
	awaitLastAnnouncement(t, preferred)
	resume := hostPaused(t, lab, preferred)
	flows = lab.openFlowsAt(t, standby)
	resume()
	lab.awaitSoleOwner(t, preferred, "the failback")
	return lab, preferred, standby, flows
}

func awaitReachable(t *testing.T, from *netns.Namespace, services ...forward.Service) {
	t.Helper()
	for _, s := range services {
		netns.Eventually(t, viplab.WaitTimeout, s.Key.String()+" answers", func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			f, err := viplab.Dial(ctx, from, anySource, s.Key)
			return err == nil && f.Close() == nil
		})
	}
}

// The owner has no socket for a published port or a NodePort, so such packets go round the ring first.
func testPublishedPortBesideAKeptVIP(t *testing.T, proxy *viplab.Proxy) {
	lab, preferred, standby, flows := startWithKeptVIP(t, proxy)
	startContainerEngine(t, preferred, standby)
	wantAliveBeyondKeepFlows(t, flows)
	for _, vip := range []netip.Addr{viplab.Web4(), viplab.Web6()} {
		connect(t, lab.Client, anySource, viplab.Service(model.TCP, vip, 3080))
	}
}

func testAStrayACKGoesRoundOnce(t *testing.T, proxy *viplab.Proxy) {
	const streamPort, forwardedPort, sourcePort = 5000, 5001, 4000
	var services []forward.Service
	for _, vip := range []netip.Addr{viplab.Web4(), viplab.Web6()} {
		stream := viplab.Service(model.TCP, vip, streamPort)
		stream.Local = true
		services = append(services, stream, viplab.Service(model.TCP, vip, forwardedPort, 50))
	}
	lab, preferred, standby, flows := startWithKeptVIP(t, proxy, services...)
	startContainerEngine(t, preferred, standby)
	greetOnAllAddresses(t, preferred.Namespace, streamPort)
	shell(t, standby.Namespace, fmt.Sprintf(
		"nft 'table inet watch { chain in { type filter hook prerouting priority -400; tcp sport %d counter; }; }'", sourcePort))
	sent := 0
	for _, vip := range []netip.Addr{viplab.Web4(), viplab.Web6()} {
		for _, port := range []uint16{80, 81, 3080, streamPort, forwardedPort, 30000} {
			sendStrayACK(t, lab.Client, sourcePort, netip.AddrPortFrom(vip, port))
			sent++
		}
	}
	wantAliveBeyondKeepFlows(t, flows)
	counter := regexp.MustCompile(`packets (\d+)`).FindStringSubmatch(shell(t, standby.Namespace, "nft list table inet watch"))
	if seen, _ := strconv.Atoi(counter[1]); seen == 0 || seen > sent {
		t.Errorf("%d stray packets have reached the standby %d times, want some of them once", sent, seen)
	}
}

// sendStrayACK uses TCP's repair mode, in which a socket connects without a handshake. Leaving that mode sends one window probe.
func sendStrayACK(t *testing.T, from *netns.Namespace, sourcePort int, to netip.AddrPort) {
	t.Helper()
	var socket int
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{Port: sourcePort}, KeepAlive: -1, Control: func(_, _ string, raw syscall.RawConn) error {
		var repairErr error
		err := raw.Control(func(fd uintptr) {
			socket = int(fd)
			repairErr = unix.SetsockoptInt(socket, unix.IPPROTO_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_ON)
		})
		return errors.Join(err, repairErr)
	}}
	err := from.Do(func() error {
		conn, err := dialer.DialContext(t.Context(), "tcp", to.String())
		if err != nil {
			return err
		}
		return errors.Join(unix.SetsockoptInt(socket, unix.IPPROTO_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_OFF), netns.Vanish(conn))
	})
	if err != nil {
		t.Fatal(err)
	}
}

// Before Linux 6.17, a service with IPv6 makes headgate itself turn forwarding on globally. That must not count as routing for others.
func testAContainerEngineStartsOnAKeptVIP(t *testing.T, proxy *viplab.Proxy) {
	toPod := tcpAndUDPServices(viplab.Web4(), viplab.Web6(), 5000, 50)
	toGuest := viplab.Service(model.TCP, viplab.Web4(), 5001)
	toGuest.Peers = []forward.Peer{{Address: netip.AddrPortFrom(guest4, viplab.PodPort), Weight: 1}}
	lab, preferred, standby, flows := startWithKeptVIP(t, proxy, append(toPod, toGuest)...)
	wantAliveBeyondKeepFlows(t, flows)

	guest := startContainerEngine(t, standby, preferred)

	awaitReachable(t, guest, toPod...)
	awaitReachable(t, lab.Client, toGuest)
	awaitAllCut(t, flows)
}

// Docker turns forwarding on, but a kept VIP harms its containers only once the kernel forwards a Service.
func testAContainerEngineWithoutServices(t *testing.T, proxy *viplab.Proxy) {
	const streamPort = 5002
	stream := viplab.Service(model.TCP, viplab.Web4(), streamPort)
	stream.Local = true // like a Gateway's listener
	lab, preferred, standby, flows := startWithKeptVIP(t, proxy, stream)
	guest := startContainerEngine(t, standby, preferred)
	for _, h := range lab.Hosts {
		greetOnAllAddresses(t, h.Namespace, streamPort)
	}

	wantAliveBeyondKeepFlows(t, flows)
	awaitReachable(t, guest, stream)

	added := tcpAndUDPServices(viplab.Web4(), viplab.Web6(), 5000, 50)
	lab.Serve(t, added...)
	awaitReachable(t, guest, added...)
	awaitAllCut(t, flows)
}

func testAKilledSpeakerBesideAContainerEngine(t *testing.T, proxy *viplab.Proxy) {
	lab, owner, other := newPairWithPool(t, proxy)
	lab.Start(t)
	if lab.AwaitSettled(t) != owner {
		owner, other = other, owner
	}
	startContainerEngine(t, owner, other)
	flows := lab.openFlowsAt(t, owner)

	owner.KillVIP(t)
	owner.Cleanup(t)
	owner.StartVIP(t)

	lab.AwaitSettled(t)
	wantAlive(t, flows)
}

func testGuestsOfAKilledSpeaker(t *testing.T, proxy *viplab.Proxy) {
	lab, a, b := newPairWithPool(t, proxy)
	lab.NewPods(t, 50)
	guest := startContainerEngine(t, a, b)
	lab.Start(t)
	services := tcpAndUDPServices(pool4, pool6, 5000, 50)
	lab.Serve(t, services...)
	lab.MoveAllVIPs(t, a)

	a.KillVIP(t)
	a.Cleanup(t)

	awaitReachable(t, guest, services...) // long before the 5 minutes of vip.keepFlows
}
