package podreach

import (
	"net/netip"
	"slices"
	"testing"

	"headgate/gateway/reach"
)

// The proxy retries an aborted request, and would pick the dead node again if it still had that node's endpoints.
func TestConnectionsAreAbortedOnlyOnceTheProxyAvoidsTheirNetwork(t *testing.T) {
	recovered := netip.MustParsePrefix("10.244.1.0/24")
	justLost := netip.MustParsePrefix("10.244.2.0/24")
	lostEarlier := netip.MustParsePrefix("10.244.3.0/24")
	planned := reach.Desired{Unreachable: []netip.Prefix{justLost, lostEarlier}}

	sent := holdBackNewUnreachable(planned, []netip.Prefix{recovered, lostEarlier})
	if want := []netip.Prefix{lostEarlier}; !slices.Equal(sent.Unreachable, want) {
		t.Errorf("connections to %v are aborted, want %v", sent.Unreachable, want)
	}
	// MarkApplied sends the same plan later, so it must still be complete.
	if want := []netip.Prefix{justLost, lostEarlier}; !slices.Equal(planned.Unreachable, want) {
		t.Errorf("the plan has changed to %v, want %v", planned.Unreachable, want)
	}
}
