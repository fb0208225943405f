package nat

import (
	"math"
	"net"
	"net/netip"
	"testing"
)

func portOf(a net.Addr) uint16 { return netip.MustParseAddrPort(a.String()).Port() }

func TestOnlyECMPRandomizesTCPSourcePorts(t *testing.T) {
	const connections = 20
	countKeptPorts := func(spread ...netip.Addr) (kept int) {
		l := newLab(t)
		l.must(l.rules.SetPorts(lowestPort, math.MaxUint16))
		l.apply(Network{Routed: spread, Spread: spread, ReplyPaths: []ReplyPath{{}}})
		for range connections {
			if client, pod := l.connect(80); portOf(client.LocalAddr()) == portOf(pod.RemoteAddr()) {
				kept++
			}
		}
		return kept
	}
	if kept := countKeptPorts(lanAddress(gatewayByte)); kept > connections/4 {
		t.Errorf("with ECMP, %d of %d connections have kept the client's port", kept, connections)
	}
	if kept := countKeptPorts(); kept != connections {
		t.Errorf("with one owner, only %d of %d connections have kept the client's port", kept, connections)
	}
}
