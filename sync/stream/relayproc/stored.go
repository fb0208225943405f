package relayproc

import (
	"encoding/json"
	"net/netip"
	"slices"

	"headgate/gateway/model"
	"headgate/internal/wakeup"
	"headgate/sync/stream/relay"
)

// ExcludeStoredPeers removes the given peers (backend endpoints) from the table that was read from disk when the daemon started.
func (supervisor *Supervisor) ExcludeStoredPeers(excluded map[netip.AddrPort]bool) {
	isExcluded := func(p relay.Peer) bool { return excluded[p.Address] }
	// With several Kubernetes clusters, peers are also listed by cluster, so they must be removed from both lists.
	exclude := func(peers *[]relay.Peer, clusters []relay.Cluster) {
		*peers = slices.DeleteFunc(*peers, isExcluded)
		for i := range clusters {
			clusters[i].Peers = slices.DeleteFunc(clusters[i].Peers, isExcluded)
		}
	}
	supervisor.correctStoredStreams(func(stream *relay.Stream) {
		exclude(&stream.Peers, stream.Clusters)
		stream.Lingering = slices.DeleteFunc(stream.Lingering, func(a netip.AddrPort) bool { return excluded[a] })
		for i := range stream.Backends {
			exclude(&stream.Backends[i].Peers, stream.Backends[i].Clusters)
		}
	})
}

// RefreshStoredPeers gives the table that was read from disk the endpoints that m has for the same streams and backends.
func (supervisor *Supervisor) RefreshStoredPeers(m *model.Model) {
	current := map[relay.Key]relay.Stream{}
	for _, stream := range relay.TableOf(m).Streams {
		current[stream.Key] = stream
	}
	supervisor.correctStoredStreams(func(stream *relay.Stream) {
		if now, exists := current[stream.Key]; exists && len(stream.Backends) == 0 && slices.Equal(now.Sources, stream.Sources) {
			stream.Peers, stream.Clusters, stream.Lingering = now.Peers, now.Clusters, now.Lingering
		}
		for i := range stream.Backends {
			if u := m.UpstreamNamed(stream.Backends[i].Upstream); u.ID != "" {
				stream.Backends[i].SetEndpoints(u)
			}
		}
	})
}

// correctStoredStreams starts again from the original table in each call. After the first Apply, the table is built from the cluster's
// objects, and this method does nothing.
func (supervisor *Supervisor) correctStoredStreams(correct func(*relay.Stream)) {
	supervisor.mu.Lock()
	defer supervisor.mu.Unlock()
	if supervisor.startupTable == nil {
		return
	}
	var table relay.Table
	if err := json.Unmarshal(supervisor.startupTable.encoded, &table); err != nil {
		return
	}
	for i := range table.Streams {
		correct(&table.Streams[i])
	}
	if next := newDesiredTable(table); next.hash != supervisor.desired.hash {
		supervisor.desired = next
		wakeup.Send(supervisor.wake)
	}
}
