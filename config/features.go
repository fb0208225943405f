package config

import "headgate/gateway/snapshot"

// Features selects the optional kinds that are watched and granted. Nodes are read in every mode, because any Service
// may ask for NodePorts.
func (c Config) Features() []snapshot.Feature {
	features := []snapshot.Feature{snapshot.NamedConfigMaps, snapshot.NodeAddresses, snapshot.GatewayClasses, snapshot.EdgePolicies}
	if c.Reach.Routes {
		features = append(features, snapshot.PodBlocks)
	}
	if c.Upstreams.RequireReferenceGrants { // the grants are needed even if there is no GatewayClass
		features = append(features, snapshot.ReferenceGrants)
	}
	if c.ReadsForeignFilters() {
		features = append(features, snapshot.ForeignFilters)
	}
	return append(features, c.LoadBalancer.features()...)
}
