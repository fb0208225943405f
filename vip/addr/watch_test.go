package addr_test

import (
	"context"
	"errors"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"headgate/test/kit/netns"
	"headgate/vip/addr"
)

// watch runs the Set, so that it follows the kernel's events. The returned function waits until the Set signals a change that Apply has not
// made itself.
func (h *host) watch() func(event string) {
	h.t.Helper()
	ctx, cancel := context.WithCancel(h.t.Context())
	ended := make(chan error, 1)
	go func() { ended <- h.set.Run(ctx) }()
	h.t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			h.t.Error(err)
		}
	})
	return func(event string) {
		h.t.Helper()
		select {
		case <-h.set.Changes():
		case <-time.After(waitTimeout):
			h.t.Fatal("no change was signalled: " + event)
		}
	}
}

func TestExternalChangesAreSignalled(t *testing.T) {
	h := newHost(t, host4)
	// Older kernels report the carrier of a new veth pair up to a second late, which would cause an unexpected signal.
	netns.Eventually(t, waitTimeout, "the link has its carrier", func() bool {
		return h.Link(t, iface).Attrs().RawFlags&syscall.IFF_RUNNING != 0
	})
	waitForChange := h.watch()
	h.apply(onEth0(vip4), onEth0(vip6))
	vip4WithLifetime := onEth0(vip4)
	vip4WithLifetime.Lifetime = time.Minute
	h.apply(vip4WithLifetime, onEth0(vip6))
	// This call removes vip6. Do not add vip6 again before the check below. The kernel's event for the removal could arrive after the
	// addition, and would then look like an external change. In production, that only causes an extra Apply, but it would fail this test.
	h.apply(vip4WithLifetime)
	// Events arrive in order, so once this removal is signalled, the Set has handled all earlier events.
	h.RemoveAddress(t, iface, netip.PrefixFrom(vip4, 32))
	waitForChange("a VIP deleted by hand")
	select {
	case <-h.set.Changes():
		t.Error("a change by Apply itself was signalled")
	default:
	}
	h.apply(onEth0(vip4), onEth0(vip6))
	h.wantAddresses(iface, "192.0.2.2/24", "192.0.2.10/32", "2001:db8::10/128")

	h.Down(t, iface)
	waitForChange("interface down")
	netns.Eventually(t, waitTimeout, "the link is seen down", func() bool {
		l, err := h.set.Link(iface)
		return err == nil && !l.Up
	})
	// The kernel removed the IPv6 VIP when the link went down, so Apply must add it again.
	h.Up(t, iface)
	waitForChange("interface up")
	netns.Eventually(t, waitTimeout, "the VIPs are back", func() bool {
		const wantCount = 3 // the two VIPs, and the host's own address
		return h.set.Apply([]addr.Address{onEth0(vip4), onEth0(vip6)}) == nil && len(h.Addresses(t, iface)) == wantCount
	})

	expiring := onEth0(vip4)
	expiring.Lifetime = time.Second
	h.apply(expiring)
	for len(h.Addresses(t, iface)) > 1 {
		waitForChange("a VIP expired") // may also return for a late signal from the link coming up, which is why this is a loop
	}
}

func TestUnrelatedChangesAreNotSignalled(t *testing.T) {
	h := newHost(t, host4)
	waitForChange := h.watch()
	h.apply(onEth0(vip4))
	h.RemoveAddress(t, iface, host4)
	waitForChange("the host lost an address that VIPs may need")
	// A new address and a new interface must cause no signal. To know when the Set has seen both, delete the VIP afterwards and wait for that
	// one signal. Events arrive in order.
	h.AddAddress(t, iface, host4)
	netns.Veth(t, netns.End{Namespace: h.Namespace, Interface: "other0"}, netns.End{Namespace: netns.New(t), Interface: "x"})
	h.RemoveAddress(t, iface, netip.PrefixFrom(vip4, 32))
	waitForChange("a VIP deleted by hand")
	if _, err := h.set.Held(); err != nil {
		t.Fatal(err)
	}
	select {
	case <-h.set.Changes():
		t.Error("an unrelated address or link caused a signal")
	default:
	}
}

func TestAnInterfaceIsRenamed(t *testing.T) {
	h := newHost(t)
	waitForChange := h.watch()
	h.apply(onEth0(vip4), onEth0(vip6))
	link := h.Link(t, iface)
	h.Down(t, iface)
	if err := h.Netlink().LinkSetName(link, "wan0"); err != nil {
		t.Fatal(err)
	}
	h.Up(t, "wan0")
	waitForChange("renamed")
	netns.Eventually(t, waitTimeout, "the old name is gone", func() bool {
		_, err := h.set.Link(iface)
		return errors.Is(err, addr.ErrNoLink)
	})
	// The desired addresses still name eth0, so the VIPs must be removed from the renamed interface.
	if err := h.set.Apply([]addr.Address{onEth0(vip4), onEth0(vip6)}); !errors.Is(err, addr.ErrNoLink) {
		t.Errorf("got %v, want ErrNoLink", err)
	}
	h.wantAddresses("wan0")
	h.apply(addr.Address{IP: vip4, Interface: "wan0"})
	h.wantAddresses("wan0", "192.0.2.10/32")
}

func TestARenamedInterfaceIsAdoptedUnderItsNewName(t *testing.T) {
	h := newHost(t)
	h.apply(onEth0(vip4))
	h.Down(t, iface)
	if err := h.Netlink().LinkSetName(h.Link(t, iface), "wan0"); err != nil {
		t.Fatal(err)
	}
	if held, err := h.set.Held(); err != nil || len(held) != 1 || held[0].Interface != "wan0" {
		t.Fatalf("holds %v (%v), want the VIP on wan0", held, err)
	}
	h.apply(addr.Address{IP: vip4, Interface: "wan0"})
	h.wantAddresses("wan0", "192.0.2.10/32")
}

func TestAnInterfaceIsDeletedAndRecreated(t *testing.T) {
	h := newHost(t)
	waitForChange := h.watch()
	h.apply(onEth0(vip4), onEth0(vip6))
	before, err := h.set.Link(iface)
	if err != nil {
		t.Fatal(err)
	}
	if !before.Up || before.MTU != 1500 || len(before.HardwareAddr) != 6 {
		t.Fatalf("got the link %+v, want it up, with MTU 1500 and a MAC address", before)
	}
	if err := h.Netlink().LinkDel(h.Link(t, iface)); err != nil {
		t.Fatal(err)
	}
	waitForChange("deleted")
	if err := h.set.Apply([]addr.Address{onEth0(vip4), onEth0(vip6)}); !errors.Is(err, addr.ErrNoLink) {
		t.Errorf("got %v, want ErrNoLink", err)
	}
	netns.Veth(t, netns.End{Namespace: h.Namespace, Interface: iface}, netns.End{Namespace: netns.New(t), Interface: iface})
	waitForChange("recreated")
	h.apply(onEth0(vip4), onEth0(vip6))
	h.wantAddresses(iface, "192.0.2.10/32", "2001:db8::10/128")
	after, err := h.set.Link(iface)
	if err != nil || after.Index == before.Index {
		t.Errorf("link %+v, %v; want another index than %d", after, err, before.Index)
	}
	held, err := h.set.Held()
	if err != nil || len(held) != 2 {
		t.Errorf("holds %v (%v), want both", held, err)
	}
}
