package drain_test

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/test/kit/netns"
)

// LocalAddresses must skip the VIPs, and prefer the link-local address for IPv6.
func TestLocalAddresses(t *testing.T) {
	v4, v6 := networks()["IPv4"], networks()["IPv6"]
	l := newLab(t, v4)
	localAddresses := func() (got4, got6 netip.Addr) {
		t.Helper()
		got4, got6, err := l.oldOwner.drainer.LocalAddresses(iface, []netip.Addr{v4.vip, v6.vip})
		if err != nil {
			t.Fatal(err)
		}
		return got4, got6
	}
	l.oldOwner.addVIP(v4.vip)
	l.oldOwner.addVIP(v6.vip)
	l.oldOwner.AddAddress(t, iface, v6.oldOwner)
	// The link-local address is tentative for a moment, and LocalAddresses skips it during that time.
	netns.Eventually(t, longTimeout, "both addresses are known", func() bool {
		got4, got6 := localAddresses()
		return got4 == v4.oldOwner.Addr() && got6 == l.linkLocalAddress(l.oldOwner)
	})

	// Remove the host's own IPv4 address and its link-local address. IPv4 then has only the VIP left, and so has no result. IPv6 falls back to
	// the global address.
	l.oldOwner.RemoveAddress(t, iface, v4.oldOwner)
	l.oldOwner.RemoveAddress(t, iface, netip.PrefixFrom(l.linkLocalAddress(l.oldOwner), 64))
	if got4, got6 := localAddresses(); got4.IsValid() || got6 != v6.oldOwner.Addr() {
		t.Errorf("own addresses %s and %s", got4, got6)
	}
	if _, _, err := l.oldOwner.drainer.LocalAddresses("eth9", nil); err == nil || !strings.Contains(err.Error(), "eth9") {
		t.Errorf("got %v, want an error that names the interface", err)
	}
}

func TestForwardRejectsInvalidArguments(t *testing.T) {
	v4, v6 := networks()["IPv4"], networks()["IPv6"]
	l := newLab(t, v4)
	// The new owner reaches 198.51.100.1 only through a router, and has no route at all to 203.0.113.1.
	l.newOwner.AddRoute(t, iface, netip.MustParsePrefix("198.51.100.0/24"), v4.oldOwner.Addr())
	until := time.Now().Add(drainTime)
	for _, c := range []struct {
		vip, oldOwner netip.Addr
		until         time.Time
		wantInError   string
	}{
		{vip: v4.vip, oldOwner: netip.MustParseAddr("198.51.100.1"), until: until, wantInError: "same Ethernet"},
		{vip: v4.vip, oldOwner: netip.MustParseAddr("203.0.113.1"), until: until, wantInError: "route to the old owner"},
		{vip: v4.vip, oldOwner: v4.newOwner.Addr(), until: until, wantInError: "is this host"},
		{vip: v4.vip, oldOwner: v4.vip, until: until, wantInError: "cannot be forwarded to that same address"},
		{vip: v6.vip, oldOwner: v4.oldOwner.Addr(), until: until, wantInError: "IPv6 address"},
		{vip: v4.vip, oldOwner: v6.oldOwner.Addr(), until: until, wantInError: "IPv4 address"},
		{vip: v6.vip, oldOwner: netip.MustParseAddr("fe80::1"), until: until, wantInError: "fe80::1%eth0"},
		{vip: v6.vip, oldOwner: netip.MustParseAddr("fe80::1%eth9"), until: until, wantInError: "interface of the old owner"},
		{vip: v4.vip, oldOwner: v4.oldOwner.Addr(), until: time.Now(), wantInError: "more than 0"},
		{vip: v4.vip, oldOwner: v4.oldOwner.Addr(), until: time.Now().Add(25 * time.Hour), wantInError: "at most 24h"},
		{vip: netip.Addr{}, oldOwner: v4.oldOwner.Addr(), until: until, wantInError: "no address"},
		{vip: v4.vip, oldOwner: netip.Addr{}, until: until, wantInError: "no address"},
	} {
		err := l.newOwner.Do(func() error { return l.newOwner.drainer.Forward([]netip.Addr{c.vip}, c.oldOwner, c.until) })
		if err == nil || !strings.Contains(err.Error(), c.wantInError) {
			t.Errorf("%s to %s: got %v, want %q in it", c.vip, c.oldOwner, err, c.wantInError)
		}
	}
	if l.newOwner.tableCount() != 0 {
		t.Error("a refused call left a table")
	}
	if err := l.newOwner.Do(func() error { return l.newOwner.drainer.Keep([]netip.Addr{v4.vip}, time.Now()) }); err == nil {
		t.Error("Keep accepted a deadline that has already passed")
	}
}

// Available must leave no nftables table behind. If the process lacks a capability, the error must name it.
func TestAvailable(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		l.newOwner.mustDo(func() error { return l.newOwner.drainer.Available(n.vip) })
		if l.newOwner.tableCount() != 0 {
			t.Error("the trial left a table")
		}
		err := l.newOwner.Do(func() error {
			header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
			// Version 3 of capset takes the 64 capability bits in two structs.
			var noCapabilities [2]unix.CapUserData
			if err := unix.Capset(&header, &noCapabilities[0]); err != nil { // drops the capabilities of this thread only
				return fmt.Errorf("capset: %w", err)
			}
			return l.newOwner.drainer.Available(n.vip)
		})
		if !errors.Is(err, unix.EPERM) || !strings.Contains(err.Error(), "CAP_NET_ADMIN") {
			t.Errorf("without capabilities: %v", err)
		}
	})
}

// Forward and Keep must cope with many VIPs, in single calls and in one batch. A new process must then adopt all of them.
func TestAThousandVIPs(t *testing.T) {
	const allVIPs, someVIPs = 1000, 200
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		var vips []netip.Addr
		for i, vip := 0, n.vip; i < allVIPs; i++ {
			vips = append(vips, vip)
			vip = vip.Next()
		}
		if n.vip.Is4() {
			// The LAN's /24 is too small for 1000 addresses, so count up from 198.51.0.0 instead.
			for i := range vips {
				vips[i] = netip.AddrFrom4([4]byte{198, 51, byte(i / 256), byte(i % 256)})
			}
		}
		until := time.Now().Add(drainTime)
		forward := func(vips []netip.Addr) error { return l.newOwner.drainer.Forward(vips, n.oldOwner.Addr(), until) }
		keepVIPs := func(vips []netip.Addr) error { return l.oldOwner.drainer.Keep(vips, until) }
		for _, c := range []struct {
			name             string
			host             *edge
			call             func([]netip.Addr) error
			total, batchSize int
		}{
			{name: "forward one by one", host: l.newOwner, call: forward, total: someVIPs, batchSize: 1},
			{name: "keep one by one", host: l.oldOwner, call: keepVIPs, total: someVIPs, batchSize: 1},
			{name: "forward all at once", host: l.newOwner, call: forward, total: allVIPs, batchSize: allVIPs},
			{name: "keep all at once", host: l.oldOwner, call: keepVIPs, total: allVIPs, batchSize: allVIPs},
		} {
			c.host.mustDo(c.host.drainer.Clear)
			c.host.mustDo(func() error {
				for part := range slices.Chunk(vips[:c.total], c.batchSize) {
					if err := c.call(part); err != nil {
						return err
					}
				}
				return nil
			})
			if got := len(c.host.drainer.Status()); got != c.total {
				t.Errorf("%s: %d VIPs are known, want %d", c.name, got, c.total)
			}
		}
		if got := len(l.oldOwner.Addresses(t, "lo")); got != allVIPs+2 { // including 127.0.0.1 and ::1
			t.Errorf("the loopback has %d addresses, want %d", got, allVIPs+2)
		}
		// Replacing the Drainer simulates a restart of the process.
		l.newOwner.drainer.Close()
		l.newOwner.drainer = l.newOwner.newDrainer()
		if got := len(l.newOwner.drainer.Status()); got != allVIPs {
			t.Errorf("adopted %d of %d", got, allVIPs)
		}
	})
}
