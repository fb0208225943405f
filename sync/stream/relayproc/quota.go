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
const maxEntries, entriesPerStream, bytesPerEntry = 100_000, 20, 50

// applyNamespaceQuotas returns the table without the streams that would take their namespace over its quota, and the keys of these
// streams. A certificate or TLS identity that several streams share is charged only to the first of them.
func applyNamespaceQuotas(all relay.Table) (kept relay.Table, dropped []relay.Key) {
	kept = all
	kept.Streams = nil
	kept.Certificates = map[model.CertificateID]relaytls.Certificate{}
	kept.Identities = map[model.BackendTLSID]*relaytls.Peer{}
	usedByNamespace := map[string]int{}
	for _, s := range all.Streams {
		entries := entriesPerStream + len(s.Peers) + countClusterPeers(s.Clusters) + len(s.Sources)
		bytes := totalBytes(s.ServerNames) + totalBytes(s.Certificates)
		certificates := map[model.CertificateID]relaytls.Certificate{}
		identities := map[model.BackendTLSID]*relaytls.Peer{}
		for _, id := range s.Certificates {
			if c, found := all.Certificates[id]; found && kept.Certificates[id].Key == nil {
				certificates[id], bytes = c, bytes+totalBytes(c.Chain)+len(c.Key)
			}
		}
		for _, b := range s.Backends {
			entries += 1 + len(b.Peers) + countClusterPeers(b.Clusters)
			if p := all.Identities[b.Identity]; p != nil && kept.Identities[b.Identity] == nil {
				identities[b.Identity] = p
				bytes = bytes + len(p.CA) + len(p.Certificate) + len(p.Key)
			}
		}
		total := usedByNamespace[s.Namespace] + entries + bytes/bytesPerEntry
		if total > maxEntries {
			dropped = append(dropped, s.Key)
			continue
		}
		usedByNamespace[s.Namespace] = total
		kept.Streams = append(kept.Streams, s)
		maps.Copy(kept.Certificates, certificates)
		maps.Copy(kept.Identities, identities)
	}
	return kept, dropped
}

func countClusterPeers(clusters []relay.Cluster) (sum int) {
	for _, c := range clusters {
		sum += len(c.Peers)
	}
	return sum
}

func totalBytes[T ~string | ~[]byte](list []T) (sum int) {
	for _, item := range list {
		sum += len(item)
	}
	return sum
}
