// Package metric declares the Prometheus metrics of the Go processes. A package lists its metrics in one Table, which yields both the
// collector and the rows of docs/reference/metrics.md, so the reference cannot become outdated.
package metric

import (
	"strings"

	"github.com/prometheus/client_golang/prometheus"
)

// Doc describes one metric for the reference page.
type Doc struct {
	Name  string
	Kind  string // "gauge", "counter" or "histogram"
	Label string // the label names, separated by commas
	Help  string
}

// Family is one metric with all its series. It reads their values from a T, such as the status of a process.
type Family[T any] struct {
	name, kind, help string
	labels           []string
	collect          func(source T, desc *prometheus.Desc, out chan<- prometheus.Metric)
}

// Emit reports one series. It takes one label value for each label of the metric, in the order of their declaration.
type Emit func(value float64, labelValues ...string)

// Gauge declares a gauge that always has exactly one series.
func Gauge[T any](name, help string, value func(T) float64) Family[T] {
	return GaugeVec(name, help, nil, func(source T, emit Emit) { emit(value(source)) })
}

// Counter declares a counter that always has exactly one series.
func Counter[T any](name, help string, value func(T) float64) Family[T] {
	return CounterVec(name, help, nil, func(source T, emit Emit) { emit(value(source)) })
}

// GaugeVec declares a gauge with any number of series, including none.
func GaugeVec[T any](name, help string, labels []string, read func(T, Emit)) Family[T] {
	return Family[T]{name: name, kind: "gauge", help: help, labels: labels, collect: collectValues(prometheus.GaugeValue, read)}
}

// CounterVec is like GaugeVec, but declares a counter.
func CounterVec[T any](name, help string, labels []string, read func(T, Emit)) Family[T] {
	return Family[T]{name: name, kind: "counter", help: help, labels: labels, collect: collectValues(prometheus.CounterValue, read)}
}

func collectValues[T any](valueType prometheus.ValueType, read func(T, Emit)) func(T, *prometheus.Desc, chan<- prometheus.Metric) {
	return func(source T, desc *prometheus.Desc, out chan<- prometheus.Metric) {
		read(source, func(value float64, labelValues ...string) {
			out <- prometheus.MustNewConstMetric(desc, valueType, value, labelValues...)
		})
	}
}

// Bool converts true to 1 and false to 0.
func Bool(value bool) float64 { //nolint:revive // flag-parameter: the boolean is the value to convert
	if value {
		return 1
	}
	return 0
}

// Table lists metrics that are read from the same source.
type Table[T any] []Family[T]

func (t Table[T]) Docs() []Doc {
	docs := make([]Doc, len(t))
	for i, family := range t {
		docs[i] = Doc{Name: family.name, Kind: family.kind, Label: strings.Join(family.labels, ", "), Help: family.help}
	}
	return docs
}

// The collector calls source once per scrape.
func (t Table[T]) Collector(source func() T) prometheus.Collector {
	c := &collector[T]{table: t, source: source}
	for _, family := range t {
		c.descs = append(c.descs, prometheus.NewDesc(family.name, family.help, family.labels, nil))
	}
	return c
}

type collector[T any] struct {
	table  Table[T]
	descs  []*prometheus.Desc // one for each row of the table
	source func() T
}

func (c *collector[T]) Describe(out chan<- *prometheus.Desc) {
	for _, desc := range c.descs {
		out <- desc
	}
}

func (c *collector[T]) Collect(out chan<- prometheus.Metric) {
	source := c.source()
	for i, family := range c.table {
		family.collect(source, c.descs[i], out)
	}
}
