package relay

import (
	"math"
	"net/netip"
	"slices"

	"headgate/gateway/model"
)

// Cluster holds the endpoints (peers) that a backend has in one of several Kubernetes clusters.
type Cluster struct {
	Name string `json:"name"`
	// Weight is the cluster's share of new connections. With 0, it gets none unless it is a Standby, but keeps its existing UDP sessions and
	// sticky clients.
	Weight uint16 `json:"weight,omitempty"`
	// Standby is set for a cluster that gets connections only when the weighted clusters fail.
	Standby bool   `json:"standby,omitempty"`
	Peers   []Peer `json:"peers,omitempty"`
}

// A cluster that currently gets traffic has a positive weight in the result. Any other cluster, such as an idle standby, has the weight 0,
// and is listed only if it is healthy.
func clustersOf(u *model.Upstream) []Cluster {
	if u.Clusters == nil {
		return nil
	}
	var clusters []Cluster
	for _, c := range u.Clusters.Divide(u.Peers) {
		// TrafficFraction is the share of the traffic that the cluster really gets. A standby that has taken over gets traffic although its
		// configured weight is 0. So it is listed as an ordinary cluster with the weight 1.
		if c.TrafficFraction > 0 {
			clusters = append(clusters, Cluster{Name: c.Name, Weight: max(c.Weight, 1), Peers: usablePeers(c.Peers)})
		} else if c.Healthy() {
			clusters = append(clusters, Cluster{Name: c.Name, Standby: c.Standby, Peers: usablePeers(c.Peers)})
		}
	}
	return clusters
}

func (c *Cluster) takesNewConnections() bool { return c.Weight > 0 || c.Standby }

func (b *Backend) allPeers() []Peer {
	if len(b.Clusters) == 0 {
		return b.Peers
	}
	var peers []Peer
	for _, c := range b.Clusters {
		peers = append(peers, c.Peers...)
	}
	return peers
}

func (b *Backend) hasUntried(tried []netip.AddrPort) bool {
	if len(b.Clusters) == 0 {
		return len(tried) < len(b.Peers)
	}
	untried := func(p Peer) bool { return !slices.Contains(tried, p.Address) }
	for _, c := range b.Clusters {
		if c.takesNewConnections() && slices.ContainsFunc(c.Peers, untried) {
			return true
		}
	}
	return false
}

type clusterState struct {
	Cluster
	peers []*peer
	// asPeer represents the cluster as a peer, so that the algorithms which select peers can also select clusters.
	asPeer peer
}

// updateClusters must be called after updatePeers, because it uses b.byAddress.
func (b *balancer) updateClusters(wanted []Cluster) {
	// If the names and weights are unchanged, continue the round robin where it is.
	weightsUnchanged := slices.EqualFunc(b.clusters, wanted, func(c *clusterState, want Cluster) bool {
		return c.Name == want.Name && c.Weight == want.Weight
	})
	var clusters []*clusterState
	for i, want := range wanted {
		// A standby has the weight 0. It needs a positive weight to be picked when pickCluster falls back to it.
		weight := max(want.Weight, 1)
		c := &clusterState{Cluster: want, asPeer: peer{Peer: Peer{Weight: weight}, hash: hashOf([]byte(want.Name))}}
		if weightsUnchanged {
			c.asPeer.credit = b.clusters[i].asPeer.credit
		}
		for _, p := range want.Peers {
			c.peers = append(c.peers, b.byAddress[p.Address])
		}
		clusters = append(clusters, c)
	}
	b.clusters = clusters
}

// rank orders the clusters for the next connection attempt; the lowest rank is tried first. tried lists the peers to which this connection
// has already failed. The penalties put a standby after a regular cluster with one failure, which may be the fault of a single pod, and
// before one with two.
func (c *clusterState) rank(tried []netip.AddrPort) int {
	const failurePenalty, standbyPenalty = 2, 3
	rank := 0
	for _, address := range tried {
		if slices.ContainsFunc(c.Peers, func(p Peer) bool { return p.Address == address }) {
			rank += failurePenalty
		}
	}
	if c.Standby {
		rank += standbyPenalty
	}
	return rank
}

func (b *balancer) pickCluster(client clientKey, tried []netip.AddrPort, eligible func(*peer) bool) []*peer {
	var best []*peer
	bestRank := math.MaxInt
	for _, c := range b.clusters {
		rank := c.rank(tried)
		if !c.takesNewConnections() || rank > bestRank {
			continue
		}
		if hasEligiblePeer := slices.ContainsFunc(c.peers, eligible); !hasEligiblePeer {
			continue
		}
		if rank < bestRank {
			bestRank = rank
			best = nil
		}
		best = append(best, &c.asPeer)
	}
	allEligible := func(*peer) bool { return true } // the loop above has already filtered the clusters
	picked := b.pickAmong(best, client, allEligible)
	for _, c := range b.clusters {
		if picked == &c.asPeer {
			return c.peers
		}
	}
	return nil
}
