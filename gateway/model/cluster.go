package model

import "net/netip"

// ClusterHeader selects a cluster by name, if the client is in Clusters.TestNetworks.
const ClusterHeader = "Headgate-Cluster"

// Clusters divides an upstream's traffic among Kubernetes clusters. The balancer picks a cluster first, and then a peer (endpoint) in it.
//
//   - The clusters that have a weight and a healthy peer share the traffic by their weights, however many peers each has.
//   - If there is no such cluster, the standbys with a healthy peer share the traffic equally.
//   - If there is none of these either, the unhealthy peers of both kinds of clusters are tried, and then their draining peers.
//   - A cluster with weight 0 that is not a standby never gets new traffic. It keeps its sticky sessions and open connections.
type Clusters struct {
	// Shares has an entry for each cluster that may serve the upstream, also if that cluster has no peer. It is sorted by name.
	Shares []ClusterShare
	// First names the oldest cluster. Sticky sessions that began before a second cluster was added belong to it.
	First string
	// TestNetworks are the client IPs that may use ClusterHeader.
	TestNetworks []netip.Prefix `json:",omitempty"`
}

// ClusterShare is one cluster's part in an upstream.
type ClusterShare struct {
	Name    string
	Weight  uint16 // 0–100; always 0 for a standby
	Standby bool   `json:",omitzero"`
}
