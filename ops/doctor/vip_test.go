package doctor

import (
	"net/netip"
	"strings"
	"testing"

	"headgate/api/vipclient"
	"headgate/vip/speaker"
)

// The host's own address was written into vip.addresses by mistake, and its interface has a second address.
func TestAnotherVIPDoesNotMakeTheOwnAddressDispensable(t *testing.T) {
	own, second := netip.MustParsePrefix("192.0.2.11/32"), netip.MustParseAddr("192.0.2.100")
	for name, c := range map[string]struct {
		configured, ofServices []string
		mayDelete              bool
	}{
		"a permanent address":    {mayDelete: true},
		"a VIP of headgate.yaml": {configured: []string{"192.0.2.100/24"}},
		"a Service's address":    {ofServices: []string{"192.0.2.100/32 eth0"}},
	} {
		check := vipCheck{
			checker:            newTestChecker(t, t.TempDir()),
			interfaceByAddress: map[netip.Addr]string{own.Addr(): "eth0", second: "eth0"},
			status:             &vipclient.Status{},
		}
		check.Config.VIP.Addresses = append(c.configured, own.String())
		check.status.VIPs = []speaker.VIPStatus{{Addresses: c.ofServices}}
		if advice := check.removalAdvice(own, "eth0"); strings.Contains(advice, "ip addr del") != c.mayDelete {
			t.Errorf("beside %s, the advice is %q; want one that deletes the address: %t", name, advice, c.mayDelete)
		}
	}
}
