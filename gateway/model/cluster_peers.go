package model

import "slices"

// ClusterPeers is one Kubernetes cluster of an upstream, together with its healthiest peers (endpoints).
type ClusterPeers struct {
	// ClusterShare has the cluster's Name and Weight. A Standby cluster has the weight 0, and is a backup for the weighted clusters.
	ClusterShare
	// Peers are the cluster's healthy peers. If it has none, they are its draining peers, and as a last resort the peers that are down.
	Peers []Peer
	// TrafficFraction is the cluster's fraction of the new traffic, from 0 to 1.
	TrafficFraction float64
}

// Healthy reports whether the cluster has a peer that is neither down nor draining. All its Peers are equally healthy, so the first one
// decides.
func (c *ClusterPeers) Healthy() bool { return len(c.Peers) > 0 && c.Peers[0].rank() == 0 }

// rank orders peers by how fit they are for a new connection: 0 is healthy, 1 is draining, 2 is down, and 3 is both.
func (p Peer) rank() int {
	rank := 0
	if p.Draining {
		rank++
	}
	if p.Down {
		rank += 2
	}
	return rank
}

// Divide groups the peers of an upstream by their cluster, and computes each cluster's TrafficFraction. The result has one entry for each
// entry of c.Shares, which lists the clusters with their weights. For example, the weights 90 and 10 give the fractions 0.9 and 0.1. While
// all peers of the first cluster are down, they give 0 and 1.
func (c *Clusters) Divide(peers []Peer) []ClusterPeers {
	clusters := make([]ClusterPeers, len(c.Shares))
	for i, share := range c.Shares {
		clusters[i].ClusterShare = share
	}
	// Keep only the healthiest peers of each cluster, which have the lowest rank. p.Cluster is an index into Shares.
	for _, p := range peers {
		cluster := &clusters[p.Cluster]
		switch {
		case len(cluster.Peers) == 0 || p.rank() == cluster.Peers[0].rank():
			cluster.Peers = append(cluster.Peers, p)
		case p.rank() < cluster.Peers[0].rank():
			cluster.Peers = []Peer{p}
		}
	}
	serving := servingClusters(clusters)
	totalWeight := 0.0
	for _, cluster := range serving {
		totalWeight += float64(max(cluster.Weight, 1)) // a standby has the weight 0; count it as 1, so that serving standbys get equal fractions
	}
	for _, cluster := range serving {
		cluster.TrafficFraction = float64(max(cluster.Weight, 1)) / totalWeight
	}
	return clusters
}

// servingClusters returns the clusters that get new traffic, which are the clusters with the healthiest peers.
// A standby is used only if no weighted cluster is equally healthy.
func servingClusters(clusters []ClusterPeers) []*ClusterPeers {
	var serving []*ClusterPeers
	for i := range clusters {
		c := &clusters[i]
		disabled := c.Weight == 0 && !c.Standby
		if disabled || len(c.Peers) == 0 {
			continue
		}
		// All peers of a cluster have the same rank here, so the first peer represents it.
		switch {
		case len(serving) == 0 || c.Peers[0].rank() == serving[0].Peers[0].rank():
			serving = append(serving, c)
		case c.Peers[0].rank() < serving[0].Peers[0].rank():
			serving = []*ClusterPeers{c}
		}
	}
	// Leave out the standbys if a weighted cluster is among the healthiest.
	if slices.ContainsFunc(serving, func(c *ClusterPeers) bool { return !c.Standby }) {
		return slices.DeleteFunc(serving, func(c *ClusterPeers) bool { return c.Standby })
	}
	return serving
}

// ClusterOf returns the name of a peer's cluster, or "" if the upstream has only one.
func (u *Upstream) ClusterOf(p Peer) string {
	if u.Clusters == nil || int(p.Cluster) >= len(u.Clusters.Shares) {
		return ""
	}
	return u.Clusters.Shares[p.Cluster].Name
}

// PeersInUse returns the peers of the clusters that currently get new traffic. The caller must not change the result.
func (u *Upstream) PeersInUse() []Peer {
	if u.Clusters == nil {
		return u.Peers
	}
	clusters := u.Clusters.Divide(u.Peers)
	return slices.DeleteFunc(slices.Clone(u.Peers), func(p Peer) bool { return clusters[p.Cluster].TrafficFraction == 0 })
}
