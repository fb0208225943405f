package vip

import (
	"encoding/binary"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/api/vipclient"
	"headgate/test/kit/netns"
	"headgate/test/kit/viplab"
	"headgate/vip/arp"
	"headgate/vip/ether"
	"headgate/vip/ndp"
)

// A host that joins under the owner's name must not take the VIP, and its status must report the duplicate name.
func testDuplicateHostName(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	a, b := lab.Hosts[0], lab.Hosts[1]
	for _, h := range lab.Hosts {
		h.StartProxy(t)
	}
	a.StartVIP(t)
	lab.awaitSoleOwner(t, a, "a start")
	// Of two hosts with one name, the one that started first wins. Start times within one second cannot be told apart, so b must wait.
	time.Sleep(1500 * time.Millisecond)
	lab.beginObservation(t)
	b.GossipName = a.Name
	b.StartVIP(t)
	netns.Eventually(t, viplab.WaitTimeout, "the newcomer says that the name is taken", func() bool {
		s := b.Status(t)
		return !s.Ready && strings.Contains(strings.Join(s.Degraded, "\n"), a.Name)
	})
	time.Sleep(time.Second) // gives an unwanted move time to happen
	lab.assertTakeoversWithoutOverlap(t, "two hosts have one name", 0)
	b.StopVIP(t)
	b.GossipName = b.Name
	b.StartVIP(t)
	lab.AwaitSettled(t)
}

// A host with the wrong gossip key cannot talk to the owner. It must still detect on the link that the VIP is in use, and its status
// must report the key mismatch.
func testWrongGossipKey(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	a, b := lab.Hosts[0], lab.Hosts[1]
	for _, h := range lab.Hosts {
		h.StartProxy(t)
	}
	a.StartVIP(t)
	lab.awaitSoleOwner(t, a, "a start")
	lab.beginObservation(t)
	correctKey := b.KeyFile
	b.KeyFile = filepath.Join(b.Dir(), "other.key")
	lab.WriteKey(t, b.KeyFile)
	b.StartVIP(t)
	netns.Eventually(t, viplab.WaitTimeout, "the host says that its key is another one", func() bool {
		return strings.Contains(strings.Join(b.Status(t).Degraded, "\n"), "key")
	})
	time.Sleep(time.Second) // gives an unwanted move time to happen
	lab.assertTakeoversWithoutOverlap(t, "a host has another key", 0)
	if s := b.Status(t); s.VIPs[0].OccupantMAC != a.Namespace.HardwareAddr(t, viplab.Interface).String() {
		t.Errorf("occupant %q", s.VIPs[0].OccupantMAC)
	}
	b.StopVIP(t)
	b.KeyFile = correctKey
	b.StartVIP(t)
	lab.AwaitSettled(t)
}

// If another program listens on the gossip port, the VIP process must exit with an error that names the port, and must not take the VIP.
func testGossipPortInUse(t *testing.T, proxy *viplab.Proxy) {
	const gossipPort = 7946
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("")})
	a := lab.Hosts[0]
	var listener net.Listener
	err := a.Namespace.Do(func() (err error) {
		listener, err = net.Listen("tcp", netip.AddrPortFrom(viplab.Address4(a.Number), gossipPort).String())
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = listener.Close() }()
	a.SpawnVIP(t)
	netns.Eventually(t, viplab.WaitTimeout, "the process gives up", func() bool { return !a.Running() })
	if log := a.Log(); !strings.Contains(log, "7946") || !strings.Contains(log, "in use") {
		t.Errorf("it says:\n%s", log)
	}
	if len(lab.addressWatcher.Holders(viplab.Web4())) > 0 {
		t.Error("it took the VIP")
	}
}

// forger is a foreign machine that can send ARP and NDP announcements for any address.
type forger struct {
	namespace *netns.Namespace
	arp       *arp.Link
	ndp       *ndp.Link
}

const foreignMachineNumber = 66

func newForger(t *testing.T, lab *failoverLab) *forger {
	t.Helper()
	rogue := &forger{namespace: lab.Join(t, foreignMachineNumber)}
	log := slog.New(slog.DiscardHandler)
	err := rogue.namespace.Do(func() (err error) {
		if rogue.arp, err = arp.Open(viplab.Interface, log); err != nil {
			return err
		}
		rogue.ndp, err = ndp.Open(viplab.Interface, log)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(rogue.arp.Close(), rogue.ndp.Close()); err != nil {
			t.Error(err)
		}
	})
	return rogue
}

// The owner must report a forged announcement of its VIP, and correct it with an announcement of its own. The VIP must not move.
func testForgedAnnouncements(t *testing.T, proxy *viplab.Proxy) {
	lab := startPair(t, proxy)
	owner := lab.AwaitSettled(t)
	rogue := newForger(t, lab)
	mac := rogue.namespace.HardwareAddr(t, viplab.Interface)
	lab.beginObservation(t)
	for range 5 {
		if err := errors.Join(rogue.arp.Announce(viplab.Web4()), rogue.ndp.Announce(viplab.Web6())); err != nil {
			t.Fatal(err)
		}
		lab.awaitClientsServedBy(t, owner)
	}
	netns.Eventually(t, viplab.WaitTimeout, "the conflict is reported with the foreign MAC address", func() bool {
		v := owner.Status(t).VIPs[0]
		return v.Conflicts > 0 && v.RivalMAC == mac.String()
	})
	if !strings.Contains(owner.Log(), "another machine announces a VIP") {
		t.Error("the conflict is not logged")
	}
	lab.assertTakeoversWithoutOverlap(t, "announcements are forged", 0)
	lab.assertClientsRecovered(t, "announcements are forged")
}

// heartbeatType is the EtherType of the heartbeats on the link.
const heartbeatType = 0x88b5

type frameRecorder struct {
	mu     sync.Mutex // guards frames
	frames [][]byte
}

func (r *frameRecorder) run(s *ether.Socket) {
	b := make([]byte, 2048)
	for {
		n, err := s.Receive(b)
		if err != nil {
			return
		}
		r.mu.Lock()
		r.frames = append(r.frames, append([]byte(nil), b[:n]...))
		r.mu.Unlock()
	}
}

func (r *frameRecorder) all() [][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.frames
}

// Neither replayed nor forged heartbeats may make a dead host look alive, or move the VIP.
func testForgedHeartbeats(t *testing.T, proxy *viplab.Proxy) {
	lab := startPair(t, proxy)
	owner := lab.AwaitSettled(t)
	other := lab.Other(owner)
	machine := lab.Join(t, foreignMachineNumber)
	var socket *ether.Socket
	if err := machine.Do(func() (err error) {
		socket, err = ether.Open(viplab.Interface, heartbeatType)
		return err
	}); err != nil {
		t.Fatal(err)
	}
	capture := &frameRecorder{}
	var reader sync.WaitGroup
	reader.Go(func() { capture.run(socket) })
	t.Cleanup(func() {
		_ = socket.Close()
		reader.Wait()
	})
	netns.Eventually(t, viplab.WaitTimeout, "heartbeats are recorded", func() bool { return len(capture.all()) > 50 })
	lab.beginObservation(t)
	owner.KillVIPAndProxy(t)
	lab.awaitSoleOwner(t, other, "the owner dies")
	frames := capture.all()
	for begun := time.Now(); time.Since(begun) < time.Second; {
		time.Sleep(5 * time.Millisecond) // limits the rate of the replayed frames
		for i, f := range frames[:50] {
			forged := append([]byte(nil), f...)
			if i%2 == 1 { // modify every second frame, which invalidates its authentication code
				binary.BigEndian.PutUint32(forged[len(forged)/2:], uint32(i))
			}
			if err := socket.Send(forged); err != nil && !errors.Is(err, unix.ENOBUFS) {
				t.Fatal(err)
			}
		}
		if p := other.Status(t).Members[0]; p.Alive { // the only other member is the killed owner
			t.Fatalf("recordings brought %s back: %+v", p.Host, p)
		}
	}
	lab.assertTakeovers(t, "heartbeats are replayed", 1) // only the takeover after the owner's death
	if len(other.Status(t).RejectedSenders) == 0 {
		t.Error("the status lists no rejected sender, so the forged frames were not seen")
	}
	owner.StartProxy(t)
	owner.StartVIP(t)
	lab.AwaitSettled(t)
}

// If a foreign machine already uses the VIP, no host may take it, and the status must name that machine's MAC address.
// Once the machine releases the address, a host must take it.
func testVIPUsedByForeignMachine(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("")})
	machine := lab.Join(t, foreignMachineNumber)
	addresses := []netip.Prefix{netip.PrefixFrom(viplab.Web4(), 32), netip.PrefixFrom(viplab.Web6(), 128)}
	for _, a := range addresses {
		machine.AddAddress(t, viplab.Interface, a)
	}
	lab.beginObservation(t)
	for _, h := range lab.Hosts {
		h.StartProxy(t)
		h.StartVIP(t)
	}
	mac := machine.HardwareAddr(t, viplab.Interface).String()
	netns.Eventually(t, viplab.WaitTimeout, "a host says who has the VIP", func() bool {
		for _, h := range lab.Hosts {
			if s := h.Status(t); s.VIPs[0].OccupantMAC == mac && strings.Contains(strings.Join(s.Degraded, "\n"), mac) {
				return true
			}
		}
		return false
	})
	lab.assertTakeoversWithoutOverlap(t, "a foreign machine has the VIP", 0)
	for _, a := range addresses {
		machine.RemoveAddress(t, viplab.Interface, a)
	}
	lab.AwaitSettled(t)
}

// If another program deletes the VIP from the owner's interface, the owner must add it again, and log what has happened.
func testDeletedAddressIsRestored(t *testing.T, proxy *viplab.Proxy) {
	lab := startPair(t, proxy)
	owner := lab.AwaitSettled(t)
	lab.beginObservation(t)
	for _, a := range []netip.Prefix{netip.PrefixFrom(viplab.Web4(), 32), netip.PrefixFrom(viplab.Web6(), 128)} {
		owner.Namespace.RemoveAddress(t, viplab.Interface, a)
	}
	netns.Eventually(t, viplab.WaitTimeout, "both addresses were removed and added again", func() bool {
		return len(lab.addressWatcher.Events(t, viplab.Web4(), lab.observedSince)) >= 2 &&
			len(lab.addressWatcher.Events(t, viplab.Web6(), lab.observedSince)) >= 2
	})
	lab.awaitSoleOwner(t, owner, "somebody deleted the addresses")
	lab.assertTakeoversWithoutOverlap(t, "somebody deleted the addresses", 1) // the owner has added the addresses again
	lab.assertClientsRecovered(t, "somebody deleted the addresses")
	if !strings.Contains(owner.Log(), "somebody else removed an address") {
		t.Error("the removal is not logged")
	}
}

// The test imitates systemd-networkd, which removes all addresses from an interface and adds only its own again. The VIP must come back.
func testInterfaceReconfigured(t *testing.T, proxy *viplab.Proxy) {
	lab := startPair(t, proxy)
	owner := lab.AwaitSettled(t)
	for range 3 {
		ownerNamespace := owner.Namespace
		lab.beginObservation(t)
		for _, a := range ownerNamespace.Addresses(t, viplab.Interface) {
			ownerNamespace.RemoveAddress(t, viplab.Interface, a)
		}
		ownerNamespace.AddAddress(t, viplab.Interface, netip.PrefixFrom(viplab.Address4(owner.Number), 24))
		ownerNamespace.AddAddress(t, viplab.Interface, netip.PrefixFrom(viplab.Address6(owner.Number), 64))
		lab.awaitClientsServedBy(t, lab.AwaitSettled(t))
		owner = lab.AwaitSettled(t) // the VIP may have moved, and the next round must reconfigure its current owner
	}
}

// The owner's interface is deleted, so the other host must take the VIP. Once the interface is created again, the VIP can move back.
func testInterfaceRecreated(t *testing.T, proxy *viplab.Proxy) {
	lab := startPair(t, proxy)
	owner := lab.AwaitSettled(t)
	other := lab.Other(owner)
	lab.beginObservation(t)
	if err := owner.Namespace.Netlink().LinkDel(owner.Namespace.Link(t, viplab.Interface)); err != nil {
		t.Fatal(err)
	}
	lab.awaitSoleOwner(t, other, "the interface is gone")
	lab.assertClientsRecovered(t, "the interface is gone")
	lab.LAN.Join(t, owner.Namespace, viplab.Interface,
		netip.PrefixFrom(viplab.Address4(owner.Number), 24), netip.PrefixFrom(viplab.Address6(owner.Number), 64))
	lab.AwaitSettled(t)
	other.SendCommand(t, "move", vipclient.Order{VIP: "web", Host: owner.Name})
	lab.awaitSoleOwner(t, owner, "a move to the new interface")
	if got := owner.Namespace.ReadSysctl(t, "net/ipv4/conf/"+viplab.Interface+"/promote_secondaries") +
		owner.Namespace.ReadSysctl(t, "net/ipv4/conf/"+viplab.Interface+"/arp_ignore"); got != "11" {
		t.Errorf("promote_secondaries and arp_ignore of the new interface are %q, want 1 for both", got)
	}
	lab.awaitClientsServedBy(t, owner)
}

// The owner's interface gets a name that the configuration does not list, so the other host must take the VIP.
func testInterfaceRenamed(t *testing.T, proxy *viplab.Proxy) {
	lab := startPair(t, proxy)
	owner := lab.AwaitSettled(t)
	other := lab.Other(owner)
	lab.beginObservation(t)
	renameInterface(t, owner.Namespace, viplab.Interface, "other0")
	netns.Eventually(t, viplab.WaitTimeout, "the other one has the VIP", func() bool { return lab.holdsVIP(other) })
	lab.assertClientsRecovered(t, "the interface is renamed")
	lab.awaitSoleOwner(t, other, "the interface is renamed")
	renameInterface(t, owner.Namespace, "other0", viplab.Interface)
	lab.AwaitSettled(t)
	lab.awaitClientsServedBy(t, lab.AwaitSettled(t))
}

// renameInterface renames an interface. That requires setting it down, which removes its IPv6 addresses, so they are added again.
func renameInterface(t *testing.T, n *netns.Namespace, from, to string) {
	t.Helper()
	var ipv6Addresses []netip.Prefix
	for _, a := range n.Addresses(t, from) {
		if a.Addr().Is6() && a.Bits() < 128 { // skips the VIP, which is a /128
			ipv6Addresses = append(ipv6Addresses, a)
		}
	}
	n.Down(t, from)
	if err := n.Netlink().LinkSetName(n.Link(t, from), to); err != nil {
		t.Fatal(err)
	}
	n.Up(t, to)
	for _, a := range ipv6Addresses {
		n.AddAddress(t, to, a)
	}
}

// A graceful handover must lose no request with an MTU of 1280 bytes, the minimum for IPv6.
func testSmallMTU(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	for _, h := range lab.Hosts {
		setMTU(t, h.Namespace, 1280)
	}
	setMTU(t, lab.Client, 1280)
	lab.Start(t)
	lab.startClients(t)
	owner := lab.AwaitSettled(t)
	owner.StopVIP(t)
	lab.awaitSoleOwner(t, lab.Other(owner), "a stop")
	lab.assertNoRequestFailed(t, "a stop with an MTU of 1280")
}

func setMTU(t *testing.T, n *netns.Namespace, bytes int) {
	t.Helper()
	if err := n.Netlink().LinkSetMTU(n.Link(t, viplab.Interface), bytes); err != nil {
		t.Fatal(err)
	}
}

// Hosts without an IPv4 address of their own must still be able to share IPv4 and IPv6 VIPs.
func testIPv6OnlyHosts(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true"), NoIPv4: true})
	lab.Start(t)
	owner := lab.AwaitSettled(t)
	lab.awaitSoleOwner(t, owner, "a start")
	const requestInterval = 4 * time.Millisecond
	client := viplab.NewClient(t, lab.Client, viplab.Web6(), requestInterval)
	lab.clients = []*viplab.Client{client}
	lab.awaitClientsServed(t)
	lab.beginObservation(t)
	owner.KillVIPAndProxy(t)
	lab.awaitSoleOwner(t, lab.Other(owner), "everything is killed")
	lab.assertClientsRecovered(t, "everything is killed")
}
