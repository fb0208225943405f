package forward

import (
	"slices"

	"headgate/gateway/model"
)

// Share is one backend's or one cluster's part of the connections. Without peers, that part is refused.
type Share struct {
	Weight uint32 `json:"weight"`
	// Peers count only if Service.Peers has them, too.
	Peers []Peer `json:"peers,omitempty"`
}

// setPeers divides the service's limit of peers equally among its backends.
func (s *Service) setPeers(m *model.Model, backends []model.StreamBackend, most int) {
	s.Peers, s.Shares = nil, nil
	if slices.ContainsFunc(backends, func(b model.StreamBackend) bool { return m.UpstreamNamed(b.Upstream).Clusters != nil }) {
		s.setClusterPeers(m, backends, most)
		return
	}
	for _, b := range backends {
		u := m.UpstreamNamed(b.Upstream)
		peers := usable(u.Peers, s.Address.Addr())
		peers = peers[:min(len(peers), max(1, most/len(backends)))]
		s.Peers = append(s.Peers, peers...)
		s.Affinity = max(s.Affinity, u.ClientIP)
		if len(backends) > 1 {
			s.Shares = append(s.Shares, Share{b.Weight, peers})
		}
	}
	if s.Shares != nil {
		s.sortPeers()
	}
}

func (s *Service) sortPeers() {
	slices.SortStableFunc(s.Peers, func(a, b Peer) int { return a.Address.Compare(b.Address) })
	s.Peers = slices.CompactFunc(s.Peers, func(a, b Peer) bool { return a.Address == b.Address })
}

func (s *Service) sharesFit() bool {
	peers := 0
	for _, share := range s.Shares {
		if peers += len(share.Peers); share.Weight == 0 {
			return false
		}
	}
	return len(s.Shares) <= maxShares && peers <= MaxPeers
}
