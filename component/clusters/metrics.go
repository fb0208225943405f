package clusters

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"headgate/api/admin"
)

// clusterGauge is a metric with one series for each cluster. An installation that lists no clusters has none of these series.
type clusterGauge struct {
	name, help string
	value      func(Details) float64
}

func clusterGauges() []clusterGauge {
	number := map[bool]float64{true: 1}
	return []clusterGauge{
		{"headgate_cluster_api_healthy", "1 if the cluster's API server can be read. Otherwise its last known endpoints are served.",
			func(d Details) float64 { return number[d.Source.Healthy] }},
		{"headgate_cluster_credential_expiring", "1 if the token or client certificate in the cluster's kubeconfig expires soon.",
			func(d Details) float64 {
				return number[admin.Status{Time: time.Now(), Source: d.Source}.CredentialExpiring()]
			}},
		{"headgate_cluster_endpoints", "Ready pods that the cluster has for the served Services.",
			func(d Details) float64 { return float64(d.Endpoints) }},
		{"headgate_cluster_home", "1 for the cluster that provides the routes.",
			func(d Details) float64 { return number[d.Home] }},
		{"headgate_cluster_in_use", "1 if the cluster has a weight, or is a standby, in any namespace.",
			func(d Details) float64 { return number[d.InUse] }},
		{"headgate_cluster_missing_services", "Served Services that the cluster cannot serve, without those that stay in the home on purpose.",
			func(d Details) float64 { return float64(len(d.Lacking())) }},
		{"headgate_cluster_problems", "Problems that `headgate clusters` lists for the cluster, such as an API server that is down.",
			func(d Details) float64 { return float64(len(d.Problems)) }},
		{"headgate_cluster_weight", "The cluster's weight in the namespaces that were not shifted by themselves. It is 0 for a standby.",
			func(d Details) float64 { return float64(d.Weight) }},
	}
}

func metricDocs() (docs []admin.MetricDoc) {
	for _, gauge := range clusterGauges() {
		docs = append(docs, admin.MetricDoc{Name: gauge.name, Kind: "gauge", Label: "cluster", Help: gauge.help})
	}
	return docs
}

func (g clusterGauge) description() *prometheus.Desc {
	return prometheus.NewDesc(g.name, g.help, []string{"cluster"}, nil)
}

// collector reports the clusters that the function returns at each scrape.
type collector func() []Details

// Describe implements prometheus.Collector.
func (collector) Describe(into chan<- *prometheus.Desc) {
	for _, gauge := range clusterGauges() {
		into <- gauge.description()
	}
}

// Collect implements prometheus.Collector.
func (c collector) Collect(into chan<- prometheus.Metric) {
	for _, cluster := range c() {
		for _, gauge := range clusterGauges() {
			into <- prometheus.MustNewConstMetric(gauge.description(), prometheus.GaugeValue, gauge.value(cluster), cluster.Name)
		}
	}
}
