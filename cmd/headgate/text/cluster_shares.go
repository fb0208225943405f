package text

import (
	"fmt"
	"strings"

	"headgate/sync/nginx/luapush"
)

// formatClusterShares describes how the traffic of one backend is split between Kubernetes clusters, for example "blue 100%, green 0%
// (no endpoints)".
func formatClusterShares(shares []luapush.ClusterShare) string {
	var parts []string
	for _, s := range shares {
		part := fmt.Sprintf("%s %.3g%%", s.Name, s.Percent)
		switch {
		case s.Endpoints == 0:
			part += " (no endpoints)"
		case s.Standby:
			part += " (standby)"
		case s.Weight > 0 && s.Percent == 0:
			part += " (no healthy endpoint)"
		}
		parts = append(parts, part)
	}
	return strings.Join(parts, ", ")
}

// addressInCluster returns a text such as "10.0.0.1:80 in blue". In a setup with a single cluster, the cluster name is empty and only
// the address is returned.
func addressInCluster(address, cluster string) string {
	if cluster == "" {
		return address
	}
	return address + " in " + cluster
}
