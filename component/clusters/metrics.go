package clusters

import (
	"time"

	"headgate/api/admin"
	"headgate/internal/metric"
)

func clusterGauge(name, help string, value func(Details) float64) metric.Family[[]Details] {
	return metric.GaugeVec(name, help, []string{"cluster"}, func(clusters []Details, emit metric.Emit) {
		for _, cluster := range clusters {
			emit(value(cluster), cluster.Name)
		}
	})
}

func metricTable() metric.Table[[]Details] {
	return metric.Table[[]Details]{
		clusterGauge("headgate_cluster_api_healthy",
			"1 if the cluster's API server can be read. Otherwise its last known endpoints are served.",
			func(d Details) float64 { return metric.Bool(d.Source.Healthy) }),
		clusterGauge("headgate_cluster_credential_expiring",
			"1 if the token or client certificate in the cluster's kubeconfig expires soon.",
			func(d Details) float64 {
				return metric.Bool(admin.Status{Time: time.Now(), Source: d.Source}.CredentialExpiring())
			}),
		clusterGauge("headgate_cluster_endpoints",
			"Ready pods that the cluster has for the served Services.",
			func(d Details) float64 { return float64(d.Endpoints) }),
		clusterGauge("headgate_cluster_home",
			"1 for the cluster that provides the routes.",
			func(d Details) float64 { return metric.Bool(d.Home) }),
		clusterGauge("headgate_cluster_in_use",
			"1 if the cluster has a weight, or is a standby, in any namespace.",
			func(d Details) float64 { return metric.Bool(d.InUse) }),
		clusterGauge("headgate_cluster_missing_services",
			"Services that the gateway serves but this cluster cannot, except those that are meant to stay in the primary cluster.",
			func(d Details) float64 { return float64(len(d.Lacking())) }),
		clusterGauge("headgate_cluster_problems",
			"Problems that `headgate clusters` lists for the cluster, such as an API server that is down.",
			func(d Details) float64 { return float64(len(d.Problems)) }),
		clusterGauge("headgate_cluster_weight",
			"The cluster's weight in the namespaces that have no shares of their own. It is 0 for a standby.",
			func(d Details) float64 { return float64(d.Weight) }),
	}
}
