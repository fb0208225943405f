package relayproc

import (
	"maps"

	"headgate/gateway/model"
	"headgate/sync/stream/relay"
	"headgate/sync/stream/relaytls"
)

// Each namespace may use at most maxEntries entries of the table (the configuration of the stream process). A stream costs
// entriesPerStream entries, and each backend, endpoint and source range costs one. Server names and certificates cost one entry per
// bytesPerEntry bytes.
const maxEntries, streamEntries, entryBytes = 100_000, 20, 50

// withinShares returns the table without the streams that would take their namespace over its quota, and the keys of these streams. A
// certificate or TLS identity that several streams share is charged only to the first of them.
func withinShares(all relay.Table) (t relay.Table, dropped []relay.Key) {
	t = all
	t.Streams, t.Certificates, t.Identities = nil, map[model.CertificateID]relaytls.Certificate{}, map[model.BackendTLSID]*relaytls.Peer{}
	used := map[string]int{}
	for _, s := range all.Streams {
		entries := streamEntries + len(s.Peers) + clusterPeers(s.Clusters) + len(s.Sources)
		bytes := length(s.ServerNames) + length(s.Certificates)
		certificates := map[model.CertificateID]relaytls.Certificate{}
		identities := map[model.BackendTLSID]*relaytls.Peer{}
		for _, id := range s.Certificates {
			if c, found := all.Certificates[id]; found && t.Certificates[id].Key == nil {
				certificates[id], bytes = c, bytes+length(c.Chain)+len(c.Key)
			}
		}
		for _, b := range s.Backends {
			entries += 1 + len(b.Peers) + clusterPeers(b.Clusters)
			if p := all.Identities[b.Identity]; p != nil && t.Identities[b.Identity] == nil {
				identities[b.Identity] = p
				bytes = bytes + len(p.CA) + len(p.Certificate) + len(p.Key)
			}
		}
		if entries += used[s.Namespace] + bytes/entryBytes; entries > maxEntries {
			dropped = append(dropped, s.Key)
			continue
		}
		used[s.Namespace], t.Streams = entries, append(t.Streams, s)
		maps.Copy(t.Certificates, certificates)
		maps.Copy(t.Identities, identities)
	}
	return t, dropped
}

func clusterPeers(clusters []relay.Cluster) (sum int) {
	for _, c := range clusters {
		sum += len(c.Peers)
	}
	return sum
}

func length[T ~string | ~[]byte](list []T) (sum int) {
	for _, one := range list {
		sum += len(one)
	}
	return sum
}
