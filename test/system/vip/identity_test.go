package vip

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/internal/health"
	"headgate/test/kit/netns"
	"headgate/test/kit/viplab"
)

func testCloneOfTheOwner(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b", "c"}, VIPs: viplab.Web("nopreempt: true")})
	owner, partner, clone := lab.Hosts[0], lab.Hosts[1], lab.Hosts[2]
	for _, h := range lab.Hosts {
		h.StartProxy(t)
	}
	owner.StartVIP(t)
	lab.awaitSoleOwner(t, owner, "a start")
	partner.StartVIP(t)
	seesOwner := func() bool {
		s := partner.Status(t)
		return len(s.Members) == 1 && s.Members[0].Ready && string(s.VIPs[0].Owner) == owner.Name
	}
	netns.Eventually(t, viplab.WaitTimeout, "the partner hears the owner", seesOwner)
	time.Sleep(1500 * time.Millisecond) // Start times within one second count as equal.
	lab.beginObservation(t)
	clone.GossipName = owner.Name
	clone.StartVIP(t)
	netns.Eventually(t, viplab.WaitTimeout, "the partner hears both", func() bool { return strings.Contains(partner.Log(), "two processes") })
	time.Sleep(3 * time.Second) // gives an unwanted move time to happen
	lab.assertTakeoversWithoutOverlap(t, "a clone runs", 0)
	netns.Eventually(t, viplab.WaitTimeout, "the partner still hears the owner", seesOwner)
	owner.StopVIP(t)
	netns.Eventually(t, viplab.WaitTimeout, "the partner takes over", func() bool { return lab.isSoleOwner(partner) })
}

func testHostAddressChanges(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("")})
	lab.Start(t)
	h := lab.AwaitSettled(t)
	reportsChange := func() bool {
		return slices.ContainsFunc(h.Status(t).Conditions, func(c health.Condition) bool { return c.Code == health.HostAddressChanged })
	}
	if reportsChange() {
		t.Fatal("a change is reported before there is one")
	}
	h.Namespace.RemoveAddress(t, viplab.Interface, netip.PrefixFrom(h.Address(), 24))
	h.Namespace.AddAddress(t, viplab.Interface, netip.PrefixFrom(viplab.Address4(17), 24))
	netns.Eventually(t, viplab.WaitTimeout, "the status names the change", reportsChange)
}
