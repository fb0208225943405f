package proxymetrics

import (
	"strings"
	"sync"

	"headgate/lua"
)

// Prefix is the start of the name of every proxy metric.
const Prefix = "headgate_proxy_"

var families = sync.OnceValue(lua.Families) //nolint:gochecknoglobals // a constant list, which is costly to read for each scrape

// RouteLabels holds the formatted labels of a route. Labels are written in alphabetical order. Some samples also have the labels method,
// reason or status, so the route's labels are split into three pieces, between which these can be inserted.
type RouteLabels struct {
	BeforeMethod string // such as host="shop.test",ingress="shop/web",kind="Ingress"
	BeforeReason string // such as ,namespace="shop",port="80"
	BeforeStatus string // such as ,service="cart"
}

// Labels formats the route's labels, with the given value for the label ingress. The label namespace is always that of k.Ingress.
func (k RouteKey) Labels(ingress string) RouteLabels {
	namespace, _, _ := strings.Cut(k.Ingress, "/")
	return RouteLabels{
		BeforeMethod: `host="` + escapeLabelValue(k.Host) + `",ingress="` + escapeLabelValue(ingress) +
			`",kind="` + escapeLabelValue(k.Kind) + `"`,
		BeforeReason: `,namespace="` + escapeLabelValue(namespace) + `",port="` + escapeLabelValue(k.Port) + `"`,
		BeforeStatus: Label(",service", k.Service),
	}
}

// Expand writes the counters of all routes and upstreams as Prometheus series. It does not write the other metrics, in r.Text.
func (r Report) Expand(w *Writer) {
	labels := make([]RouteLabels, len(r.Routes))
	for i, route := range r.Routes {
		labels[i] = route.Labels(route.Ingress)
	}
	for _, family := range families() {
		w.Family(family.Name, family.Kind, family.Help)
		// Only the per-route metrics start with the label host.
		isPerRoute := strings.HasPrefix(family.Labels, "host,")
		if !isPerRoute {
			r.writeUpstreams(w, family.Name)
			continue
		}
		names := []string{family.Name}
		if family.Kind == "histogram" {
			names = []string{family.Name + "_bucket", family.Name + "_sum", family.Name + "_count"}
		}
		for i, route := range r.Routes {
			for _, name := range names {
				metric := strings.TrimPrefix(name, Prefix)
				route.Write(w, metric, name, labels[i])
			}
		}
	}
}

func (r Report) writeUpstreams(w *Writer, name string) {
	switch strings.TrimPrefix(name, Prefix) {
	case "upstream_peers":
		for _, u := range r.upstreams {
			w.Sample(name, u.totalEndpoints, `state="all",`, u.label)
			w.Sample(name, u.down, `state="down",`, u.label)
			w.Sample(name, u.ejected, `state="ejected",`, u.label)
		}
	case "upstream_requests":
		for _, u := range r.upstreams {
			if u.countsInFlight {
				w.Sample(name, u.inFlight, u.label)
			}
		}
	case "upstream_queued_requests":
		for _, u := range r.upstreams {
			if u.hasQueue {
				w.Sample(name, u.queued, u.label)
			}
		}
	case "upstream_panic":
		for _, u := range r.upstreams {
			w.Sample(name, u.panicking, u.label)
		}
	}
}

// Write writes the route's samples of one metric. metric selects the values, such as "requests_total". outputName is the name under which
// they appear, such as "headgate_proxy_requests_total" or "nginx_ingress_controller_requests". Counters and histograms that are still zero
// are omitted.
func (r *Route) Write(w *Writer, metric, outputName string, labels RouteLabels) {
	switch metric {
	case "requests_total":
		for _, c := range r.requests {
			method, status, _ := strings.Cut(c.name, "/") // such as "GET/200"
			w.Sample(outputName, c.count, labels.BeforeMethod, `,method="`, method, `"`, labels.BeforeReason, labels.BeforeStatus,
				`,status="`, status, `"`)
		}
	case "failures_total":
		for _, c := range r.failures {
			w.Sample(outputName, c.count, labels.BeforeMethod, labels.BeforeReason, `,reason="`, c.name, `"`, labels.BeforeStatus)
		}
	case "received_bytes_total":
		writeCounter(w, outputName, r.receivedBytes, labels)
	case "sent_bytes_total":
		writeCounter(w, outputName, r.sentBytes, labels)
	default:
		if part, found := strings.CutPrefix(metric, "request_duration_seconds_"); found {
			r.requestDuration.write(w, part, outputName, labels)
		} else if part, found := strings.CutPrefix(metric, "upstream_duration_seconds_"); found {
			r.upstreamDuration.write(w, part, outputName, labels)
		}
	}
}

// WithoutLongBuckets returns a copy of the route whose histograms have no bound above 10 s.
func (r *Route) WithoutLongBuckets() *Route {
	short := *r
	short.requestDuration.omitsLongBuckets, short.upstreamDuration.omitsLongBuckets = true, true
	return &short
}

func writeCounter(w *Writer, name string, value float64, labels RouteLabels) {
	if value > 0 {
		w.Sample(name, value, labels.BeforeMethod, labels.BeforeReason, labels.BeforeStatus)
	}
}

func (h *histogram) write(w *Writer, part, name string, labels RouteLabels) {
	if h.count == 0 {
		return
	}
	switch part {
	case "bucket":
		w.writeBuckets(name, h, labels)
	case "sum":
		w.Sample(name, h.sumMilliseconds/1000, labels.BeforeMethod, labels.BeforeReason, labels.BeforeStatus)
	case "count":
		writeCounter(w, name, h.count, labels)
	}
}

// bucketBounds returns the upper bounds of the histogram buckets, in seconds. They must equal BOUNDS in telemetry/series_store.lua,
// which a test checks.
func bucketBounds() [bucketCount]string {
	return [...]string{"0.005", "0.01", "0.025", "0.05", "0.1", "0.25", "0.5", "1", "2.5", "5", "10", "30", "120", "600", "+Inf"}
}
