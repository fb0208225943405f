package acme

import (
	"github.com/prometheus/client_golang/prometheus"

	"headgate/api/admin"
)

// metricDocs describes the metrics for the reference page.
func metricDocs() []admin.MetricDoc {
	return []admin.MetricDoc{
		{Name: "headgate_acme_certificates", Kind: "gauge", Label: "state", Help: "Names whose certificates ACME provides, by state: valid, pending, failing. It needs acme.email."},
		{Name: "headgate_acme_orders_total", Kind: "counter", Label: "result", Help: "Orders that this host has completed, by result: issued, failed."},
	}
}

// Describe implements prometheus.Collector.
func (m *Manager) Describe(into chan<- *prometheus.Desc) { prometheus.DescribeByCollect(m, into) }

// Collect implements prometheus.Collector.
func (m *Manager) Collect(into chan<- prometheus.Metric) {
	send := func(doc admin.MetricDoc, kind prometheus.ValueType, value float64, label string) {
		into <- prometheus.MustNewConstMetric(prometheus.NewDesc(doc.Name, doc.Help, []string{doc.Label}, nil), kind, value, label)
	}
	docs := metricDocs()
	states := map[string]float64{Valid: 0, Pending: 0, Failing: 0}
	for _, d := range m.List() {
		states[d.State]++
	}
	for state, n := range states {
		send(docs[0], prometheus.GaugeValue, n, state)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, result := range []string{"issued", "failed"} {
		send(docs[1], prometheus.CounterValue, float64(m.results[result]), result)
	}
}
