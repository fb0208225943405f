package webhook

import (
	"sync/atomic"

	"headgate/internal/metric"
)

type metrics struct {
	reviews      map[outcome]*atomic.Uint64
	duration     *metric.Buckets
	unauthorized *atomic.Uint64 // requests that did not use the webhook's secret URL path
}

func newMetrics() metrics {
	return metrics{
		reviews:      map[outcome]*atomic.Uint64{admitted: {}, warned: {}, refused: {}, notChecked: {}},
		duration:     metric.NewBuckets(0.000625, 14), // 14 doubling buckets, from 0.625 ms to about 5 s
		unauthorized: new(atomic.Uint64),
	}
}

func metricTable() metric.Table[*Server] {
	return metric.Table[*Server]{
		// Unlike a Gauge, a GaugeVec without labels can emit no value at all until the keys are loaded.
		metric.GaugeVec("headgate_webhook_ca_expiry_timestamp_seconds",
			"When the CA of the webhook expires, in Unix time.",
			nil, func(s *Server, emit metric.Emit) {
				if keys := s.keyring.current(); keys != nil {
					emit(float64(keys.Expiry().Unix()))
				}
			}),
		metric.Gauge("headgate_webhook_ready",
			"1 while the webhook listens, has its keys and has read the cluster. All headgate_webhook_ metrics need webhook.listen.",
			func(s *Server) float64 {
				if s.keyring.current() == nil {
					return 0
				}
				_, err := s.clientCAs()
				return metric.Bool(err == nil && s.listening.Load() && s.reviewer.ready.Load())
			}),
		metric.Histogram("headgate_webhook_review_duration_seconds",
			"Time from the request of the API server to the answer of the webhook.",
			func(s *Server) *metric.Buckets { return s.metrics.duration }),
		metric.CounterVec("headgate_webhook_reviews_total",
			"Objects that the API server has sent to the admission webhook, by outcome: admitted, warned, refused, unjudged "+
				"(admitted without a check).",
			[]string{"outcome"}, func(s *Server, emit metric.Emit) {
				for result, count := range s.metrics.reviews {
					emit(float64(count.Load()), string(result))
				}
			}),
		metric.Counter("headgate_webhook_strangers_total",
			"Requests to the webhook that did not use its secret URL path.",
			func(s *Server) float64 { return float64(s.metrics.unauthorized.Load()) }),
	}
}
