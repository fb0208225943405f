// Package proxymetrics reads the metrics that the proxy reports, and writes them in Prometheus's text format.
//
// A route has about 40 series, so the text for 10,000 routes takes over 40 MiB. No process ever holds that text. The proxy sends one
// compact line for each route and upstream (lua/headgate/telemetry/exposition.lua), and this package expands the lines while the
// daemon writes its response. Tabs separate the fields, which are shown with "|" here:
//
//	#route/2|received bytes|sent bytes|request durations|upstream durations|requests|failures|host|ingress|service|port|kind
//	#route/2|300|4096|27 2 0 1|0|GET/200=2 POST/403=1|forbidden=1|shop.test|shop/web|cart|80
//
//	#upstream|endpoints|ejected|down|panic|requests in flight|ID|queued requests
//	#upstream|3|1|0|0||shop/cart/80|
//
// The two duration fields are histograms. The first number is the sum in milliseconds. The others are the counts of the buckets, without
// trailing zeros. So "27 2 0 1" is three requests that took 27 ms in total: two in the first bucket, and one in the third.
//
// The number in "#route/2" is the format of the line. Lines of another format are ignored, so the routes are missing from a scrape
// between the start of a new daemon and its first reload of nginx.
//
// The example route has no kind, which means Ingress. The example upstream has empty fields, because it has no queue, and the proxy does
// not count its requests in flight. The lines start with "#", which makes them comments in Prometheus's text format.
package proxymetrics

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Report is one response of the proxy. The zero value has no metrics.
type Report struct {
	Routes    []*Route // sorted by their keys
	upstreams []upstream
	// Text has all other metrics of the response, which are already in Prometheus's text format. Parse does not check them.
	Text []byte
}

// RouteKey has the label values of a route. They are empty for requests that matched no route.
type RouteKey struct{ Host, Ingress, Service, Port, Kind string }

// Route has the counters of one route.
type Route struct {
	RouteKey
	receivedBytes, sentBytes          float64
	requestDuration, upstreamDuration histogram
	requests                          []namedCount // with names like "GET/200"
	failures                          []namedCount // by reason
}

const (
	bucketCount     = 15
	unboundedBucket = bucketCount - 1
	// shortBuckets is the number of buckets up to 10 s.
	shortBuckets = 11
)

type histogram struct {
	sumMilliseconds  float64
	count            float64
	buckets          [bucketCount]float64 // not cumulative
	omitsLongBuckets bool
}

type namedCount struct {
	name  string
	count float64
}

type upstream struct {
	label          string // such as upstream="shop/cart/80"
	totalEndpoints float64
	ejected        float64 // endpoints that are skipped after failed requests
	down           float64 // endpoints that fail their health check
	// panicking is 1 while so many endpoints are down or ejected that the proxy uses all of them.
	panicking      float64
	inFlight       float64
	countsInFlight bool // false if the proxy does not count requests in flight for this upstream
	queued         float64
	hasQueue       bool
}

// Parse reads a response of GET /v1/metrics. It fails if a compact line is malformed, or if the response is cut off within a line.
func Parse(response []byte) (Report, error) {
	p := parser{routes: map[RouteKey]*Route{}}
	text := strings.ToValidUTF8(string(response), "\uFFFD")
	for line := range strings.Lines(text) {
		content, complete := strings.CutSuffix(line, "\n")
		lineType, fields, _ := strings.Cut(content, "\t")
		switch {
		case !complete:
			p.err = errors.New("it is cut off")
		case lineType == "#route/2":
			p.addRoute(fields)
		case lineType == "#upstream":
			p.addUpstream(fields)
		case strings.HasPrefix(lineType, "#route"): // another format
		default:
			p.report.Text = append(p.report.Text, line...)
		}
		if p.err != nil {
			return Report{}, fmt.Errorf("read the line %.200q of the proxy's metrics: %w", line, p.err)
		}
	}
	slices.SortFunc(p.report.Routes, compareRoutes)
	slices.SortFunc(p.report.upstreams, func(a, b upstream) int { return strings.Compare(a.label, b.label) })
	return p.report, nil
}

func compareRoutes(a, b *Route) int {
	if a.Host != b.Host {
		return strings.Compare(a.Host, b.Host)
	}
	return slices.Compare([]string{a.Ingress, a.Kind, a.Port, a.Service}, []string{b.Ingress, b.Kind, b.Port, b.Service})
}

type parser struct {
	report Report
	routes map[RouteKey]*Route
	err    error // the first error
}

// Lines with equal labels are added up, because Prometheus rejects duplicate series. For example, the proxy sends two lines whose labels
// are all empty: one for requests that matched no host, and one for those that matched no path of the catch-all host.
func (p *parser) addRoute(line string) {
	const (
		receivedField = iota
		sentField
		requestDurationField
		upstreamDurationField
		requestsField
		failuresField
		hostField
		ingressField
		serviceField
		portField
		kindField
		fieldCount
	)
	var fields [fieldCount]string
	splitInto(fields[:], line)
	key := RouteKey{
		Host: fields[hostField], Ingress: fields[ingressField], Service: fields[serviceField], Port: fields[portField], Kind: fields[kindField],
	}
	if key.Ingress != "" { // The field holds the name of the route's Kubernetes object, whose kind defaults to Ingress.
		key.Kind = cmp.Or(key.Kind, "Ingress")
	}
	route := p.routes[key]
	if route == nil {
		route = &Route{RouteKey: key}
		p.routes[key] = route
		p.report.Routes = append(p.report.Routes, route)
	}
	route.receivedBytes += p.parseNumber(fields[receivedField])
	route.sentBytes += p.parseNumber(fields[sentField])
	p.addHistogram(&route.requestDuration, fields[requestDurationField])
	p.addHistogram(&route.upstreamDuration, fields[upstreamDurationField])
	route.requests = p.addCounts(route.requests, fields[requestsField])
	route.failures = p.addCounts(route.failures, fields[failuresField])
}

func (p *parser) addHistogram(h *histogram, field string) {
	sum, buckets, _ := strings.Cut(field, " ")
	h.sumMilliseconds += p.parseNumber(sum)
	bucket := 0
	for word := range strings.FieldsSeq(buckets) {
		if bucket == bucketCount {
			p.err = errors.New("a histogram has too many buckets")
			return
		}
		count := p.parseNumber(word)
		h.buckets[bucket] += count
		h.count += count
		bucket++
	}
}

func (p *parser) addCounts(counts []namedCount, field string) []namedCount {
	for word := range strings.FieldsSeq(field) {
		name, value, _ := strings.Cut(word, "=")
		name = escapeLabelValue(name)
		i, found := slices.BinarySearchFunc(counts, name, func(c namedCount, name string) int { return strings.Compare(c.name, name) })
		if !found {
			counts = slices.Insert(counts, i, namedCount{name: name})
		}
		counts[i].count += p.parseNumber(value)
	}
	return counts
}

func (p *parser) addUpstream(line string) {
	const (
		endpointsField = iota
		ejectedField
		downField
		panicField
		inFlightField
		idField
		queuedField
		fieldCount
	)
	var fields [fieldCount]string
	splitInto(fields[:], line)
	p.report.upstreams = append(p.report.upstreams, upstream{
		totalEndpoints: p.parseNumber(fields[endpointsField]),
		ejected:        p.parseNumber(fields[ejectedField]),
		down:           p.parseNumber(fields[downField]),
		panicking:      p.parseNumber(fields[panicField]),
		inFlight:       p.parseNumber(cmp.Or(fields[inFlightField], "0")),
		countsInFlight: fields[inFlightField] != "",
		queued:         p.parseNumber(cmp.Or(fields[queuedField], "0")),
		hasQueue:       fields[queuedField] != "",
		label:          Label("upstream", fields[idField]),
	})
}

func (p *parser) parseNumber(text string) float64 {
	value, err := strconv.ParseFloat(text, 64)
	if p.err == nil {
		p.err = err
	}
	return value
}

func splitInto(fields []string, line string) {
	for i := range fields {
		fields[i], line, _ = strings.Cut(line, "\t")
	}
}
