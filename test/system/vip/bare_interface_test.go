package vip

import (
	"net/netip"
	"strings"
	"testing"

	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

// The VIP has a prefix length, so it could serve without the host's own address. But a network manager would then not configure the
// interface again.
func TestAnInterfaceThatHasLostItsAddressStaysBare(t *testing.T) {
	netns.Require(t)
	product.DependOnSources(t, "vip")
	lab := newFailoverLab(t, viplab.GenerateProxy(t, headgateBinary), viplab.Config{
		Hosts: []string{"a", "b"}, NoIPv6: true,
		VIPs: []viplab.VIP{{Name: "web", Addresses: []string{viplab.Web4().String() + "/24"}, Settings: "nopreempt: true"}},
	})
	lab.Start(t)
	h := lab.AwaitSettled(t)
	awaitBare := func() {
		t.Helper()
		netns.Eventually(t, viplab.WaitTimeout, "the interface is bare, and the status says how to reset that", func() bool {
			return strings.Contains(h.Status(t).VIPs[0].Obstacle, "interfaces.json") &&
				shell(t, h.Namespace, "ip -4 -brief address show "+viplab.Interface) == ""
		})
	}
	own := netip.PrefixFrom(h.Address(), 24)
	h.Namespace.RemoveAddress(t, viplab.Interface, own)
	awaitBare()
	h.StopVIP(t)
	h.StartVIP(t)
	awaitBare()

	h.Namespace.AddAddress(t, viplab.Interface, own)
	lab.Other(h).StopVIP(t)
	netns.Eventually(t, viplab.WaitTimeout, "the host has the VIP again", func() bool {
		return strings.Contains(shell(t, h.Namespace, "ip -4 -brief address show "+viplab.Interface), viplab.Web4().String()+"/24")
	})
}
