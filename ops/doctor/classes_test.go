package doctor

import (
	"net/netip"
	"testing"

	"headgate/config"
)

// The test checker can bind every address, like a host with the packaged setting ip_nonlocal_bind.
func TestAClassAddressThatNoInterfaceHasIsReported(t *testing.T) {
	r := newTestChecker(t, t.TempDir())
	r.Config.IngressClasses = []config.IngressClass{
		{Name: "local", Addresses: []netip.Addr{netip.MustParseAddr("127.0.0.2")}},
		{Name: "mistyped", Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.77")}},
	}
	r.checkIngressClasses(t.Context())
	expectFindings(t, r,
		"ok class local: served on 127.0.0.2",
		"warn class mistyped: 198.51.100.77 is neither a VIP nor an address of this host…add it to vip.addresses",
		"ok class mistyped: served on 198.51.100.77",
	)
}
