package webhook

import (
	"github.com/prometheus/client_golang/prometheus"

	"headgate/api/admin"
)

const (
	reviewsName   = "headgate_webhook_reviews_total"
	reviewsHelp   = "Objects that the API server has sent to the admission webhook, by outcome: admitted, warned, refused, unjudged (admitted without a check)."
	durationName  = "headgate_webhook_review_duration_seconds"
	durationHelp  = "Time from the request of the API server to the answer of the webhook."
	strangersName = "headgate_webhook_strangers_total"
	strangersHelp = "Requests to the webhook without its secret path."
	readyName     = "headgate_webhook_ready"
	readyHelp     = "1 while the webhook listens, has its keys and has read the cluster. All headgate_webhook_ metrics need webhook.listen."
	expiryName    = "headgate_webhook_ca_expiry_timestamp_seconds"
	expiryHelp    = "When the CA of the webhook expires, in Unix time."
)

// metricDocs describes the metrics for the reference page.
func metricDocs() []admin.MetricDoc {
	return []admin.MetricDoc{
		{Name: expiryName, Kind: "gauge", Help: expiryHelp},
		{Name: readyName, Kind: "gauge", Help: readyHelp},
		{Name: durationName, Kind: "histogram", Help: durationHelp},
		{Name: reviewsName, Kind: "counter", Label: "outcome", Help: reviewsHelp},
		{Name: strangersName, Kind: "counter", Help: strangersHelp},
	}
}

type metrics struct {
	reviews       *prometheus.CounterVec
	duration      prometheus.Histogram
	strangers     prometheus.Counter
	ready, expiry *prometheus.Desc
}

func newMetrics() metrics {
	m := metrics{
		reviews:   prometheus.NewCounterVec(prometheus.CounterOpts{Name: reviewsName, Help: reviewsHelp}, []string{"outcome"}),
		duration:  prometheus.NewHistogram(prometheus.HistogramOpts{Name: durationName, Help: durationHelp, Buckets: prometheus.ExponentialBuckets(0.000625, 2, 14)}),
		strangers: prometheus.NewCounter(prometheus.CounterOpts{Name: strangersName, Help: strangersHelp}),
		ready:     prometheus.NewDesc(readyName, readyHelp, nil, nil),
		expiry:    prometheus.NewDesc(expiryName, expiryHelp, nil, nil),
	}
	for _, o := range []outcome{admitted, warned, refused, unjudged} {
		m.reviews.WithLabelValues(string(o))
	}
	return m
}

// Describe implements prometheus.Collector.
func (s *Server) Describe(out chan<- *prometheus.Desc) { prometheus.DescribeByCollect(s, out) }

// Collect implements prometheus.Collector.
func (s *Server) Collect(out chan<- prometheus.Metric) {
	m, keys, ready := s.metrics, s.keyring.current(), 0.0
	m.reviews.Collect(out)
	m.duration.Collect(out)
	m.strangers.Collect(out)
	if keys != nil {
		out <- prometheus.MustNewConstMetric(m.expiry, prometheus.GaugeValue, float64(keys.Expiry().Unix()))
		if _, err := s.clientCAs(); err == nil && s.listening.Load() && s.court.ready.Load() {
			ready = 1
		}
	}
	out <- prometheus.MustNewConstMetric(m.ready, prometheus.GaugeValue, ready)
}
