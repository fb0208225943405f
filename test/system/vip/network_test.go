package vip

import (
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"headgate/api/vipclient"
	"headgate/test/kit/netns"
	"headgate/test/kit/viplab"
)

// This file has the scenarios with network faults between two edge hosts. The "owner" is the host that holds the virtual IP address (VIP).

func linkDown(t *testing.T, proxy *viplab.Proxy) {
	e := pair(t, proxy)
	owner := e.Settled(t)
	other := e.Other(owner)
	e.mark(t)
	e.LAN.Unplug(t, owner.Namespace, viplab.Interface)
	netns.Eventually(t, viplab.WaitTimeout, "the carrier is gone", func() bool {
		return owner.Namespace.Link(t, viplab.Interface).Attrs().RawFlags&syscall.IFF_RUNNING == 0
	})
	e.taken(t, other, "the link is down")
	e.recovered(t, "the link is down")
	e.LAN.Plug(t, owner.Namespace, viplab.Interface)
	e.Settled(t)
	e.known(t, other)
	e.came(t, "the link was down", 1)
}

// The owner's cable drops all frames, but the link stays up. Neither host can tell who is isolated, so both hold the VIP.
// After the repair, only the new owner may keep it, and the client's neighbor cache must point to that host.
func cutAndHeal(t *testing.T, proxy *viplab.Proxy) {
	e := pair(t, proxy)
	owner := e.Settled(t)
	other := e.Other(owner)
	e.mark(t)
	e.LAN.Cut(t, owner.Namespace, viplab.Interface)
	netns.Eventually(t, viplab.WaitTimeout, "the other one has the VIP, too", func() bool { return e.has(other) })
	e.recovered(t, "a silent cut")
	if !e.has(owner) {
		t.Error("the isolated owner released its addresses, although it knew of no host that could take them")
	}
	e.mark(t)
	e.LAN.Heal(t, owner.Namespace, viplab.Interface)
	e.taken(t, other, "the cut is healed")
	e.Settled(t)
	e.known(t, other)
	e.recovered(t, "the cut is healed")
	e.came(t, "the cut is healed", 0)
}

// A firewall blocks heartbeats and gossip, but not ARP. The other host must see through ARP that the VIP is still in use, and not take it.
func blocked(t *testing.T, proxy *viplab.Proxy) {
	e := pair(t, proxy)
	owner := e.Settled(t)
	other := e.Other(owner)
	e.mark(t)
	walls := viplab.Both(t, owner, other, viplab.Heartbeats)
	netns.Eventually(t, viplab.WaitTimeout, "each host considers the other dead", func() bool {
		return !owner.Status(t).Members[0].Alive && !other.Status(t).Members[0].Alive
	})
	time.Sleep(2 * time.Second) // gives an unwanted move time to happen
	for _, w := range walls {
		w.Dropped(t)
	}
	e.unnoticed(t, "heartbeats are blocked")
	e.single(t, "heartbeats are blocked", 0)
	if s := other.Status(t); s.VIPs[0].Owner != "" || s.VIPs[0].Occupant == "" || len(s.Degraded) == 0 {
		t.Errorf("the other one says: owner %q, occupant %q, %q", s.VIPs[0].Owner, s.VIPs[0].Occupant, s.Degraded)
	}
	for _, w := range walls {
		w.Open(t)
	}
	if now := e.Settled(t); now != owner {
		t.Errorf("%s has the VIP after the heal, want %s", now.Name, owner.Name)
	}
	time.Sleep(time.Second) // gives an unwanted move time to happen
	e.single(t, "heartbeats pass again", 0)
}

// startPairOnSwitch starts two hosts on a simulated switch that can drop, duplicate and delay frames.
func onSwitch(t *testing.T, proxy *viplab.Proxy) *edge {
	t.Helper()
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true"), Switch: true})
	for _, h := range e.Hosts {
		// Slow down failure detection. The switch runs in the test process, which a busy machine can stall for a while.
		h.Settings = append(h.Settings, "heartbeat: 200ms", "misses: 5")
	}
	e.Start(t)
	return e
}

func end(h *viplab.Host) netns.End {
	return netns.End{Namespace: h.Namespace, Interface: viplab.Interface}
}

// All frames from the owner to the other host are lost, including ARP replies. The other host must assume that the owner is dead, and
// take the VIP. The owner still receives frames and gives the VIP up, so exactly one host must end up with it.
func oneWay(t *testing.T, proxy *viplab.Proxy) {
	e := onSwitch(t, proxy)
	owner := e.Settled(t)
	other := e.Other(owner)
	e.mark(t)
	e.Switch.Set(end(owner), end(other), netns.Fault{Cut: true})
	netns.Eventually(t, viplab.WaitTimeout, "the other one hears nothing", func() bool { return !other.Status(t).Members[0].Alive })
	if !owner.Status(t).Members[0].Alive {
		t.Error("the owner does not hear the other one")
	}
	time.Sleep(2 * time.Second) // time for the other one to take the VIP
	netns.Eventually(t, viplab.WaitTimeout, "there is one owner", func() bool { return e.alone(owner) || e.alone(other) })
	e.Switch.Set(end(owner), end(other), netns.Fault{})
	e.taken(t, e.Settled(t), "the cut is repaired")
}

func lossAndDuplicates(t *testing.T, proxy *viplab.Proxy) {
	e := onSwitch(t, proxy)
	owner := e.Settled(t)
	other := e.Other(owner)
	bad := netns.Fault{Loss: 0.2, Duplicate: 0.2, Delay: 3 * time.Millisecond}
	e.mark(t)
	e.Switch.Set(end(owner), end(other), bad)
	e.Switch.Set(end(other), end(owner), bad)
	time.Sleep(5 * time.Second) // gives an unwanted move time to happen
	e.single(t, "a fifth is lost and a fifth comes twice", 0)
	old := uint64(0)
	for _, d := range other.Status(t).Detectors[0].Detectors {
		old += d.Old
	}
	if old == 0 {
		t.Error("no duplicate was seen: the fault took no effect")
	}
	// A planned move must also work over this link.
	owner.StopVIP(t)
	e.taken(t, other, "a stop over a bad cable")
	e.came(t, "a stop over a bad cable", 1)
}

// The VIP must not move while other processes saturate the CPU.
func busy(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	e.Start(t)
	const hogs = 8
	for range hogs {
		hog := exec.CommandContext(t.Context(), "/bin/sh", "-c", "while :; do :; done")
		if err := hog.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			_ = hog.Process.Kill()
			_ = hog.Wait()
		})
	}
	e.mark(t)
	time.Sleep(5 * time.Second) // gives an unwanted move time to happen
	e.single(t, "eight processes want the CPU", 0)
	for _, h := range e.Hosts {
		for _, p := range h.Status(t).Detectors {
			if p.Crashes > 0 {
				t.Errorf("%s took %s for crashed", h.Name, p.Host)
			}
		}
	}
}

// To save public addresses, hosts may have no IPv4 address except the VIP, which is then configured with a prefix length.
// ARP must still work, even with arp_ignore=2. A planned move must break no connection, and the hosts must keep their default routes.
func onlyAddress(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{
		Hosts: []string{"a", "b"}, NoIPv4: true,
		VIPs: []viplab.VIP{
			{Name: "web", Addresses: []string{viplab.Web4().String() + "/24", viplab.Web6().String()}, Settings: "nopreempt: true"},
		},
	})
	e.Client.AddAddress(t, viplab.Interface, netip.PrefixFrom(viplab.Address4(222), 24))
	gateway := viplab.Address4(222)
	hasRoute := func(h *viplab.Host) bool {
		routes, err := h.Namespace.Netlink().RouteList(h.Namespace.Link(t, viplab.Interface), netlink.FAMILY_V4)
		if err != nil {
			t.Fatal(err)
		}
		return slices.ContainsFunc(routes, func(r netlink.Route) bool { return r.Gw.Equal(gateway.AsSlice()) })
	}
	for _, h := range e.Hosts {
		h.Namespace.Sysctl(t, "net/ipv4/conf/"+viplab.Interface+"/arp_ignore", "2") // the VIP must also work on a host hardened like this
		if err := h.Namespace.Netlink().RouteAdd(&netlink.Route{
			LinkIndex: h.Namespace.Link(t, viplab.Interface).Attrs().Index, Gw: gateway.AsSlice(), Flags: int(netlink.FLAG_ONLINK),
			Dst: &net.IPNet{IP: net.IPv4zero, Mask: net.CIDRMask(0, 32)},
		}); err != nil {
			t.Fatal(err)
		}
	}
	e.Start(t)
	e.ask(t)
	for range 3 {
		const open = 10
		owner := e.Settled(t)
		other := e.Other(owner)
		flows := viplab.OpenFlows(t, e.Client, viplab.Web4(), open)
		e.known(t, owner)
		e.mark(t)
		owner.Order(t, "move", vipclient.Order{VIP: "web", Host: other.Name})
		e.taken(t, other, "a move")
		e.unnoticed(t, "a move")
		e.gapless(t, "a move")
		if alive, why := flows.Survivors(t, time.Now()); alive < open {
			t.Errorf("%d of %d open connections survived: %s", alive, open, why)
		}
		flows.Close()
		for _, h := range e.Hosts {
			if !hasRoute(h) {
				t.Fatalf("the default route of %s is gone", h.Name)
			}
		}
	}
	owner := e.Settled(t)
	owner.KillBoth(t)
	owner.Cleanup(t)
	e.taken(t, e.Other(owner), "the owner dies")
	e.recovered(t, "the owner dies")
	if !hasRoute(owner) {
		t.Errorf("the default route of %s went with the VIP", owner.Name)
	}
}

// A VIP without a prefix length works only on a host that has its own address in the VIP's subnet.
// Hosts without such an address must not take the VIP, and their status must explain why.
func nobodyCouldAnswer(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{
		Hosts: []string{"a", "b"}, NoIPv4: true, VIPs: []viplab.VIP{{Name: "web", Addresses: []string{viplab.Web4().String()}}},
	})
	for _, h := range e.Hosts {
		h.StartProxy(t)
		h.StartVIP(t)
	}
	for _, h := range e.Hosts {
		netns.Eventually(t, viplab.WaitTimeout, h.Name+" says why it does not take the VIP", func() bool {
			why := h.Status(t).VIPs[0].Why
			return strings.Contains(why, "neither an IPv4 address of its own nor a route") && strings.Contains(why, viplab.Web4().String()+"/24")
		})
	}
	if holders := e.kernel.Holders(viplab.Web4()); len(holders) > 0 {
		t.Errorf("%v have the VIP", holders)
	}
	able := e.Hosts[1]
	able.Namespace.AddAddress(t, viplab.Interface, netip.PrefixFrom(viplab.Address4(able.Number), 24))
	if owner := e.Settled(t); owner != able {
		t.Errorf("%s has the VIP, want the one with an address", owner.Name)
	}
	able.Namespace.RemoveAddress(t, viplab.Interface, netip.PrefixFrom(viplab.Address4(able.Number), 24))
	netns.Eventually(t, viplab.WaitTimeout, "the VIP is released when the address is lost",
		func() bool { return len(e.kernel.Holders(viplab.Web4())) == 0 })
}
