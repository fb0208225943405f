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

// This file has the scenarios with misconfigured hosts, foreign machines and changing interfaces.
// The "owner" is the edge host that holds the virtual IP address (VIP).

// A host that joins under the owner's name must not take the VIP, and its status must report the duplicate name.
func sameName(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	a, b := e.Hosts[0], e.Hosts[1]
	for _, h := range e.Hosts {
		h.StartProxy(t)
	}
	a.StartVIP(t)
	e.taken(t, a, "a start")
	time.Sleep(1500 * time.Millisecond) // the older host wins, but start times within one second cannot be told apart
	e.mark(t)
	b.GossipName = a.Name
	b.StartVIP(t)
	netns.Eventually(t, viplab.WaitTimeout, "the newcomer says that the name is taken", func() bool {
		s := b.Status(t)
		return !s.Ready && strings.Contains(strings.Join(s.Degraded, "\n"), a.Name)
	})
	time.Sleep(time.Second) // gives an unwanted move time to happen
	e.single(t, "two hosts have one name", 0)
	b.StopVIP(t)
	b.GossipName = b.Name
	b.StartVIP(t)
	e.Settled(t)
}

// A host with the wrong gossip key cannot talk to the owner. It must still detect on the link that the VIP is in use, and its status
// must report the key mismatch.
func wrongKey(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	a, b := e.Hosts[0], e.Hosts[1]
	for _, h := range e.Hosts {
		h.StartProxy(t)
	}
	a.StartVIP(t)
	e.taken(t, a, "a start")
	e.mark(t)
	right := b.Key
	b.Key = filepath.Join(b.Dir(), "other.key")
	e.WriteKey(t, b.Key)
	b.StartVIP(t)
	netns.Eventually(t, viplab.WaitTimeout, "the host says that its key is another one", func() bool {
		return strings.Contains(strings.Join(b.Status(t).Degraded, "\n"), "key")
	})
	time.Sleep(time.Second) // gives an unwanted move time to happen
	e.single(t, "a host has another key", 0)
	if s := b.Status(t); s.VIPs[0].Occupant != a.Namespace.HardwareAddr(t, viplab.Interface).String() {
		t.Errorf("occupant %q", s.VIPs[0].Occupant)
	}
	b.StopVIP(t)
	b.Key = right
	b.StartVIP(t)
	e.Settled(t)
}

func portTaken(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("")})
	a := e.Hosts[0]
	var taken net.Listener
	err := a.Namespace.Do(func() (err error) {
		taken, err = net.Listen("tcp", netip.AddrPortFrom(viplab.Address4(a.Number), 7946).String())
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = taken.Close() }()
	a.SpawnVIP(t)
	netns.Eventually(t, viplab.WaitTimeout, "the process gives up", func() bool { return !a.Running() })
	if log := a.Log(); !strings.Contains(log, "7946") || !strings.Contains(log, "in use") {
		t.Errorf("it says:\n%s", log)
	}
	if len(e.kernel.Holders(viplab.Web4())) > 0 {
		t.Error("it took the VIP")
	}
}

// forger is a foreign machine that can send ARP and NDP announcements for any address.
type attack struct {
	namespace *netns.Namespace
	arp       *arp.Link
	ndp       *ndp.Link
}

// foreignMachineNumber is the last part of the foreign machine's addresses.
const attacker = 66

func newAttack(t *testing.T, e *edge) *attack {
	t.Helper()
	a := &attack{namespace: e.Join(t, attacker)}
	log := slog.New(slog.DiscardHandler)
	err := a.namespace.Do(func() (err error) {
		if a.arp, err = arp.Open(viplab.Interface, log); err != nil {
			return err
		}
		a.ndp, err = ndp.Open(viplab.Interface, log)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(a.arp.Close(), a.ndp.Close()); err != nil {
			t.Error(err)
		}
	})
	return a
}

// The owner must report a forged announcement of its VIP, and correct it with an announcement of its own. The VIP must not move.
func forgedAnnouncements(t *testing.T, proxy *viplab.Proxy) {
	e := pair(t, proxy)
	owner := e.Settled(t)
	a := newAttack(t, e)
	mac := a.namespace.HardwareAddr(t, viplab.Interface)
	e.mark(t)
	for range 5 {
		if err := errors.Join(a.arp.Announce(viplab.Web4()), a.ndp.Announce(viplab.Web6())); err != nil {
			t.Fatal(err)
		}
		e.known(t, owner)
	}
	netns.Eventually(t, viplab.WaitTimeout, "the conflict is reported with the foreign MAC address", func() bool {
		v := owner.Status(t).VIPs[0]
		return v.Conflicts > 0 && v.Rival == mac.String()
	})
	if !strings.Contains(owner.Log(), "another machine announces a VIP") {
		t.Error("the conflict is not logged")
	}
	e.single(t, "announcements are forged", 0)
	e.recovered(t, "announcements are forged")
}

// heartbeatType is the EtherType of the heartbeats on the link.
const heartbeatType = 0x88b5

// frameRecorder captures the heartbeat frames that arrive on a socket.
type recorder struct {
	mu     sync.Mutex // guards frames
	frames [][]byte
}

func (r *recorder) run(s *ether.Socket) {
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

func (r *recorder) all() [][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.frames
}

// Neither replayed nor forged heartbeats may make a dead host look alive, or move the VIP.
func forgedHeartbeats(t *testing.T, proxy *viplab.Proxy) {
	e := pair(t, proxy)
	owner := e.Settled(t)
	other := e.Other(owner)
	machine := e.Join(t, attacker)
	var socket *ether.Socket
	if err := machine.Do(func() (err error) {
		socket, err = ether.Open(viplab.Interface, heartbeatType)
		return err
	}); err != nil {
		t.Fatal(err)
	}
	tape := &recorder{}
	var reader sync.WaitGroup
	reader.Go(func() { tape.run(socket) })
	t.Cleanup(func() {
		_ = socket.Close()
		reader.Wait()
	})
	netns.Eventually(t, viplab.WaitTimeout, "heartbeats are recorded", func() bool { return len(tape.all()) > 50 })
	e.mark(t)
	owner.KillBoth(t)
	e.taken(t, other, "the owner dies")
	frames := tape.all()
	for begun := time.Now(); time.Since(begun) < time.Second; {
		time.Sleep(5 * time.Millisecond) // limits the rate of the replayed frames
		for i, f := range frames[:50] {
			forged := append([]byte(nil), f...)
			if i%2 == 1 { // modify every second frame, which invalidates its authentication code
				binary.BigEndian.PutUint32(forged[len(forged)/2:], uint32(i)) //nolint:gosec // i is below 50
			}
			if err := socket.Send(forged); err != nil && !errors.Is(err, unix.ENOBUFS) {
				t.Fatal(err)
			}
		}
		if p := other.Status(t).Members[0]; p.Alive {
			t.Fatalf("recordings brought %s back: %+v", p.Host, p)
		}
	}
	e.came(t, "heartbeats are replayed", 1)
	if len(other.Status(t).Strangers) == 0 {
		t.Error("the status lists no rejected sender, so the forged frames were not seen")
	}
	owner.StartProxy(t)
	owner.StartVIP(t)
	e.Settled(t)
}

// If a foreign machine already uses the VIP, no host may take it, and the status must name that machine's MAC address.
// Once the machine releases the address, a host must take it.
func foreignMachine(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("")})
	machine := e.Join(t, attacker)
	addresses := []netip.Prefix{netip.PrefixFrom(viplab.Web4(), 32), netip.PrefixFrom(viplab.Web6(), 128)}
	for _, a := range addresses {
		machine.AddAddress(t, viplab.Interface, a)
	}
	e.mark(t)
	for _, h := range e.Hosts {
		h.StartProxy(t)
		h.StartVIP(t)
	}
	mac := machine.HardwareAddr(t, viplab.Interface).String()
	netns.Eventually(t, viplab.WaitTimeout, "a host says who has the VIP", func() bool {
		for _, h := range e.Hosts {
			if s := h.Status(t); s.VIPs[0].Occupant == mac && strings.Contains(strings.Join(s.Degraded, "\n"), mac) {
				return true
			}
		}
		return false
	})
	e.single(t, "a foreign machine has the VIP", 0)
	for _, a := range addresses {
		machine.RemoveAddress(t, viplab.Interface, a)
	}
	e.Settled(t)
}

func addressDeleted(t *testing.T, proxy *viplab.Proxy) {
	e := pair(t, proxy)
	owner := e.Settled(t)
	e.mark(t)
	for _, a := range []netip.Prefix{netip.PrefixFrom(viplab.Web4(), 32), netip.PrefixFrom(viplab.Web6(), 128)} {
		owner.Namespace.RemoveAddress(t, viplab.Interface, a)
	}
	netns.Eventually(t, viplab.WaitTimeout, "both addresses were removed and added again", func() bool {
		return len(e.kernel.Events(t, viplab.Web4(), e.marked)) >= 2 && len(e.kernel.Events(t, viplab.Web6(), e.marked)) >= 2
	})
	e.taken(t, owner, "somebody deleted the addresses")
	e.single(t, "somebody deleted the addresses", 1)
	e.recovered(t, "somebody deleted the addresses")
	if !strings.Contains(owner.Log(), "somebody else removed an address") {
		t.Error("the removal is not logged")
	}
}

// The test imitates systemd-networkd, which removes all addresses from an interface and adds only its own again. The VIP must come back.
func reconfigured(t *testing.T, proxy *viplab.Proxy) {
	e := pair(t, proxy)
	owner := e.Settled(t)
	n := owner.Namespace
	for range 3 {
		e.mark(t)
		for _, a := range n.Addresses(t, viplab.Interface) {
			n.RemoveAddress(t, viplab.Interface, a)
		}
		n.AddAddress(t, viplab.Interface, netip.PrefixFrom(viplab.Address4(owner.Number), 24))
		n.AddAddress(t, viplab.Interface, netip.PrefixFrom(viplab.Address6(owner.Number), 64))
		e.known(t, e.Settled(t))
		owner = e.Settled(t)
		n = owner.Namespace
	}
}

func interfaceMadeAnew(t *testing.T, proxy *viplab.Proxy) {
	e := pair(t, proxy)
	owner := e.Settled(t)
	other := e.Other(owner)
	e.mark(t)
	if err := owner.Namespace.Netlink().LinkDel(owner.Namespace.Link(t, viplab.Interface)); err != nil {
		t.Fatal(err)
	}
	e.taken(t, other, "the interface is gone")
	e.recovered(t, "the interface is gone")
	e.LAN.Join(t, owner.Namespace, viplab.Interface,
		netip.PrefixFrom(viplab.Address4(owner.Number), 24), netip.PrefixFrom(viplab.Address6(owner.Number), 64))
	e.Settled(t)
	other.Order(t, "move", vipclient.Order{VIP: "web", Host: owner.Name})
	e.taken(t, owner, "a move to the new interface")
	e.known(t, owner)
}

func interfaceRenamed(t *testing.T, proxy *viplab.Proxy) {
	e := pair(t, proxy)
	owner := e.Settled(t)
	other := e.Other(owner)
	e.mark(t)
	rename(t, owner.Namespace, viplab.Interface, "other0")
	netns.Eventually(t, viplab.WaitTimeout, "the other one has the VIP", func() bool { return e.has(other) })
	e.recovered(t, "the interface is renamed")
	e.taken(t, other, "the interface is renamed")
	rename(t, owner.Namespace, "other0", viplab.Interface)
	e.Settled(t)
	e.known(t, e.Settled(t))
}

// renameInterface renames an interface. That requires setting it down, which removes its IPv6 addresses, so they are added again.
func rename(t *testing.T, n *netns.Namespace, from, to string) {
	t.Helper()
	var own []netip.Prefix
	for _, a := range n.Addresses(t, from) {
		if a.Addr().Is6() && a.Bits() < 128 {
			own = append(own, a)
		}
	}
	n.Down(t, from)
	if err := n.Netlink().LinkSetName(n.Link(t, from), to); err != nil {
		t.Fatal(err)
	}
	n.Up(t, to)
	for _, a := range own {
		n.AddAddress(t, to, a)
	}
}

func smallMTU(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	for _, h := range e.Hosts {
		mtu(t, h.Namespace, 1280)
	}
	mtu(t, e.Client, 1280)
	e.Start(t)
	e.ask(t)
	owner := e.Settled(t)
	owner.StopVIP(t)
	e.taken(t, e.Other(owner), "a stop")
	e.unnoticed(t, "a stop with an MTU of 1280")
}

func mtu(t *testing.T, n *netns.Namespace, bytes int) {
	t.Helper()
	if err := n.Netlink().LinkSetMTU(n.Link(t, viplab.Interface), bytes); err != nil {
		t.Fatal(err)
	}
}

// Hosts without an IPv4 address of their own must still be able to share IPv4 and IPv6 VIPs.
func ipv6Only(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true"), NoIPv4: true})
	e.Start(t)
	owner := e.Settled(t)
	e.taken(t, owner, "a start")
	client := viplab.NewClient(t, e.Client, viplab.Web6(), 4*time.Millisecond)
	e.clients = []*viplab.Client{client}
	e.served(t)
	e.mark(t)
	owner.KillBoth(t)
	e.taken(t, e.Other(owner), "everything is killed")
	e.recovered(t, "everything is killed")
}
