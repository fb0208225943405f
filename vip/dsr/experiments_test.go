package dsr

import (
	"context"
	"net/netip"
	"testing"

	"headgate/gateway/reach"
	"headgate/vip/pathprobe"
)

// cutCable loses every packet, although the interface has a carrier.
type cutCable struct{}

func (cutCable) Answers(context.Context, pathprobe.Path) (bool, error) { return false, nil }

func (cutCable) Delivers(context.Context, pathprobe.Path, netip.Addr) (bool, error) {
	return false, pathprobe.ErrNoHandshake
}

func (cutCable) Connects(context.Context, netip.Addr, netip.AddrPort) bool { return false }

// All hosts avoid a node that one of them has blamed, so a standby's broken cable could otherwise end direct return for the group.
func TestAnIsolatedHostBlamesNoNode(t *testing.T) {
	service := netip.MustParseAddrPort("[2001:db8::1]:25")
	for name, j := range map[string]job{
		"port check":   {checkKey: checkKey{node: nodeA, serviceAddress: service}, controlTarget: netip.AddrPortFrom(nodeA, 8080)},
		"source check": {checkKey: checkKey{node: nodeA}, anyServicePort: service, healthPort: netip.AddrPortFrom(nodeA, 31000)},
	} {
		j.network = reach.Network{Interface: "eth0", Prefix: lan, Source: ownAddress}
		if got, err := j.run(t.Context(), &fakeNetwork{}); got != passed {
			t.Errorf("%s with a working cable: outcome %d (%v), want passed", name, got, err)
		}
		if got, err := j.run(t.Context(), cutCable{}); got != inconclusive {
			t.Errorf("%s with a cut cable: outcome %d (%v), want inconclusive", name, got, err)
		}
	}
}
