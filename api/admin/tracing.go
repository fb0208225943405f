package admin

import (
	"time"

	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/types/known/timestamppb"

	"headgate/internal/metric"
)

// Tracing holds the statistics of the trace exporter since the daemon started. RejectedSpans counts spans, and Retries counts deliveries to
// the receiver. All other numbers count traced requests.
type Tracing struct {
	Exported        uint64 `json:"exported"`
	DroppedByProxy  uint64 `json:"droppedByProxy"`
	DroppedByQueue  uint64 `json:"droppedByQueue"`
	DroppedByExport uint64 `json:"droppedByExport"`
	RejectedSpans   uint64 `json:"rejectedSpans"`
	Retries         uint64 `json:"retries"`
	Queued          int    `json:"queued"`
	Error           string `json:"error,omitempty"`
}

func tracingMetrics() metric.Table[Status] {
	return metric.Table[Status]{
		metric.Counter("headgate_tracing_exported_total",
			"Traced requests whose spans were delivered.",
			func(s Status) float64 { return float64(s.Tracing.Exported) }),
		metric.CounterVec("headgate_tracing_dropped_total",
			"Traced requests that were dropped: proxy (tracing.maxPerSecond, or the daemon did not fetch them), queue "+
				"(tracing.queueSize), export (refused, or tried for five minutes).",
			[]string{"stage"}, func(s Status, emit metric.Emit) {
				emit(float64(s.Tracing.DroppedByProxy), "proxy")
				emit(float64(s.Tracing.DroppedByQueue), "queue")
				emit(float64(s.Tracing.DroppedByExport), "export")
			}),
		metric.Counter("headgate_tracing_rejected_spans_total",
			"Spans that the trace receiver rejected, although it accepted their export request.",
			func(s Status) float64 { return float64(s.Tracing.RejectedSpans) }),
		metric.Counter("headgate_tracing_retries_total",
			"Export requests to the trace receiver that were retried.",
			func(s Status) float64 { return float64(s.Tracing.Retries) }),
		metric.Gauge("headgate_tracing_queued",
			"Traced requests whose spans are waiting to be exported.",
			func(s Status) float64 { return float64(s.Tracing.Queued) }),
	}
}

// Exemplar is a sample request from one histogram bucket.
type Exemplar struct {
	TraceID string
	Seconds float64
	Time    time.Time
}

// Exemplars links the histogram of request durations to traces.
type Exemplars struct {
	// Enabled reports whether exemplars are on. The daemon offers the OpenMetrics format only then. Exemplars need that format, but it has a
	// drawback: it changes bucket labels from le="1" to le="1.0".
	Enabled func() bool
	Find    func(labels map[string]string, bucket int) (Exemplar, bool)
}

// SetExemplars must be called before Serve.
func (m *Metrics) SetExemplars(exemplars Exemplars) { m.exemplars = exemplars }

func (e Exemplars) enabled() bool { return e.Enabled != nil && e.Enabled() }

func (e Exemplars) attach(families []*dto.MetricFamily) {
	labels := map[string]string{} // reused, because all series have the same label names
	for _, family := range families {
		if family.GetName() != proxyPrefix+"request_duration_seconds" || !e.enabled() {
			continue
		}
		for _, series := range family.GetMetric() {
			for _, l := range series.GetLabel() {
				labels[l.GetName()] = l.GetValue()
			}
			for i, bucket := range series.GetHistogram().GetBucket() {
				if exemplar, found := e.Find(labels, i); found {
					bucket.Exemplar = &dto.Exemplar{
						Label: []*dto.LabelPair{{Name: new("trace_id"), Value: new(exemplar.TraceID)}}, Value: new(exemplar.Seconds),
						Timestamp: timestamppb.New(exemplar.Time),
					}
				}
			}
		}
	}
}
