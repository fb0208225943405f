package metric

import "github.com/prometheus/client_golang/prometheus"

// Buckets holds the counts of a histogram. It is safe for concurrent use. Pass it to Histogram to expose it under a metric name.
type Buckets struct{ histogram prometheus.Histogram }

// NewBuckets returns buckets whose upper bounds double. For example, NewBuckets(0.5, 3) has the bounds 0.5, 1 and 2.
func NewBuckets(firstBound float64, count int) *Buckets {
	// The name is a placeholder. The function Histogram below exposes the counts under their real name.
	options := prometheus.HistogramOpts{Name: "unnamed", Buckets: prometheus.ExponentialBuckets(firstBound, 2, count)}
	return &Buckets{prometheus.NewHistogram(options)}
}

// Observe counts one value, such as a duration in seconds.
func (b *Buckets) Observe(value float64) { b.histogram.Observe(value) }

// Histogram declares a histogram without labels. T is the type of the value from which metrics are read, such as a component's
// state. At each scrape, buckets picks this histogram's counts from that value.
func Histogram[T any](name, help string, buckets func(T) *Buckets) Family[T] {
	collect := func(source T, desc *prometheus.Desc, out chan<- prometheus.Metric) {
		out <- namedHistogram{buckets(source).histogram, desc}
	}
	return Family[T]{name: name, kind: "histogram", help: help, collect: collect}
}

// namedHistogram exposes the counts of Buckets under the name that was passed to Histogram.
type namedHistogram struct {
	prometheus.Metric
	desc *prometheus.Desc
}

// Desc implements prometheus.Metric.
func (h namedHistogram) Desc() *prometheus.Desc { return h.desc }
