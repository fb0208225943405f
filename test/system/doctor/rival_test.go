package doctor

import (
	"net/netip"
	"slices"
	"testing"

	"headgate/internal/health"
	"headgate/test/kit/netns"
	"headgate/test/kit/viplab"
)

func TestAnotherMachineTakesAnOwnedVIP(t *testing.T) {
	netns.Require(t)
	s := newSite(t, viplab.GenerateProxy(t, binary), firewall{}, "a", "b")
	owner, partner := &firewalledHost{Host: s.Hosts[0]}, &firewalledHost{Host: s.Hosts[1]}
	rival := s.Join(t, 77)
	rival.AddAddress(t, viplab.Interface, netip.PrefixFrom(viplab.Web4(), 32))
	rival.AddAddress(t, viplab.Interface, netip.PrefixFrom(viplab.Web6(), 128))
	finding := " belongs to a, but another machine answers…" + rival.HardwareAddr(t, viplab.Interface).String()
	for _, h := range []*firewalledHost{partner, owner} {
		// The test of the VIP's ports may reach the rival.
		h.awaitDoctor(t, "warn 192.0.2.100"+finding, "warn 2001:db8::100"+finding, "?fail b cannot connect")
	}
	netns.Eventually(t, waitTimeout, "the owner reports the conflict", func() bool {
		return slices.ContainsFunc(owner.Status(t).Conditions, func(c health.Condition) bool { return c.Code == health.VIPConflict })
	})
	rival.Down(t, viplab.Interface)
	partner.awaitDoctor(t, "ok 192.0.2.100 is on host a", "ok 2001:db8::100 is on host a", "?fail b cannot connect")
}
