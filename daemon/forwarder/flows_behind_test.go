package forwarder

import (
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
)

func answeredUDPFlow(clientPort uint16) conntrack.Flow {
	client := netip.AddrPortFrom(netip.MustParseAddr("198.51.100.2"), clientPort)
	key := conntrack.Key{Protocol: unix.IPPROTO_UDP, Client: client, Service: netip.MustParseAddrPort("192.0.2.100:53")}
	return conntrack.Flow{Key: key, HasSeenReply: true}
}

func TestOnlyAnAnsweredUntranslatedFlowIsBehindTheHost(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*conntrack.Flow)
		want   bool
	}{
		"routed":               {func(*conntrack.Flow) {}, true},
		"in transit at a move": {func(f *conntrack.Flow) { f.HasSeenReply = false }, false},
		"translated":           {func(f *conntrack.Flow) { f.HasHeadgateMark = true }, false},
		"TCP":                  {func(f *conntrack.Flow) { f.Protocol = unix.IPPROTO_TCP }, false},
	} {
		var behind flowsBehind
		deleted := answeredUDPFlow(4000)
		test.change(&deleted)
		behind.learnFrom(deleted)
		if got := behind.contains(deleted.Key); got != test.want {
			t.Errorf("%s: the flow is behind the host: %t, want %t", name, got, test.want)
		}
	}
}

// A program such as dnsmasq may have answered an external client during a takeover.
func TestTheOtherFlowsOfAClientKeepTheirCopies(t *testing.T) {
	var behind flowsBehind
	behind.learnFrom(answeredUDPFlow(4000))
	toAnotherService := answeredUDPFlow(4000).Key
	toAnotherService.Service = netip.MustParseAddrPort("192.0.2.100:514")
	for _, key := range []conntrack.Key{answeredUDPFlow(4001).Key, toAnotherService} {
		if behind.contains(key) {
			t.Errorf("the flow from %s to %s would have no copy", key.Client, key.Service)
		}
	}
}

func TestTheFlowsBehindAHostAreBounded(t *testing.T) {
	var behind flowsBehind
	var newest conntrack.Flow
	for port := range uint16(maxFlowsBehind + 10) {
		newest = answeredUDPFlow(port)
		behind.learnFrom(newest)
	}
	if n, hasNewest := len(behind.keys), behind.contains(newest.Key); n != maxFlowsBehind || !hasNewest {
		t.Errorf("the host knows %d flows, and the newest: %t; want %d and true", n, hasNewest, maxFlowsBehind)
	}
}
