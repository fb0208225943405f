package arp_test

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"headgate/test/kit/netns"
	"headgate/vip/arp"
	"headgate/vip/ether"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	iface       = "eth0"
	waitTimeout = 10 * time.Second
)

var (
	vip           = netip.MustParseAddr("192.0.2.10")
	clientAddress = netip.MustParsePrefix("192.0.2.100/24")
)

// lab is a LAN of three network namespaces: the host under test (local), a second host that competes for the virtual IP address (rival),
// and a client. Only the client has an IPv4 address at the start.
type lab struct {
	t                    *testing.T
	lan                  *netns.LAN
	local, rival, client *netns.Namespace
}

func newLab(t *testing.T) *lab {
	t.Helper()
	l := &lab{t: t, lan: netns.NewLAN(t), local: netns.New(t), rival: netns.New(t), client: netns.New(t)}
	l.lan.Join(t, l.local, iface)
	l.lan.Join(t, l.rival, iface)
	l.lan.Join(t, l.client, iface, clientAddress)
	return l
}

func openLink(t *testing.T, n *netns.Namespace) *arp.Link {
	t.Helper()
	var link *arp.Link
	err := n.Do(func() (err error) {
		link, err = arp.Open(iface, slog.New(slog.DiscardHandler))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := link.Close(); err != nil {
			t.Error(err)
		}
	})
	return link
}

// resolveVIP makes the client look up the VIP with ARP, by sending a UDP datagram to it.
func (l *lab) resolveVIP() {
	l.t.Helper()
	err := l.client.Do(func() error {
		conn, err := net.Dial("udp", netip.AddrPortFrom(vip, 9).String())
		if err != nil {
			return err
		}
		defer func() { _ = conn.Close() }()
		_, err = conn.Write([]byte("x"))
		return err
	})
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l *lab) clientResolvesTo(n *netns.Namespace) bool {
	return l.client.Neighbour(l.t, iface, vip).String() == n.HardwareAddr(l.t, iface).String()
}

func announce(t *testing.T, link *arp.Link) {
	t.Helper()
	if err := link.Announce(vip); err != nil {
		t.Fatal(err)
	}
}

func TestAnnouncementUpdatesNeighbourCache(t *testing.T) {
	l := newLab(t)
	link := openLink(t, l.local)
	l.rival.AddAddress(t, iface, netip.PrefixFrom(vip, 32))
	l.resolveVIP()
	netns.Eventually(t, waitTimeout, "the client knows the rival", func() bool { return l.clientResolvesTo(l.rival) })
	// Move the VIP from the rival to the local host. The client must keep its old cache entry until the move is announced.
	l.local.AddAddress(t, iface, netip.PrefixFrom(vip, 32))
	l.rival.RemoveAddress(t, iface, netip.PrefixFrom(vip, 32))
	if !l.clientResolvesTo(l.rival) {
		t.Fatal("the client learned of the move without an announcement")
	}
	announce(t, link) // one packet must suffice; the client sends no further ARP request
	netns.Eventually(t, waitTimeout, "the client knows us", func() bool { return l.clientResolvesTo(l.local) })
}

// probeForOwner probes until a host responds, and returns that host's hardware address. It retries because a probe sends only
// two requests, and waits 20 ms for each. On a busy machine, that time can pass before the reply is read.
func probeForOwner(t *testing.T, link *arp.Link, ip netip.Addr) string {
	t.Helper()
	var ownerMAC net.HardwareAddr
	netns.Eventually(t, waitTimeout, "somebody answers", func() bool {
		responder, found, err := link.Probe(t.Context(), ip)
		if err != nil {
			t.Fatalf("probe: %v", err)
		}
		if hasResponder := responder != nil; found != hasResponder {
			t.Fatalf("probe: found is %t, but the responder is %q", found, responder)
		}
		ownerMAC = responder
		return found
	})
	return ownerMAC.String()
}

// expectRequests returns a channel that receives nil once the rival has seen count ARP requests for the VIP, or an error after a timeout.
func (l *lab) expectRequests(count int) <-chan error {
	l.t.Helper()
	var socket *ether.Socket
	err := l.rival.Do(func() (err error) {
		socket, err = ether.Open(iface, unix.ETH_P_ARP)
		return err
	})
	if err != nil {
		l.t.Fatal(err)
	}
	giveUp := time.AfterFunc(waitTimeout, func() { _ = socket.Close() })
	heard := make(chan error, 1)
	go func() {
		defer func() { _ = socket.Close() }()
		defer giveUp.Stop()
		frame := make([]byte, 2048)
		for count > 0 {
			n, err := socket.Receive(frame)
			if err != nil {
				heard <- err
				return
			}
			const targetIPStart, targetIPEnd = 38, 42 // the position of the ARP target address in an Ethernet frame
			if n >= targetIPEnd && [4]byte(frame[targetIPStart:targetIPEnd]) == vip.As4() {
				count--
			}
		}
		heard <- nil
	}()
	return heard
}

func TestProbe(t *testing.T) {
	l := newLab(t)
	link := openLink(t, l.local)
	probesSeen := l.expectRequests(2) // starts to listen, before the probe is sent
	ownerMAC, found, err := link.Probe(t.Context(), vip)
	if err != nil || found || ownerMAC != nil {
		t.Errorf("nobody has it, got %s, %t, %v", ownerMAC, found, err)
	}
	if err := <-probesSeen; err != nil {
		t.Errorf("want two probes, because the first may be lost: %v", err)
	}
	l.rival.AddAddress(t, iface, netip.PrefixFrom(vip, 32))
	mappedVIP := netip.AddrFrom16(vip.As16()) // ::ffff:192.0.2.10 must count as IPv4
	if got := probeForOwner(t, link, mappedVIP); got != l.rival.HardwareAddr(t, iface).String() {
		t.Errorf("answered by %s, want the rival", got)
	}
	// A probe must not report the local host's own address as in use.
	l.rival.RemoveAddress(t, iface, netip.PrefixFrom(vip, 32))
	l.local.AddAddress(t, iface, netip.PrefixFrom(vip, 32))
	ownerMAC, found, err = link.Probe(t.Context(), vip)
	if err != nil || found {
		t.Errorf("we have it, got %s, %t, %v", ownerMAC, found, err)
	}
}

func TestProbeFailsWhenCanceledDownOrClosed(t *testing.T) {
	l := newLab(t)
	link := openLink(t, l.local)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, _, err := link.Probe(ctx, vip); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want that it was canceled", err)
	}
	l.local.Down(t, iface)
	if _, _, err := link.Probe(t.Context(), vip); !errors.Is(err, unix.ENETDOWN) {
		t.Errorf("got %v, want that the network is down", err)
	}
	if err := link.Close(); err != nil {
		t.Error(err)
	}
	if _, _, err := link.Probe(t.Context(), vip); err == nil {
		t.Error("no error after Close")
	}
}

func awaitConflict(t *testing.T, link *arp.Link) arp.Conflict {
	t.Helper()
	select {
	case c := <-link.Conflicts():
		return c
	case <-time.After(waitTimeout):
		t.Fatal("no conflict was reported")
		return arp.Conflict{}
	}
}

func assertNoConflict(t *testing.T, link *arp.Link) {
	t.Helper()
	select {
	case c := <-link.Conflicts():
		t.Errorf("unexpected conflict: %+v", c)
	default:
	}
}

func TestConflicts(t *testing.T) {
	l := newLab(t)
	link, rivalLink := openLink(t, l.local), openLink(t, l.rival)
	secondVIP := netip.MustParseAddr("192.0.2.11")
	// Before Watch is called, no announcement is a conflict.
	announce(t, rivalLink)
	announce(t, link)
	l.awaitDelivery(link, rivalLink)
	assertNoConflict(t, link)

	link.Watch([]netip.Addr{vip, secondVIP})
	announce(t, link) // the host's own announcement is no conflict
	// The rival's probe is no conflict either.
	if _, _, err := rivalLink.Probe(t.Context(), vip); err != nil {
		t.Fatal(err)
	}
	l.awaitDelivery(link, rivalLink)
	assertNoConflict(t, link)

	// A flood of conflicts must not block the link while the channel is unread. The kernel drops packets when its buffer is full, so the
	// single announcement of the second VIP is sent before the flood.
	if err := rivalLink.Announce(secondVIP); err != nil {
		t.Fatal(err)
	}
	for range 500 {
		announce(t, rivalLink)
	}
	l.awaitDelivery(link, rivalLink)
	for range 2 { // the channel keeps only the latest conflict for each watched address
		c := awaitConflict(t, link)
		if c.HardwareAddr.String() != l.rival.HardwareAddr(t, iface).String() || time.Since(c.At) > waitTimeout {
			t.Errorf("conflict %+v, want the rival's", c)
		}
	}
	// After Watch(nil), announcements are no conflicts again.
	link.Watch(nil)
	announce(t, rivalLink)
	l.awaitDelivery(link, rivalLink)
	assertNoConflict(t, link)
}

// awaitDelivery waits until link has processed all packets that rivalLink has sent so far. The rival keeps announcing a marker address,
// while link probes for that address and takes an announcement as the reply. Packets arrive in order, so once link has seen the marker, it
// has also seen all earlier packets.
func (l *lab) awaitDelivery(link, rivalLink *arp.Link) {
	l.t.Helper()
	marker := netip.MustParseAddr("192.0.2.99")
	ctx, stop := context.WithCancel(l.t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for ctx.Err() == nil {
			_ = rivalLink.Announce(marker)
			select {
			case <-ctx.Done():
			case <-time.After(time.Millisecond):
			}
		}
	}()
	netns.Eventually(l.t, waitTimeout, "the marker is heard", func() bool {
		_, found, err := link.Probe(ctx, marker)
		return found && err == nil
	})
	stop()
	<-ended
}

func TestLinkSurvivesRecreatedInterface(t *testing.T) {
	l := newLab(t)
	link, rivalLink := openLink(t, l.local), openLink(t, l.rival)
	link.Watch([]netip.Addr{vip})
	if err := l.local.Netlink().LinkDel(l.local.Link(t, iface)); err != nil {
		t.Fatal(err)
	}
	if err := link.Announce(vip); !errors.Is(err, ether.ErrNoInterface) {
		t.Errorf("got %v, want ErrNoInterface", err)
	}
	// The link's reader checks for the interface every 100 ms. Let several checks fail, to prove that it keeps trying.
	time.Sleep(250 * time.Millisecond)
	l.lan.Join(t, l.local, iface)
	// The local link sends nothing here, so its reader must find the new interface on its own.
	netns.Eventually(t, waitTimeout, "a conflict on the new interface", func() bool {
		announce(t, rivalLink)
		select {
		case c := <-link.Conflicts():
			return c.IP == vip
		default:
			return false
		}
	})
	l.rival.AddAddress(t, iface, netip.PrefixFrom(vip, 32))
	if got := probeForOwner(t, link, vip); got != l.rival.HardwareAddr(t, iface).String() {
		t.Errorf("answered on the new interface by %s", got)
	}
}

func TestLinkSurvivesInterfaceDownAndUp(t *testing.T) {
	l := newLab(t)
	link, rivalLink := openLink(t, l.local), openLink(t, l.rival)
	link.Watch([]netip.Addr{vip})
	l.local.Down(t, iface)
	l.local.Up(t, iface)
	netns.Eventually(t, waitTimeout, "a conflict after the link came back", func() bool {
		announce(t, rivalLink)
		select {
		case <-link.Conflicts():
			return true
		default:
			return false
		}
	})
}

func TestChangedHardwareAddressIsAnnounced(t *testing.T) {
	l := newLab(t)
	link := openLink(t, l.local)
	l.local.AddAddress(t, iface, netip.PrefixFrom(vip, 32))
	l.resolveVIP()
	netns.Eventually(t, waitTimeout, "the client knows us", func() bool { return l.clientResolvesTo(l.local) })
	changed := net.HardwareAddr{0x02, 0xaa, 0xbb, 0xcc, 0xdd, 0xee}
	if err := l.local.Netlink().LinkSetHardwareAddr(l.local.Link(t, iface), changed); err != nil {
		t.Fatal(err)
	}
	link.Watch([]netip.Addr{vip})
	announce(t, link)
	netns.Eventually(t, waitTimeout, "the client knows the new address", func() bool {
		return l.client.Neighbour(t, iface, vip).String() == changed.String()
	})
	assertNoConflict(t, link)
}

func TestUnsuitableInterfacesAndAddressesAreRejected(t *testing.T) {
	n := netns.New(t)
	for name, want := range map[string]error{"lo": ether.ErrNotEthernet, "nosuchif": ether.ErrNoInterface, "": ether.ErrNoInterface} {
		err := n.Do(func() error {
			_, err := arp.Open(name, slog.New(slog.DiscardHandler))
			return err
		})
		if !errors.Is(err, want) {
			t.Errorf("%q: got %v, want %v", name, err, want)
		}
	}
	link := openLink(t, newLab(t).local)
	for _, ip := range []netip.Addr{{}, netip.MustParseAddr("2001:db8::1")} {
		if err := link.Announce(ip); !errors.Is(err, arp.ErrNotIPv4) {
			t.Errorf("announce %s: %v", ip, err)
		}
		if _, _, err := link.Probe(t.Context(), ip); !errors.Is(err, arp.ErrNotIPv4) {
			t.Errorf("probe %s: %v", ip, err)
		}
	}
}

// When a thousand addresses are announced in a burst, the other host must report a conflict for each of them.
func TestAThousandAnnouncements(t *testing.T) {
	l := newLab(t)
	link, rivalLink := openLink(t, l.local), openLink(t, l.rival)
	pending := map[netip.Addr]bool{}
	for i := range 1000 {
		pending[netip.AddrFrom4([4]byte{198, 51, byte(i >> 8), byte(i)})] = true
	}
	rivalLink.Watch(slices.Collect(maps.Keys(pending)))
	for len(pending) > 0 { // repeat the announcements that the kernel has dropped
		for ip := range pending {
			if err := link.Announce(ip); err != nil {
				t.Fatal(err)
			}
		}
		for more := true; more; {
			select {
			case c := <-rivalLink.Conflicts():
				delete(pending, c.IP)
			case <-time.After(10 * time.Millisecond):
				more = false
			}
		}
	}
}

// Virtual interfaces such as macvlan carry plain Ethernet frames, so probing must work on them too.
func TestProbeThroughMacvlan(t *testing.T) {
	l := newLab(t)
	parent := l.local.Link(t, iface)
	attributes := netlink.NewLinkAttrs()
	attributes.Name = "mac0"
	attributes.ParentIndex = parent.Attrs().Index
	if err := l.local.Netlink().LinkAdd(&netlink.Macvlan{LinkAttrs: attributes, Mode: netlink.MACVLAN_MODE_BRIDGE}); err != nil {
		t.Fatal(err)
	}
	l.local.Up(t, "mac0")
	l.rival.AddAddress(t, iface, netip.PrefixFrom(vip, 32))
	var link *arp.Link
	err := l.local.Do(func() (err error) {
		link, err = arp.Open("mac0", slog.New(slog.DiscardHandler))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = link.Close() }()
	if got := probeForOwner(t, link, vip); got != l.rival.HardwareAddr(t, iface).String() {
		t.Errorf("answered through a macvlan by %s", got)
	}
}

// By default, Linux answers ARP for a local address on every interface. A second port on the same network is not another machine.
func TestASecondPortOfTheHostIsNoRival(t *testing.T) {
	l := newLab(t)
	l.lan.Join(t, l.local, "eth1")
	l.local.AddAddress(t, "lo", netip.PrefixFrom(vip, 32))
	link := openLink(t, l.local)
	link.Watch([]netip.Addr{vip})
	if responder, found, err := link.Probe(t.Context(), vip); found || err != nil {
		t.Errorf("%s answers, and eth1 has %s: %v", responder, l.local.HardwareAddr(t, "eth1"), err)
	}
	assertNoConflict(t, link)

	l.rival.AddAddress(t, iface, netip.PrefixFrom(vip, 32))
	if got, want := probeForOwner(t, link, vip), l.rival.HardwareAddr(t, iface).String(); got != want {
		t.Errorf("%s answers, want the rival %s", got, want)
	}
}

// With keepalived's use_vmac, the master and the backups all have an interface with the same MAC address.
func TestAVirtualRouterIsARivalEvenIfTheHostHasItsMAC(t *testing.T) {
	const virtualMAC = "00:00:5e:00:01:33"
	l := newLab(t)
	for n, script := range map[*netns.Namespace]string{
		l.local: "ip link add vrrp.51 address " + virtualMAC + " up type veth",
		l.rival: "ip link set eth0 address " + virtualMAC,
	} {
		if out, err := n.Shell(script); err != nil {
			t.Fatal(err, out)
		}
	}
	l.rival.AddAddress(t, iface, netip.PrefixFrom(vip, 32))
	if got := probeForOwner(t, openLink(t, l.local), vip); got != virtualMAC {
		t.Errorf("%s answers, want %s", got, virtualMAC)
	}
}
