package vip

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/test/kit/netns"
	"headgate/test/kit/viplab"
)

// A standby with IP forwarding passes on the packets that it gets for a Service, and tracks them without NAT. After a takeover, those
// entries must not lead to a program that listens on the same port of the host, such as nginx or sshd.
func testFlowsInTransitAtATakeover(t *testing.T, proxy *viplab.Proxy) {
	lab, a, b := newPairWithPool(t, proxy)
	lab.NewPods(t, 50)
	b.Namespace.Sysctl(t, "net/ipv4/ip_forward", "1")
	b.Namespace.Sysctl(t, "net/ipv6/conf/all/forwarding", "1")
	greetOnAllAddresses(t, b.Namespace, 5000)
	lab.Start(t)
	pooled := tcpAndUDPServices(pool4, pool6, 5000, 50)
	lab.Serve(t, slices.Concat(pooled, tcpAndUDPServices(netip.IPv4Unspecified(), netip.IPv6Unspecified(), 5000, 50))...)
	services := slices.Concat(pooled, tcpAndUDPServices(viplab.Web4(), viplab.Web6(), 5000, 50)) // the wildcard covers the VIP "web"
	lab.MoveAllVIPs(t, a)
	shell(t, a.Namespace, "nft 'table inet deaf { chain in { type filter hook prerouting priority -400; th dport 5000 drop; }; }'")
	shell(t, lab.Client, "nft 'table inet stay { chain in { type filter hook input priority 0; "+
		"icmp type redirect drop; icmpv6 type nd-redirect drop; }; }'")
	lab.Client.AddRoute(t, viplab.Interface, netip.PrefixFrom(pool4, 32), viplab.Address4(b.Number))
	lab.Client.AddRoute(t, viplab.Interface, netip.PrefixFrom(pool6, 128), viplab.Address6(b.Number))
	lab.Client.AddRoute(t, viplab.Interface, netip.PrefixFrom(viplab.Web4(), 32), viplab.Address4(b.Number))
	lab.Client.AddRoute(t, viplab.Interface, netip.PrefixFrom(viplab.Web6(), 128), viplab.Address6(b.Number))

	var clients sync.WaitGroup
	defer clients.Wait()
	for _, s := range services {
		clients.Go(func() {
			f, err := viplab.Dial(t.Context(), lab.Client, anySource, s.Key)
			if err != nil {
				if s.Transport == model.UDP || !errors.Is(err, syscall.ECONNREFUSED) {
					t.Errorf("%s: %v", s.Key, err)
				}
				return
			}
			defer func() { _ = f.Close() }()
			if !s.HasPeer(f.Pod) {
				t.Errorf("%s is answered by the host itself", s.Key)
			}
		})
	}
	netns.Eventually(t, viplab.WaitTimeout, "b tracks the first packets", func() bool {
		return strings.Count(shell(t, b.Namespace, "cat /proc/net/nf_conntrack"), "dport=5000 ") == len(services)
	})
	lab.MoveAllVIPs(t, b)
	connectAll(t, lab.Client, services)
}

// A program such as rsyslog sends from one socket for as long as it runs, so its conntrack entry never expires.
func testUDPClientOnAStandby(t *testing.T, proxy *viplab.Proxy) {
	lab, a, b := newPairWithPool(t, proxy)
	lab.NewPods(t, 50)
	greetOnAllAddresses(t, b.Namespace, 5000)
	lab.Start(t)
	services := []forward.Service{viplab.Service(model.UDP, pool4, 5000, 50), viplab.Service(model.UDP, pool6, 5000, 50)}
	lab.Serve(t, services...)
	lab.MoveAllVIPs(t, a)
	flows := append(connectAll(t, b.Namespace, services), // A client on the owner must choose its source, or it gets the VIP.
		connect(t, a.Namespace, netip.AddrPortFrom(viplab.Address4(a.Number), 0), services[0]),
		connect(t, a.Namespace, netip.AddrPortFrom(viplab.Address6(a.Number), 0), services[1]))
	for _, owner := range []*viplab.Host{b, a} {
		lab.MoveAllVIPs(t, owner)
		for _, f := range flows {
			if err := f.RoundTrip(t.Context()); err != nil {
				t.Fatalf("after the move to %s, %s gets no response from %s: %v", owner.Name, f.LocalAddr(), f.RemoteAddr(), err)
			}
		}
	}
}

// The standby's takeover deletes its untranslated entry, which had kept the owner's copy of that flow out of its kernel.
func testUDPClientOnAStandbyAfterAPartition(t *testing.T, proxy *viplab.Proxy) {
	lab, a, b := newPairWithPool(t, proxy)
	lab.NewPods(t, 50)
	lab.Start(t)
	services := []forward.Service{viplab.Service(model.UDP, pool4, 5000, 50), viplab.Service(model.UDP, pool6, 5000, 50)}
	lab.Serve(t, services...)
	lab.MoveAllVIPs(t, a)
	flows := connectAll(t, b.Namespace, services)

	lab.LAN.Cut(t, a.Namespace, viplab.Interface)
	netns.Eventually(t, viplab.WaitTimeout, "b has deleted its entries", func() bool {
		return !strings.Contains(shell(t, b.Namespace, "cat /proc/net/nf_conntrack"), "dport=5000 ")
	})
	lab.LAN.Heal(t, a.Namespace, viplab.Interface)
	lab.AwaitSettled(t)
	lab.MoveAllVIPs(t, a)
	lab.awaitCopies(t, b, services)

	if n := b.CountTracked(t, flows); n > 0 {
		t.Errorf("b has copies of %d flows of its own clients", n)
	}
	for _, f := range flows {
		if err := f.RoundTrip(t.Context()); err != nil {
			t.Errorf("%s gets no response from %s: %v", f.LocalAddr(), f.RemoteAddr(), err)
		}
	}
}

// One of the clients is routed, like a virtual machine. The other is masqueraded, like a container.
func testUDPClientsBehindAStandby(t *testing.T, proxy *viplab.Proxy) {
	lab, a, b := newPairWithPool(t, proxy)
	lab.NewPods(t, 50)
	greetOnAllAddresses(t, b.Namespace, 5000)
	guest := addClientBehind(t, b, a)
	guest.AddAddress(t, "eth0", netip.MustParsePrefix("198.51.100.3/24"))
	shell(t, b.Namespace, "nft 'table ip guests { chain out { type nat hook postrouting priority 110; "+
		"ip saddr 198.51.100.3 oifname eth0 masquerade; }; }'")
	lab.Start(t)
	services := []forward.Service{viplab.Service(model.UDP, pool4, 5000, 50)}
	lab.Serve(t, services...)
	lab.MoveAllVIPs(t, a)
	flows := []*viplab.Flow{
		connect(t, guest, netip.MustParseAddrPort("198.51.100.2:4002"), services[0]),
		connect(t, guest, netip.MustParseAddrPort("198.51.100.3:4003"), services[0]),
	}
	requireResponses := func(event string) {
		t.Helper()
		for _, f := range flows {
			if err := f.RoundTrip(t.Context()); err != nil {
				t.Fatalf("%s, %s gets no response: %v", event, f.LocalAddr(), err)
			}
		}
	}
	// The clients keep sending, or their entries would simply expire.
	moveTo := func(owner *viplab.Host, translatedByB int) {
		t.Helper()
		lab.MoveAllVIPs(t, owner)
		netns.Eventually(t, viplab.WaitTimeout, "only the owner translates the flows", func() bool {
			requireResponses("while " + owner.Name + " has the address")
			return b.CountTracked(t, flows) == translatedByB
		})
	}

	lab.LAN.Cut(t, a.Namespace, viplab.Interface)
	requireResponses("during the partition")
	lab.LAN.Heal(t, a.Namespace, viplab.Interface)
	lab.AwaitSettled(t)
	moveTo(a, 0)
	moveTo(b, len(flows))
	moveTo(a, 0)
	lab.awaitCopies(t, b, services)
	requireResponses("after the owner has sent its flows")

	// In a rolling upgrade, the process that takes the address is not the one that sees it leave.
	moveTo(b, len(flows))
	lab.awaitCopies(t, a, services)
	netns.Eventually(t, viplab.WaitTimeout, "a has no copies of these flows", func() bool { return a.CountTracked(t, flows) == 0 })
	b.StopVIP(t)
	b.StartVIP(t)
	lab.AwaitSettled(t)
	moveTo(a, 0)
	lab.awaitCopies(t, b, services)
	requireResponses("after a restart of their router's VIP process")
}

// A former owner still has the address while it drains, so its own clients depend on its rules.
func testUDPClientBeforeItsService(t *testing.T, proxy *viplab.Proxy) {
	lab, a, b := newPairWithPool(t, proxy)
	lab.NewPods(t, 50)
	greetOnAllAddresses(t, b.Namespace, 5000)
	lab.Start(t)
	other := viplab.Service(model.TCP, pool4, 5001, 50)
	lab.Serve(t, other)
	lab.MoveAllVIPs(t, b)
	connect(t, lab.Client, anySource, viplab.Service(model.TCP, viplab.Web4(), 5000)) // for b to drain
	lab.MoveAllVIPs(t, a)

	from, to := netip.AddrPortFrom(viplab.Address4(b.Number), 4000), viplab.Service(model.UDP, viplab.Web4(), 5000, 50)
	reached := make(chan error, 1)
	go func() {
		f, err := viplab.Dial(t.Context(), b.Namespace, from, to.Key)
		if err == nil {
			err = f.Close()
		}
		reached <- err
	}()
	netns.Eventually(t, viplab.WaitTimeout, "b tracks the first datagram", func() bool {
		return strings.Contains(shell(t, b.Namespace, "cat /proc/net/nf_conntrack"), "sport=4000 ")
	})
	lab.Serve(t, other, viplab.Service(model.UDP, netip.IPv4Unspecified(), 5000, 50))
	if err := <-reached; err != nil {
		t.Errorf("a client on b reaches no pod: %v", err)
	}
}

// The socket stands in for the stream process, and answers only before the change. That makes the flow look like one from behind the host.
func testUDPClientOfALocalProgram(t *testing.T, proxy *viplab.Proxy) {
	lab, a, b := newPairWithPool(t, proxy)
	lab.NewPods(t, 50)
	lab.Start(t)
	service := viplab.Service(model.UDP, pool4, 5000, 50)
	other := viplab.Service(model.TCP, pool4, 5001, 50) // hosts copy flows only once the kernel forwards a service
	lab.Serve(t, other, forward.Service{Key: service.Key, Local: true})
	lab.MoveAllVIPs(t, a)
	var socket *net.UDPConn
	err := a.Namespace.Do(func() (err error) {
		socket, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(service.Address))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = socket.Close() })
	go func() {
		if _, from, err := socket.ReadFrom(make([]byte, 64)); err == nil {
			_, _ = socket.WriteTo(fmt.Appendln(nil, service.Address, from), from) // the client reports a missing reply
		}
	}()
	flow := connect(t, lab.Client, anySource, service)

	lab.Serve(t, other, service)
	netns.Eventually(t, viplab.WaitTimeout, "the flow reaches a pod, and b has its copy", func() bool {
		return flow.RoundTrip(t.Context()) == nil && service.HasPeer(flow.Pod) && b.CountTracked(t, []*viplab.Flow{flow}) == 1
	})
}

// greetOnAllAddresses answers TCP in the format of a pod. Its UDP socket is silent, and only prevents ICMP errors.
func greetOnAllAddresses(t *testing.T, host *netns.Namespace, port int) {
	var tcp *net.TCPListener
	var udp *net.UDPConn
	err := host.Do(func() (err error) {
		if tcp, err = net.ListenTCP("tcp", &net.TCPAddr{Port: port}); err == nil {
			udp, err = net.ListenUDP("udp", &net.UDPAddr{Port: port})
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = tcp.Close(), udp.Close() })
	go func() {
		for conn, err := tcp.Accept(); err == nil; conn, err = tcp.Accept() {
			_, _ = fmt.Fprintln(conn, conn.LocalAddr(), conn.RemoteAddr()) // the client reports a missing line
			_ = conn.Close()
		}
	}()
}
