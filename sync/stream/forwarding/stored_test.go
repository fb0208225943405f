package forwarding

import (
	"net/netip"
	"testing"

	"headgate/gateway/forward"
	"headgate/gateway/model"
)

func TestStoredServicesTakeOnlyTheEndpoints(t *testing.T) {
	key := func(port uint16) forward.Key {
		return forward.Key{Address: netip.AddrPortFrom(netip.MustParseAddr("192.0.2.120"), port), Transport: model.TCP}
	}
	desired := func(pod string, ports ...uint16) forward.Desired {
		d := forward.Desired{Services: map[forward.Key]*forward.Service{}}
		for _, port := range ports {
			d.Services[key(port)] = &forward.Service{Key: key(port), Peers: []forward.Peer{{Address: netip.MustParseAddrPort(pod), Weight: 1}}}
		}
		return d
	}
	const oldPod, newPod = "10.0.0.1:80", "10.0.0.2:80"
	const plain, restricted, unread, added = 1, 2, 3, 4
	stored := desired(oldPod, plain, restricted, unread)
	stored.Services[key(restricted)].Restricted = true
	got := WithEndpointsFrom(stored, desired(newPod, plain, restricted, added))
	for port, want := range map[uint16]string{plain: newPod, restricted: oldPod, unread: oldPod} {
		if !got.Services[key(port)].HasPeer(netip.MustParseAddrPort(want)) {
			t.Errorf("port %d has %v, want %s", port, got.Services[key(port)].Peers, want)
		}
	}
	if len(got.Services) != 3 || !stored.Services[key(plain)].HasPeer(netip.MustParseAddrPort(oldPod)) {
		t.Error("a service was added, or the stored state was modified")
	}
}
