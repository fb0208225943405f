// Package traffic keeps statistics of the requests that the proxy has served: for the whole edge host over the last hour, and for each
// route over the last half minute. The nginx workers report only the routes that had requests, so the cost does not depend on how many
// routes exist, or on how often the statistics are read.
package traffic

import (
	"math"
	"strings"

	"headgate/gateway/model"
)

// buckets is the number of buckets in the histogram of request durations.
const buckets = 15

// bucketBoundsMs returns the upper bounds of all buckets but the last, in milliseconds. They must match series_store.lua.
func bucketBoundsMs() [buckets - 1]float64 {
	return [...]float64{5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000, 30_000, 120_000, 600_000}
}

// Bucket returns the index of the bucket of a duration in seconds.
func Bucket(seconds float64) int {
	for i, bound := range bucketBoundsMs() {
		if seconds <= bound/1000 {
			return i
		}
	}
	return buckets - 1
}

// Figures summarizes the requests that completed within a period.
type Figures struct {
	Requests uint64  `json:"requests"`
	Rate     float64 `json:"rate"` // per second
	// ErrorShare is the fraction (0 to 1) of requests with a status of 500 or above. ClientErrorShare is the fraction with a 4xx status.
	ErrorShare       float64 `json:"errorShare"`
	ClientErrorShare float64 `json:"clientErrorShare"`
	// P50Ms and P99Ms are duration percentiles, interpolated within histogram buckets from 5 ms to 600 s. They are 0 without requests.
	P50Ms                  float64 `json:"p50Ms"`
	P99Ms                  float64 `json:"p99Ms"`
	ReceivedBytesPerSecond float64 `json:"receivedBytesPerSecond"`
	SentBytesPerSecond     float64 `json:"sentBytesPerSecond"`
}

// RouteKey identifies a route in the statistics. Paths are counted together if they have the same host name, Kubernetes object and
// Service port. For requests that match no path, only Host is set. For requests that match no host, all fields are empty.
type RouteKey struct {
	Host    string `json:"host"`
	Kind    string `json:"kind"`
	Object  string `json:"object"` // namespace/name
	Service string `json:"service"`
	Port    string `json:"port"`
}

// RouteFigures are the current figures of a route.
type RouteFigures struct {
	RouteKey
	Figures
}

// ParseLabel parses the label under which metrics.lua counts a route, such as "a.test\nshop/web\nweb\n80". The fields are host,
// object, Service, port and kind. The kind is omitted for an Ingress.
func ParseLabel(label string) RouteKey {
	var k RouteKey
	for _, field := range []*string{&k.Host, &k.Object, &k.Service, &k.Port, &k.Kind} {
		*field, label, _ = strings.Cut(label, "\n")
	}
	if k.Kind == "" && k.Object != "" {
		k.Kind = "Ingress"
	}
	return k
}

// AppendLabel appends the label of a route; see ParseLabel. The label does not name the listener, so all listeners are counted together.
func AppendLabel(b []byte, host model.HostName, s model.Source) []byte {
	b = append(b, host...)
	b = append(b, '\n')
	if s.Name != "" {
		b = append(b, s.Namespace...)
		b = append(b, '/')
		b = append(b, s.Name...)
	}
	b = append(b, '\n')
	b = append(b, s.Service...)
	b = append(b, '\n')
	b = append(b, s.Port...)
	if s.Name != "" && s.Kind != "Ingress" {
		b = append(b, '\n')
		b = append(b, s.Kind...)
	}
	return b
}

// counts holds request counters, the duration histogram, and the bytes received and sent. ClientErrors counts 4xx responses, and Errors 5xx
// responses. One value covers at most 40 seconds, so 32 bits are enough.
//
// Hosts exchange this struct in binary form, and store it. Increase countsFormat whenever it changes.
type counts struct {
	Requests     uint32          `json:"Requests"`
	ClientErrors uint32          `json:"ClientErrors"`
	Errors       uint32          `json:"Errors"`
	Durations    [buckets]uint32 `json:"Durations"`
	Received     float32         `json:"Received"`
	Sent         float32         `json:"Sent"`
}

// countsFormat is the version of counts. Format 1 had no number, and is read as 0.
const countsFormat = 2

func (c *counts) add(other *counts) {
	c.Requests += other.Requests
	c.ClientErrors += other.ClientErrors
	c.Errors += other.Errors
	c.Received += other.Received
	c.Sent += other.Sent
	for i, n := range &other.Durations {
		c.Durations[i] += n
	}
}

func (c *counts) figures(seconds float64) Figures {
	if c.Requests == 0 {
		return Figures{}
	}
	n := float64(c.Requests)
	return Figures{
		Requests: uint64(c.Requests), Rate: round(n/seconds, 1e3),
		ErrorShare: round(float64(c.Errors)/n, 1e6), ClientErrorShare: round(float64(c.ClientErrors)/n, 1e6),
		P50Ms: c.quantile(0.5), P99Ms: c.quantile(0.99),
		ReceivedBytesPerSecond: math.Round(float64(c.Received) / seconds), SentBytesPerSecond: math.Round(float64(c.Sent) / seconds),
	}
}

// quantile estimates a duration quantile in milliseconds. It uses the method of Prometheus's histogram_quantile, so that both agree.
func (c *counts) quantile(q float64) float64 {
	var total float64
	for _, n := range &c.Durations {
		total += float64(n)
	}
	rank := total * q
	if rank == 0 {
		return 0
	}
	var lowerBound float64
	for i, upperBound := range bucketBoundsMs() {
		n := float64(c.Durations[i])
		if rank <= n {
			interpolated := lowerBound + (upperBound-lowerBound)*rank/n // assumes that the durations are spread evenly over the bucket
			return round(interpolated, 10)
		}
		rank = rank - n
		lowerBound = upperBound
	}
	return lowerBound // The quantile is in the last bucket, which has no upper bound.
}

func round(x, scale float64) float64 { return math.Round(x*scale) / scale }
