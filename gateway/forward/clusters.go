package forward

import (
	"math"
	"net/netip"
	"slices"

	"headgate/gateway/model"
)

// clusterScale multiplies the weights of backends, so that a backend with weight 1 can be divided among clusters.
const clusterScale = 1000

// setClusterPeers sets the endpoints (peers) of a forwarded port whose backends span several Kubernetes clusters.
//
// Each cluster that should get new connections becomes a weighted Share. The peers of other healthy clusters are only added to
// Service.Peers. They get no new clients, but keep their existing UDP flows and their clients with session affinity.
func (s *Service) setClusterPeers(m *model.Model, backends []model.StreamBackend, most int) {
	for _, b := range backends {
		u := m.UpstreamNamed(b.Upstream)
		s.Affinity = max(s.Affinity, u.ClientIP)
		weight := float64(max(b.Weight, 1)) * clusterScale
		clusters := divide(u, s.Address.Addr())
		sharesBefore := len(s.Shares)
		for _, c := range clusters {
			peers := usable(c.Peers, s.Address.Addr())
			// Divide the limit equally among the backends, and then among this backend's clusters.
			peers = peers[:min(len(peers), max(1, most/len(backends)/len(clusters)))]
			if c.Part > 0 { // Part is the cluster's fraction of the backend's connections.
				s.Shares = append(s.Shares, Share{uint32(min(math.Round(weight*c.Part), math.MaxUint32)), peers})
			}
			if c.Part > 0 || c.Healthy() {
				s.Peers = append(s.Peers, peers...)
			}
		}
		if len(s.Shares) == sharesBefore { // No cluster takes traffic, so add an empty share, which refuses its connections.
			s.Shares = append(s.Shares, Share{Weight: uint32(min(weight, math.MaxUint32))})
		}
	}
	s.sortPeers()
}

// peersByCluster groups an upstream's peers by cluster, and computes each cluster's fraction of the traffic.
// That computation ignores peers whose IP family differs from serviceIP.
func divide(u *model.Upstream, like netip.Addr) []model.ClusterPeers {
	if u.Clusters == nil {
		return []model.ClusterPeers{{Peers: u.Peers, Part: 1}}
	}
	otherFamily := func(p model.Peer) bool { return p.Address.Addr().Is4() != like.Is4() }
	return u.Clusters.Divide(slices.DeleteFunc(slices.Clone(u.Peers), otherFamily))
}
