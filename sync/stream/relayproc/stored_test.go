package relayproc

import (
	"net/netip"
	"slices"
	"testing"

	"headgate/gateway/model"
	"headgate/sync/stream/relay"
)

func TestTheStoredTableTakesNewEndpoints(t *testing.T) {
	withPod := func(pod netip.AddrPort) *model.Model {
		m := &model.Model{Streams: []*model.Stream{
			{Address: netip.MustParseAddrPort("192.0.2.120:5432"), Transport: model.TCP, Upstream: "shop/db/5432#tcp", Retry: true},
		}}
		m.Upstreams = m.Upstreams.With(&model.Upstream{ID: "shop/db/5432#tcp", Peers: []model.Peer{{Address: pod, Weight: 1}}})
		return m
	}
	stored := relay.TableOf(withPod(netip.MustParseAddrPort("10.0.0.1:5432")))
	// The new model lacks this route, because its CA is unread.
	stored.Streams = append(stored.Streams, relay.Stream{Backends: []relay.Backend{{Upstream: "shop/db/5432#tcp", Identity: "ca"}}})
	supervisor := New(Config{File: t.TempDir() + "/streams.json"})
	supervisor.startupTable = newDesiredTable(stored)
	supervisor.desired = supervisor.startupTable

	want := []relay.Peer{{Address: netip.MustParseAddrPort("10.0.0.2:5432"), Weight: 1}}
	supervisor.RefreshStoredPeers(withPod(want[0].Address))
	plain, withTLS := supervisor.desired.Streams[0], supervisor.desired.Streams[1].Backends[0]
	if !slices.Equal(plain.Peers, want) || !slices.Equal(withTLS.Peers, want) || withTLS.Identity != "ca" {
		t.Errorf("got %+v", supervisor.desired.Streams)
	}
}
