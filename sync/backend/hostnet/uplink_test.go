package hostnet

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"headgate/test/kit/netns"
)

func TestSignsOfAWorkingUplink(t *testing.T) {
	lan, host, router := netns.NewLAN(t), netns.New(t), netns.New(t)
	routerIP, pod := netip.MustParseAddr("10.50.0.1"), netip.MustParseAddr("10.244.1.2")
	lan.Join(t, router, "eth0", netip.PrefixFrom(routerIP, 24))
	lan.Join(t, host, "eth0", netip.MustParsePrefix("10.50.0.2/24"))
	if err := host.Netlink().RouteAdd(&netlink.Route{Gw: routerIP.AsSlice()}); err != nil {
		t.Fatal(err)
	}
	await := func(what string, condition func() bool) {
		t.Helper()
		netns.Eventually(t, time.Minute, what, func() (holds bool) {
			err := host.Do(func() error { holds = condition(); return nil })
			return err == nil && holds
		})
	}
	began := time.Now().Add(-time.Second)
	await("a link, but no sign of the router", func() bool { return HasLinkTo(pod) && !RouterConfirmedSince(began) })
	await("the router answers ARP", func() bool {
		_, _ = net.DialTimeout("tcp", netip.AddrPortFrom(routerIP, 9).String(), time.Second)
		return RouterConfirmedSince(began)
	})
	await("an earlier answer does not count", func() bool {
		return RouterConfirmedSince(began) && !RouterConfirmedSince(time.Now().Add(-50*time.Millisecond))
	})
	lan.Unplug(t, host, "eth0")
	await("no carrier", func() bool { return !HasLinkTo(pod) })
}
