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

// LocalAddresses must skip the virtual IP addresses (VIPs), and prefer the link-local address for IPv6.
func TestOwn(t *testing.T) {
	v4, v6 := networks()["IPv4"], networks()["IPv6"]
	l := newLab(t, v4)
	own := func() (a, b netip.Addr) {
		t.Helper()
		a, b, err := l.old.flows.Own(iface, []netip.Addr{v4.vip, v6.vip})
		if err != nil {
			t.Fatal(err)
		}
		return a, b
	}
	l.old.take(v4.vip)
	l.old.take(v6.vip)
	l.old.AddAddress(t, iface, v6.old)
	// The link-local address is tentative for a moment.
	netns.Eventually(t, limit, "both addresses are known", func() bool {
		a, b := own()
		return a == v4.old.Addr() && b == l.linkLocal(l.old)
	})
	l.old.RemoveAddress(t, iface, v4.old)
	l.old.RemoveAddress(t, iface, netip.PrefixFrom(l.linkLocal(l.old), 64))
	if a, b := own(); a.IsValid() || b != v6.old.Addr() {
		t.Errorf("own addresses %s and %s", a, b)
	}
	if _, _, err := l.old.flows.Own("eth9", nil); err == nil || !strings.Contains(err.Error(), "eth9") {
		t.Errorf("got %v, want an error that names the interface", err)
	}
}

func TestWhatForwardRefuses(t *testing.T) {
	n, other := networks()["IPv4"], networks()["IPv6"]
	l := newLab(t, n)
	l.fresh.AddRoute(t, iface, netip.MustParsePrefix("198.51.100.0/24"), n.old.Addr())
	until := time.Now().Add(keep)
	for _, c := range []struct {
		vip, old netip.Addr
		until    time.Time
		want     string
	}{
		{n.vip, netip.MustParseAddr("198.51.100.1"), until, "same Ethernet"},
		{n.vip, netip.MustParseAddr("203.0.113.1"), until, "route to the old owner"},
		{n.vip, n.fresh.Addr(), until, "is this host"},
		{n.vip, n.vip, until, "cannot go to itself"},
		{other.vip, n.old.Addr(), until, "IPv6 address"},
		{n.vip, other.old.Addr(), until, "IPv4 address"},
		{other.vip, netip.MustParseAddr("fe80::1"), until, "fe80::1%eth0"},
		{other.vip, netip.MustParseAddr("fe80::1%eth9"), until, "interface of the old owner"},
		{n.vip, n.old.Addr(), time.Now(), "more than 0"},
		{n.vip, n.old.Addr(), time.Now().Add(25 * time.Hour), "at most 24h"},
		{netip.Addr{}, n.old.Addr(), until, "no address"},
		{n.vip, netip.Addr{}, until, "no address"},
	} {
		err := l.fresh.Do(func() error { return l.fresh.flows.Forward([]netip.Addr{c.vip}, c.old, c.until) })
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s to %s: got %v, want %q in it", c.vip, c.old, err, c.want)
		}
	}
	if l.fresh.tables() != 0 {
		t.Error("a refused call left a table")
	}
	if err := l.fresh.Do(func() error { return l.fresh.flows.Keep([]netip.Addr{n.vip}, time.Now()) }); err == nil {
		t.Error("Keep accepted a deadline that has already passed")
	}
}

// Available tests the kernel's support for draining. It must leave no nftables table behind, and name a missing capability.
func TestAvailable(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		l.fresh.do(func() error { return l.fresh.flows.Available(n.vip) })
		if l.fresh.tables() != 0 {
			t.Error("the trial left a table")
		}
		err := l.fresh.Do(func() error {
			header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
			var none [2]unix.CapUserData
			if err := unix.Capset(&header, &none[0]); err != nil { // drops the capabilities of this thread only
				return fmt.Errorf("capset: %w", err)
			}
			return l.fresh.flows.Available(n.vip)
		})
		if !errors.Is(err, unix.EPERM) || !strings.Contains(err.Error(), "CAP_NET_ADMIN") {
			t.Errorf("without capabilities: %v", err)
		}
	})
}

// Forward and Keep must cope with many VIPs, in single calls and in one batch. A new process must then adopt all of them.
func TestAThousandVIPs(t *testing.T) {
	const count, few = 1000, 200
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		var vips []netip.Addr
		for i, vip := 0, n.vip; i < count; i++ {
			vips = append(vips, vip)
			vip = vip.Next()
		}
		if n.vip.Is4() {
			for i := range vips {
				vips[i] = netip.AddrFrom4([4]byte{198, 51, byte(i >> 8), byte(i)})
			}
		}
		until := time.Now().Add(keep)
		forward := func(vips []netip.Addr) error { return l.fresh.flows.Forward(vips, n.old.Addr(), until) }
		keeping := func(vips []netip.Addr) error { return l.old.flows.Keep(vips, until) }
		for _, c := range []struct {
			what        string
			on          *edge
			do          func([]netip.Addr) error
			total, each int
		}{
			{"forward one by one", l.fresh, forward, few, 1}, {"keep one by one", l.old, keeping, few, 1},
			{"forward all at once", l.fresh, forward, count, count}, {"keep all at once", l.old, keeping, count, count},
		} {
			c.on.do(c.on.flows.Clear)
			c.on.do(func() error {
				for part := range slices.Chunk(vips[:c.total], c.each) {
					if err := c.do(part); err != nil {
						return err
					}
				}
				return nil
			})
			if got := len(c.on.flows.Status()); got != c.total {
				t.Errorf("%s: %d VIPs are known, want %d", c.what, got, c.total)
			}
		}
		if got := len(l.old.Addresses(t, "lo")); got != count+2 { // including 127.0.0.1 and ::1
			t.Errorf("the loopback has %d addresses, want %d", got, count+2)
		}
		l.fresh.flows.Close()
		l.fresh.flows = l.fresh.open()
		if got := len(l.fresh.flows.Status()); got != count {
			t.Errorf("adopted %d of %d", got, count)
		}
	})
}
