package services

import (
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"headgate/api/admin"
)

// family is a metric that is read from a List.
type family struct {
	name, help string
	labels     []string
	read       func(l List, set setter)
}

type setter func(value uint64, labels ...string)

func (f family) isCounter() bool { return strings.HasSuffix(f.name, "_total") }

// perPort makes a family with series for each port that read sets a value for.
func perPort(name, help string, read func(Service, setter), labels ...string) family {
	return family{name, help, slices.Concat([]string{"namespace", "name", "address", "port", "protocol", "host"}, labels), func(l List, set setter) {
		for _, s := range l.Services {
			if s.State != Pending {
				read(s, func(value uint64, more ...string) {
					set(value, append([]string{s.Namespace, s.Name, s.Address, strconv.Itoa(int(s.Port)), s.Protocol, s.ServerName}, more...)...)
				})
			}
		}
	}}
}

func counted(read func(*Traffic, setter)) func(Service, setter) {
	return func(s Service, set setter) {
		if s.Traffic != nil {
			read(s.Traffic, set)
		}
	}
}

func families() []family {
	return []family{
		perPort("headgate_service_ready_peers", "Endpoints of a TCP or UDP port that neither drain nor fail their health check.",
			func(s Service, set setter) { set(uint64(s.Ready)) }),
		perPort("headgate_service_direct_return", "1 for a port with direct return, 0 for one that asks for it and is served without; others have no series.",
			func(s Service, set setter) {
				if s.Way == Direct {
					set(1)
				} else if s.NotDirect != "" {
					set(0)
				}
			}),
		perPort("headgate_service_open_connections", "Open TCP connections or UDP flows through this host.",
			counted(func(t *Traffic, set setter) { set(t.Active) })),
		perPort("headgate_service_unprotected_connections", "Open connections that would end if this host died.",
			counted(func(t *Traffic, set setter) { set(t.Unprotected) })),
		perPort("headgate_service_connections_total", "TCP connections or UDP flows that began on this host.",
			counted(func(t *Traffic, set setter) { set(t.Connections) })),
		perPort("headgate_service_bytes_total", "Bytes received from and sent to clients; with the headers of packets where the kernel forwards. Answers by direct return are not seen.",
			counted(func(t *Traffic, set setter) {
				set(t.ReceivedBytes, "received")
				set(t.SentBytes, "sent")
			}), "direction"),
		perPort("headgate_service_drops_total", "Packets or connections that reached no endpoint, by reason: denied (source ranges), no_peer.",
			counted(func(t *Traffic, set setter) {
				set(t.Denied, "denied")
				set(t.Drops-t.Denied, "no_peer")
			}), "reason"),
		{"headgate_service_states", "TCP and UDP ports by state: serving, refusing (no endpoint), failed (on this host), " +
			"blocked (by a NetworkPolicy; only while there are any); pending counts load balancers without any.",
			[]string{"state"}, func(l List, set setter) {
				counts := map[State]uint64{Serving: 0, Refusing: 0, Failed: 0, Pending: 0}
				for _, s := range l.Services {
					counts[s.State]++
				}
				for state, n := range counts {
					set(n, string(state))
				}
			}},
		{"headgate_service_pool_addresses", "Addresses of a pool by state: used, free.", []string{"pool", "state"}, func(l List, set setter) {
			for _, p := range l.Pools {
				set(uint64(p.Used), p.Name, "used")
				set(p.Size-min(p.Size, uint64(p.Used)), p.Name, "free")
			}
		}},
	}
}

// Collect sends the metrics of the list.
func (l List) Collect(out chan<- prometheus.Metric) {
	for _, f := range families() {
		desc := prometheus.NewDesc(f.name, f.help, f.labels, nil)
		kind := prometheus.GaugeValue
		if f.isCounter() {
			kind = prometheus.CounterValue
		}
		sums := map[string]uint64{} // an Ingress and a TLSRoute may have the same labels
		f.read(l, func(value uint64, labels ...string) { sums[strings.Join(labels, "\x00")] += value })
		for labels, sum := range sums {
			out <- prometheus.MustNewConstMetric(desc, kind, float64(sum), strings.Split(labels, "\x00")...)
		}
	}
}

// Describe implements prometheus.Collector. A list serves one scrape, so there is nothing to check in advance.
func (List) Describe(chan<- *prometheus.Desc) {}

// MetricDocs describes the metrics for the reference page.
func MetricDocs() []admin.MetricDoc {
	var docs []admin.MetricDoc
	for _, f := range families() {
		doc := admin.MetricDoc{Name: f.name, Kind: "gauge", Label: strings.Join(f.labels, ", "), Help: f.help}
		if f.isCounter() {
			doc.Kind = "counter"
		}
		docs = append(docs, doc)
	}
	return docs
}
