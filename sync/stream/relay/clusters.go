package relay

import (
	"math"
	"net/netip"
	"slices"

	"headgate/gateway/model"
)

// Cluster is one of several clusters that serve a backend (model.Clusters).
type Cluster struct {
	Name string `json:"name"`
	// Weight is 0 for a cluster that gets no first tries. It still keeps its UDP sessions, and the clients that are bound to its peers.
	Weight uint16 `json:"weight,omitempty"`
	// Standby is set for a cluster that gets connections when those with a weight fail.
	Standby bool   `json:"standby,omitempty"`
	Peers   []Peer `json:"peers,omitempty"`
}

// clustersOf returns the clusters that get new connections or are healthy. It returns nil for an upstream in one cluster.
func clustersOf(u *model.Upstream) []Cluster {
	if u.Clusters == nil {
		return nil
	}
	var clusters []Cluster
	for _, c := range u.Clusters.Divide(u.Peers) {
		if c.Part > 0 {
			clusters = append(clusters, Cluster{Name: c.Name, Weight: max(c.Weight, 1), Peers: usable(c.Peers)})
		} else if c.Healthy() {
			clusters = append(clusters, Cluster{Name: c.Name, Standby: c.Standby, Peers: usable(c.Peers)})
		}
	}
	return clusters
}

func (c *Cluster) inUse() bool { return c.Weight > 0 || c.Standby }

// allPeers returns the peers of all clusters.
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

// hasUntried reports whether a retry can find a peer.
func (b *Backend) hasUntried(tried []netip.AddrPort) bool {
	if len(b.Clusters) == 0 {
		return len(tried) < len(b.Peers)
	}
	untried := func(p Peer) bool { return !slices.Contains(tried, p.Address) }
	return slices.ContainsFunc(b.Clusters, func(c Cluster) bool { return c.inUse() && slices.ContainsFunc(c.Peers, untried) })
}

// cluster is a Cluster that is being served.
type cluster struct {
	Cluster
	peers []*peer
	// turn stands for the cluster in the algorithms that pick peers, so that they can pick clusters, too.
	turn peer
}

// updateClusters follows the update of b.byAddress.
func (b *balancer) updateClusters(wanted []Cluster) {
	same := slices.EqualFunc(b.clusters, wanted, func(c *cluster, want Cluster) bool { return c.Name == want.Name && c.Weight == want.Weight })
	var clusters []*cluster
	for i, want := range wanted {
		c := &cluster{Cluster: want, turn: peer{Peer: Peer{Weight: max(want.Weight, 1)}, hash: hashOf([]byte(want.Name))}}
		if same {
			c.turn.credit = b.clusters[i].turn.credit
		}
		for _, p := range want.Peers {
			c.peers = append(c.peers, b.byAddress[p.Address])
		}
		clusters = append(clusters, c)
	}
	b.clusters = clusters
}

// rank orders the clusters for a try; the lowest goes first. A retry prefers a cluster that it has not tried. A standby comes after
// clusters with one failed try, which may be the fault of one pod, and before those with two.
func (c *cluster) rank(tried []netip.AddrPort) int {
	const perFailure, ofStandby = 2, 3
	rank := 0
	for _, address := range tried {
		if slices.ContainsFunc(c.Peers, func(p Peer) bool { return p.Address == address }) {
			rank += perFailure
		}
	}
	if c.Standby {
		rank += ofStandby
	}
	return rank
}

// pickCluster returns the peers of the cluster that gets a try, or nil if no cluster in use has an eligible peer.
func (b *balancer) pickCluster(client netip.Addr, tried []netip.AddrPort, eligible func(*peer) bool) []*peer {
	var best []*peer
	lowest := math.MaxInt
	for _, c := range b.clusters {
		rank := c.rank(tried)
		if !c.inUse() || rank > lowest || !slices.ContainsFunc(c.peers, eligible) {
			continue
		}
		if rank < lowest {
			lowest = rank
			best = nil
		}
		best = append(best, &c.turn)
	}
	picked := b.among(best, client, func(*peer) bool { return true })
	for _, c := range b.clusters {
		if picked == &c.turn {
			return c.peers
		}
	}
	return nil
}
