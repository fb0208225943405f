package forward

import (
	"math"
	"net/netip"
	"slices"

	"headgate/gateway/model"
)

// clusterScale multiplies the weights of backends, so that a backend with weight 1 can be divided among clusters.
const clusterScale = 1000

// setClusterPeers is setPeers for a service that has a backend in several clusters. Each cluster that gets new connections becomes a
// Share. The healthy peers of the other clusters are only in Service.Peers: they get no hash slot, but keep their UDP flows and the
// clients that are bound to them.
func (s *Service) setClusterPeers(m *model.Model, backends []model.StreamBackend, most int) {
	for _, b := range backends {
		u := m.UpstreamNamed(b.Upstream)
		s.Affinity = max(s.Affinity, u.ClientIP)
		weight := float64(max(b.Weight, 1)) * clusterScale
		clusters := divide(u, s.Address.Addr())
		sharesBefore := len(s.Shares)
		for _, c := range clusters {
			peers := usable(c.Peers, s.Address.Addr())
			peers = peers[:min(len(peers), max(1, most/len(backends)/len(clusters)))]
			if c.Part > 0 {
				s.Shares = append(s.Shares, Share{uint32(min(math.Round(weight*c.Part), math.MaxUint32)), peers})
			}
			if c.Part > 0 || c.Healthy() {
				s.Peers = append(s.Peers, peers...)
			}
		}
		if len(s.Shares) == sharesBefore { // this backend's part of the connections is refused
			s.Shares = append(s.Shares, Share{Weight: uint32(min(weight, math.MaxUint32))})
		}
	}
	s.sortPeers()
}

// divide returns the clusters of an upstream, judged only by their peers of the address's family.
func divide(u *model.Upstream, like netip.Addr) []model.ClusterPeers {
	if u.Clusters == nil {
		return []model.ClusterPeers{{Peers: u.Peers, Part: 1}}
	}
	otherFamily := func(p model.Peer) bool { return p.Address.Addr().Is4() != like.Is4() }
	return u.Clusters.Divide(slices.DeleteFunc(slices.Clone(u.Peers), otherFamily))
}
