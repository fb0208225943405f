package drain_test

import (
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/vip/arp"
	"headgate/vip/ndp"
)

func TestTheOldOwnerAnswersNoARP(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		l.old.keep(keep)
		var found bool
		err := l.fresh.Do(func() error {
			quiet := slog.New(slog.DiscardHandler)
			if n.vip.Is4() {
				link, err := arp.Open(iface, quiet)
				if err != nil {
					return err
				}
				defer func() { _ = link.Close() }()
				_, found, err = link.Probe(t.Context(), n.vip)
				return err
			}
			link, err := ndp.Open(iface, quiet)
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

// Without its ARP settings the old owner would be a second owner.
func TestNothingIsKeptWhereARPWouldAnswer(t *testing.T) {
	n := networks()["IPv4"]
	l := newLab(t, n)
	l.old.Sysctl(t, "net/ipv4/conf/all/arp_ignore", "3")
	v6 := networks()["IPv6"].vip
	err := l.old.Do(func() error { return l.old.flows.Keep([]netip.Addr{n.vip, v6}, time.Now().Add(keep)) })
	if err == nil || !strings.Contains(err.Error(), "sysctl -w net.ipv4.conf.all.arp_ignore=1") {
		t.Errorf("got %v, want the command", err)
	}
	if got := l.old.Addresses(t, "lo"); len(got) != 3 || !slices.Contains(got, netip.PrefixFrom(v6, 128)) {
		t.Errorf("the loopback has %v, want the IPv6 VIP alone", got)
	}
}
