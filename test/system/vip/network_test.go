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

// The owner's link goes down, so the other host must take the VIP. When the link comes back, the VIP must stay where it is.
func testLinkDown(t *testing.T, proxy *viplab.Proxy) {
	lab := startPair(t, proxy)
	owner := lab.AwaitSettled(t)
	other := lab.Other(owner)
	lab.beginObservation(t)
	lab.LAN.Unplug(t, owner.Namespace, viplab.Interface)
	netns.Eventually(t, viplab.WaitTimeout, "the carrier is gone", func() bool {
		return owner.Namespace.Link(t, viplab.Interface).Attrs().RawFlags&syscall.IFF_RUNNING == 0
	})
	lab.awaitSoleOwner(t, other, "the link is down")
	lab.assertClientsRecovered(t, "the link is down")
	lab.LAN.Plug(t, owner.Namespace, viplab.Interface)
	lab.AwaitSettled(t)
	lab.awaitClientsServedBy(t, other)
	lab.assertTakeovers(t, "the link was down", 1)
}

// The owner's cable drops all frames, but the link stays up. Neither host can tell which of the two is isolated, so both hold the VIP.
// After the repair, only the earlier owner may keep it, and the client's neighbor cache must point to that host.
func testSilentCutAndRepair(t *testing.T, proxy *viplab.Proxy) {
	lab := startPair(t, proxy)
	owner := lab.AwaitSettled(t)
	other := lab.Other(owner)
	lab.beginObservation(t)
	lab.LAN.Cut(t, owner.Namespace, viplab.Interface)
	netns.Eventually(t, viplab.WaitTimeout, "the other one has the VIP, too", func() bool { return lab.holdsVIP(other) })
	lab.assertClientsRecovered(t, "a silent cut")
	if !lab.holdsVIP(owner) {
		t.Error("the isolated owner released its addresses, although it knew of no host that could take them")
	}
	lab.beginObservation(t)
	lab.LAN.Heal(t, owner.Namespace, viplab.Interface)
	lab.awaitSoleOwner(t, owner, "the cut is healed")
	lab.AwaitSettled(t)
	lab.awaitClientsServedBy(t, owner)
	lab.assertClientsRecovered(t, "the cut is healed")
	lab.assertTakeovers(t, "the cut is healed", 0)
}

// A firewall blocks heartbeats and gossip, but not ARP. The other host must see through ARP that the VIP is still in use, and not take it.
func testHeartbeatsBlocked(t *testing.T, proxy *viplab.Proxy) {
	lab := startPair(t, proxy)
	owner := lab.AwaitSettled(t)
	other := lab.Other(owner)
	lab.beginObservation(t)
	firewalls := viplab.BlockBoth(t, owner, other, viplab.Heartbeats)
	netns.Eventually(t, viplab.WaitTimeout, "each host considers the other dead", func() bool {
		return !owner.Status(t).Members[0].Alive && !other.Status(t).Members[0].Alive
	})
	time.Sleep(2 * time.Second) // gives an unwanted move time to happen
	for _, firewall := range firewalls {
		firewall.AwaitDrop(t) // proves that the firewall has really blocked packets
	}
	lab.assertNoRequestFailed(t, "heartbeats are blocked")
	lab.assertTakeoversWithoutOverlap(t, "heartbeats are blocked", 0)
	// The other host knows no owner now. It must report the MAC address that responds for the VIP (the occupant), and be degraded.
	if s := other.Status(t); s.VIPs[0].Owner != "" || s.VIPs[0].OccupantMAC == "" || len(s.Degraded) == 0 {
		t.Errorf("the other one says: owner %q, occupant %q, %q", s.VIPs[0].Owner, s.VIPs[0].OccupantMAC, s.Degraded)
	}
	for _, firewall := range firewalls {
		firewall.Remove(t)
	}
	if ownerAfterRepair := lab.AwaitSettled(t); ownerAfterRepair != owner {
		t.Errorf("%s has the VIP after the heal, want %s", ownerAfterRepair.Name, owner.Name)
	}
	time.Sleep(time.Second) // gives an unwanted move time to happen
	lab.assertTakeoversWithoutOverlap(t, "heartbeats pass again", 0)
}

func startPairOnSwitch(t *testing.T, proxy *viplab.Proxy) *failoverLab {
	t.Helper()
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true"), Switch: true})
	for _, h := range lab.Hosts {
		// Slow down failure detection. The switch runs in the test process, which a busy machine can stall for a while.
		h.Settings = append(h.Settings, "heartbeat: 200ms", "misses: 5")
	}
	lab.Start(t)
	return lab
}

func switchPort(h *viplab.Host) netns.End {
	return netns.End{Namespace: h.Namespace, Interface: viplab.Interface}
}

// All frames from the owner to the other host are lost, including ARP replies. So the other host assumes that the owner is dead, and may
// take the VIP. The owner still receives frames, so it would notice that, and give way in the end.
// The test accepts either host as the owner, as long as exactly one has the VIP.
func testOneWayCut(t *testing.T, proxy *viplab.Proxy) {
	lab := startPairOnSwitch(t, proxy)
	owner := lab.AwaitSettled(t)
	other := lab.Other(owner)
	lab.beginObservation(t)
	lab.Switch.Set(switchPort(owner), switchPort(other), netns.Fault{Cut: true})
	netns.Eventually(t, viplab.WaitTimeout, "the other one hears nothing", func() bool { return !other.Status(t).Members[0].Alive })
	if !owner.Status(t).Members[0].Alive {
		t.Error("the owner does not hear the other one")
	}
	time.Sleep(2 * time.Second) // time for the other one to take the VIP
	netns.Eventually(t, viplab.WaitTimeout, "there is one owner", func() bool { return lab.isSoleOwner(owner) || lab.isSoleOwner(other) })
	lab.Switch.Set(switchPort(owner), switchPort(other), netns.Fault{})
	lab.awaitSoleOwner(t, lab.AwaitSettled(t), "the cut is repaired")
}

// The VIP must not move while the link loses a fifth of the frames and duplicates a fifth.
func testFrameLossAndDuplicates(t *testing.T, proxy *viplab.Proxy) {
	lab := startPairOnSwitch(t, proxy)
	owner := lab.AwaitSettled(t)
	other := lab.Other(owner)
	fault := netns.Fault{Loss: 0.2, Duplicate: 0.2, Delay: 3 * time.Millisecond}
	lab.beginObservation(t)
	lab.Switch.Set(switchPort(owner), switchPort(other), fault)
	lab.Switch.Set(switchPort(other), switchPort(owner), fault)
	time.Sleep(5 * time.Second) // gives an unwanted move time to happen
	lab.assertTakeoversWithoutOverlap(t, "a fifth is lost and a fifth comes twice", 0)
	// The receiver counts a duplicated heartbeat as a stale packet. Add up the counts of all channels on which heartbeats arrive.
	duplicates := uint64(0)
	for _, channel := range other.Status(t).Heartbeats[0].Channels {
		duplicates += channel.StalePackets
	}
	if duplicates == 0 {
		t.Error("no duplicate was seen: the fault took no effect")
	}
	// A planned move must also work over this link.
	owner.StopVIP(t)
	lab.awaitSoleOwner(t, other, "a stop over a bad cable")
	lab.assertTakeovers(t, "a stop over a bad cable", 1)
}

// The VIP must not move while other processes saturate the CPU.
func testCPUSaturated(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	lab.Start(t)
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
	lab.beginObservation(t)
	time.Sleep(5 * time.Second) // gives an unwanted move time to happen
	lab.assertTakeoversWithoutOverlap(t, "eight processes want the CPU", 0)
	for _, h := range lab.Hosts {
		for _, p := range h.Status(t).Heartbeats {
			if p.Crashes > 0 {
				t.Errorf("%s took %s for crashed", h.Name, p.Host)
			}
		}
	}
}

// To save public addresses, the VIP may be the hosts' only IPv4 address. It is then configured with a prefix length, such as /24. A planned
// move must break no connection, and the hosts must keep their default routes.
//
// ARP must work even with the sysctl arp_ignore=2. With that setting, a host responds only to senders in the requested address's subnet.
func testVIPIsOnlyIPv4Address(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{
		Hosts: []string{"a", "b"}, NoIPv4: true,
		VIPs: []viplab.VIP{
			{Name: "web", Addresses: []string{viplab.Web4().String() + "/24", viplab.Web6().String()}, Settings: "nopreempt: true"},
		},
	})
	// The client gets the address 192.0.2.222, and also acts as the hosts' default gateway.
	gateway := viplab.Address4(222)
	lab.Client.AddAddress(t, viplab.Interface, netip.PrefixFrom(gateway, 24))
	hasDefaultRoute := func(h *viplab.Host) bool {
		routes, err := h.Namespace.Netlink().RouteList(h.Namespace.Link(t, viplab.Interface), netlink.FAMILY_V4)
		if err != nil {
			t.Fatal(err)
		}
		return slices.ContainsFunc(routes, func(r netlink.Route) bool { return r.Gw.Equal(gateway.AsSlice()) })
	}
	for _, h := range lab.Hosts {
		h.Namespace.Sysctl(t, "net/ipv4/conf/"+viplab.Interface+"/arp_ignore", "2") // the VIP must also work on a host hardened like this
		// The host has no address in the gateway's subnet, so the kernel accepts this default route only with the flag "onlink".
		if err := h.Namespace.Netlink().RouteAdd(&netlink.Route{
			LinkIndex: h.Namespace.Link(t, viplab.Interface).Attrs().Index, Gw: gateway.AsSlice(), Flags: int(netlink.FLAG_ONLINK),
			Dst: &net.IPNet{IP: net.IPv4zero, Mask: net.CIDRMask(0, 32)},
		}); err != nil {
			t.Fatal(err)
		}
	}
	lab.Start(t)
	lab.startClients(t)
	for range 3 {
		const flowCount = 10
		owner := lab.AwaitSettled(t)
		other := lab.Other(owner)
		flows := viplab.OpenFlows(t, lab.Client, viplab.Web4(), flowCount)
		lab.awaitClientsServedBy(t, owner)
		lab.beginObservation(t)
		owner.SendCommand(t, "move", vipclient.Order{VIP: "web", Host: other.Name})
		lab.awaitSoleOwner(t, other, "a move")
		lab.assertNoRequestFailed(t, "a move")
		lab.assertAlwaysOwned(t, "a move")
		if alive, firstError := flows.Survivors(t, time.Now()); alive < flowCount {
			t.Errorf("%d of %d open connections survived: %s", alive, flowCount, firstError)
		}
		flows.Close()
		for _, h := range lab.Hosts {
			if !hasDefaultRoute(h) {
				t.Fatalf("the default route of %s is gone", h.Name)
			}
		}
	}
	owner := lab.AwaitSettled(t)
	owner.KillVIPAndProxy(t)
	owner.Cleanup(t)
	lab.awaitSoleOwner(t, lab.Other(owner), "the owner dies")
	lab.assertClientsRecovered(t, "the owner dies")
	if !hasDefaultRoute(owner) {
		t.Errorf("the default route of %s went with the VIP", owner.Name)
	}
}

// A VIP without a prefix length works only on a host that has its own address in the VIP's subnet.
// Hosts without such an address must not take the VIP, and their status must explain why.
func testNoHostHasAddressInSubnet(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{
		Hosts: []string{"a", "b"}, NoIPv4: true, VIPs: []viplab.VIP{{Name: "web", Addresses: []string{viplab.Web4().String()}}},
	})
	for _, h := range lab.Hosts {
		h.StartProxy(t)
		h.StartVIP(t)
	}
	for _, h := range lab.Hosts {
		netns.Eventually(t, viplab.WaitTimeout, h.Name+" says why it does not take the VIP", func() bool {
			obstacle := h.Status(t).VIPs[0].Obstacle
			return strings.Contains(obstacle, "neither an IPv4 address of its own nor a route") &&
				strings.Contains(obstacle, viplab.Web4().String()+"/24")
		})
	}
	if holders := lab.addressWatcher.Holders(viplab.Web4()); len(holders) > 0 {
		t.Errorf("%v have the VIP", holders)
	}
	withAddress := lab.Hosts[1]
	withAddress.Namespace.AddAddress(t, viplab.Interface, netip.PrefixFrom(viplab.Address4(withAddress.Number), 24))
	if owner := lab.AwaitSettled(t); owner != withAddress {
		t.Errorf("%s has the VIP, want the one with an address", owner.Name)
	}
	withAddress.Namespace.RemoveAddress(t, viplab.Interface, netip.PrefixFrom(viplab.Address4(withAddress.Number), 24))
	netns.Eventually(t, viplab.WaitTimeout, "the VIP is released when the address is lost",
		func() bool { return len(lab.addressWatcher.Holders(viplab.Web4())) == 0 })
}
