package forward

import (
	"slices"

	"headgate/gateway/model"
)

// Share is the weighted part of a forwarded port's connections that goes to one backend or one cluster.
// If a share has no peers (endpoints), its connections are refused instead of going to another share.
// For example, a TCPRoute with two backends of the weights 90 and 10 has two shares, and the first gets 90% of the connections.
type Share struct {
	Weight uint32 `json:"weight"`
	// A peer in this list is ignored unless it is also in Service.Peers.
	Peers []Peer `json:"peers,omitempty"`
}

// setPeers fills in the service's Peers and AffinityTimeout from its backends, and its Shares if there are several backends.
// maxPeers is divided equally among the backends.
func (s *Service) setPeers(m *model.Model, backends []model.StreamBackend, maxPeers int) {
	s.Peers, s.Shares = nil, nil
	// Backends that span several clusters need a share for each cluster.
	if slices.ContainsFunc(backends, func(b model.StreamBackend) bool { return m.UpstreamNamed(b.Upstream).Clusters != nil }) {
		s.setClusterPeers(m, backends, maxPeers)
		return
	}
	for _, backend := range backends {
		upstream := m.UpstreamNamed(backend.Upstream)
		peers := usablePeers(upstream.Peers, s.Address.Addr()) // the healthiest peers in the IP family of the service
		maxPeersPerBackend := max(1, maxPeers/len(backends))
		peers = peers[:min(len(peers), maxPeersPerBackend)]
		s.Peers = append(s.Peers, peers...)
		affinityTimeout := upstream.ClientIP // how long a client IP stays with the same peer
		s.AffinityTimeout = max(s.AffinityTimeout, affinityTimeout)
		if len(backends) > 1 {
			s.Shares = append(s.Shares, Share{Weight: backend.Weight, Peers: peers})
		}
	}
	// The peers of a single backend are sorted already.
	if s.Shares != nil {
		s.sortPeers()
	}
}

// sortPeers sorts the peers by address and removes duplicates.
func (s *Service) sortPeers() {
	slices.SortStableFunc(s.Peers, func(a, b Peer) int { return a.Address.Compare(b.Address) })
	s.Peers = slices.CompactFunc(s.Peers, func(a, b Peer) bool { return a.Address == b.Address })
}

// sharesAreValid reports whether every share has a weight, and the numbers of shares and peers are within their limits.
func (s *Service) sharesAreValid() bool {
	peerCount := 0
	for _, share := range s.Shares {
		peerCount += len(share.Peers)
		if share.Weight == 0 {
			return false
		}
	}
	return len(s.Shares) <= maxShares && peerCount <= MaxPeers
}
