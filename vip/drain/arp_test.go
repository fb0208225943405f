package drain_test

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/netns"
	"headgate/vip/arp"
	"headgate/vip/ndp"
)

// The old owner keeps a moved VIP on its loopback, but must not reply to ARP or NDP for it, not even on a second port.
func TestTheOldOwnerAnswersNoARP(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		l.lan.Join(t, l.oldOwner.Namespace, "eth1")
		l.oldOwner.keepVIP(drainTime)
		var found bool
		err := l.newOwner.Do(func() error {
			logger := slog.New(slog.DiscardHandler)
			if n.vip.Is4() {
				link, err := arp.Open(iface, logger)
				if err != nil {
					return err
				}
				defer func() { _ = link.Close() }()
				_, found, err = link.Probe(t.Context(), n.vip)
				return err
			}
			link, err := ndp.Open(iface, logger)
			if err != nil {
				return err
			}
			defer func() { _ = link.Close() }()
			_, found, err = link.Probe(t.Context(), n.vip)
			return err
		})
		if err != nil || found {
			t.Errorf("somebody answers for the VIP: %t, %v", found, err)
		}
	})
}

// The old owner's replies leave through its second port here. Its ARP requests for the client must not name the VIP as their sender, or
// the client would send the VIP's traffic to that port. The port must still answer for the host's other addresses.
func TestASecondPortDoesNotAttractTheVIP(t *testing.T) {
	n := networks()["IPv4"]
	l := newLab(t, n)
	secondAddress := netip.MustParsePrefix("192.0.2.50/24")
	l.lan.Join(t, l.oldOwner.Namespace, "eth1", secondAddress)
	l.oldOwner.AddRoute(t, "eth1", netip.PrefixFrom(n.client.Addr(), 32), netip.Addr{})
	l.oldOwner.keepVIP(drainTime)
	l.oldOwner.mustDo(func() error {
		const discardPort = 9
		conn, err := net.DialUDP("udp", &net.UDPAddr{IP: n.vip.AsSlice()}, &net.UDPAddr{IP: n.client.Addr().AsSlice(), Port: discardPort})
		if err != nil {
			return err
		}
		_, err = conn.Write([]byte("x"))
		return errors.Join(err, conn.Close())
	})
	netns.Eventually(t, waitTimeout, "the old owner has found the client", func() bool {
		return slices.Equal(l.oldOwner.Neighbour(t, "eth1", n.client.Addr()), l.client.HardwareAddr(t, iface))
	})
	if hardware := l.client.Neighbour(t, iface, n.vip); hardware != nil {
		t.Errorf("the client takes %s for the owner of the VIP", hardware)
	}
	l.newOwner.mustDo(func() error {
		link, err := arp.Open(iface, slog.New(slog.DiscardHandler))
		if err != nil {
			return err
		}
		if _, found, err := link.Probe(t.Context(), secondAddress.Addr()); !found {
			t.Errorf("the second port does not answer for its own address: %v", err)
		}
		return link.Close()
	})
	l.oldOwner.mustDo(l.oldOwner.drainer.Clear)
	if count := l.oldOwner.tableCount(); count > 0 {
		t.Errorf("%d tables are left", count)
	}
}

// If Keep cannot correct the ARP sysctls, the old owner would reply to ARP for the VIP, and compete with the new owner. Keep must then
// refuse the IPv4 VIP and name the fix, but still keep the IPv6 VIP.
func TestKeepRefusesIPv4WithUnsafeARPSettings(t *testing.T) {
	n := networks()["IPv4"]
	l := newLab(t, n)
	// With arp_ignore=3, a host also replies for the addresses of its other interfaces. Keep sets the safe value 1 on the interface, but the
	// kernel uses the higher of that value and the value for "all".
	l.oldOwner.Sysctl(t, "net/ipv4/conf/all/arp_ignore", "3")
	vip6 := networks()["IPv6"].vip
	err := l.oldOwner.Do(func() error { return l.oldOwner.drainer.Keep([]netip.Addr{n.vip, vip6}, time.Now().Add(drainTime)) })
	if err == nil || !strings.Contains(err.Error(), "sysctl -w net.ipv4.conf.all.arp_ignore=1") {
		t.Errorf("got %v, want the command", err)
	}
	// The loopback must have three addresses: 127.0.0.1, ::1 and the IPv6 VIP.
	if got := l.oldOwner.Addresses(t, "lo"); len(got) != 3 || !slices.Contains(got, netip.PrefixFrom(vip6, 128)) {
		t.Errorf("the loopback has %v, want the IPv6 VIP alone", got)
	}
}
