package services

import (
	"strconv"
	"strings"

	"headgate/api/admin"
	"headgate/internal/metric"
)

func fromTraffic(emitSeries func(*Traffic, metric.Emit)) func(Service, metric.Emit) {
	return func(s Service, emit metric.Emit) {
		if s.Traffic != nil {
			emitSeries(s.Traffic, emit)
		}
	}
}

func metricTable() metric.Table[List] {
	return metric.Table[List]{
		metric.GaugeVec("headgate_service_ready_peers",
			"Endpoints of a TCP or UDP port that are not draining and are not failing their health check.",
			portLabels(), perPort(func(s Service, emit metric.Emit) { emit(float64(s.Ready)) })),
		metric.GaugeVec("headgate_service_direct_return",
			"1 for a port with direct server return, 0 for a port that requests it but does not get it. Other ports have no series.",
			portLabels(), perPort(func(s Service, emit metric.Emit) {
				if s.Way == Direct {
					emit(1)
				} else if s.NoDirectReturnReason != "" {
					emit(0)
				}
			})),
		metric.GaugeVec("headgate_service_open_connections",
			"Open TCP connections or UDP flows through this host.",
			portLabels(), perPort(fromTraffic(func(t *Traffic, emit metric.Emit) { emit(float64(t.Active)) }))),
		metric.GaugeVec("headgate_service_unprotected_connections",
			"Open connections that would end if this host died.",
			portLabels(), perPort(fromTraffic(func(t *Traffic, emit metric.Emit) { emit(float64(t.Unprotected)) }))),
		metric.CounterVec("headgate_service_connections_total",
			"TCP connections or UDP flows that began on this host.",
			portLabels(), perPort(fromTraffic(func(t *Traffic, emit metric.Emit) { emit(float64(t.Connections)) }))),
		metric.CounterVec("headgate_service_bytes_total",
			"Bytes received from and sent to clients; packet headers are included where the kernel forwards. "+
				"Responses by direct server return are not counted.",
			portLabels("direction"), perPort(fromTraffic(func(t *Traffic, emit metric.Emit) {
				emit(float64(t.ReceivedBytes), "received")
				emit(float64(t.SentBytes), "sent")
			}))),
		metric.CounterVec("headgate_service_drops_total",
			"Packets or connections that reached no endpoint, by reason: denied (source ranges), no_peer.",
			portLabels("reason"), perPort(fromTraffic(func(t *Traffic, emit metric.Emit) {
				emit(float64(t.Denied), "denied")
				emit(float64(t.Drops-t.Denied), "no_peer") // Drops includes Denied
			}))),
		metric.GaugeVec("headgate_service_states",
			"TCP and UDP ports by state: serving, refusing (no endpoint), failed (on this host), blocked (by a NetworkPolicy; "+
				"only while there are any); pending counts load balancers that have no served port.",
			[]string{"state"}, func(l List, emit metric.Emit) {
				// These four states always have a series, even with the value 0. The state "blocked" appears only if a port has it.
				counts := map[State]uint64{Serving: 0, Refusing: 0, Failed: 0, Pending: 0}
				for _, s := range l.Services {
					counts[s.State]++
				}
				for state, n := range counts {
					emit(float64(n), string(state))
				}
			}),
		metric.GaugeVec("headgate_service_pool_addresses",
			"Addresses of a pool by state: used, free.",
			[]string{"pool", "state"}, sumDuplicates(func(l List, emit metric.Emit) {
				for _, p := range l.Pools {
					emit(float64(p.Used), p.Name, "used")
					free := p.Size - min(p.Size, uint64(p.Used))
					emit(float64(free), p.Name, "free")
				}
			})),
	}
}

func portLabels(extra ...string) []string {
	return append([]string{"namespace", "name", "address", "port", "protocol", "host"}, extra...)
}

func perPort(emitSeries func(Service, metric.Emit)) func(List, metric.Emit) {
	return sumDuplicates(func(list List, emit metric.Emit) {
		for _, s := range list.Services {
			if s.State == Pending {
				continue
			}
			emitSeries(s, func(value float64, extra ...string) {
				labelValues := []string{s.Namespace, s.Name, s.Address, strconv.Itoa(int(s.Port)), s.Protocol, s.ServerName}
				emit(value, append(labelValues, extra...)...)
			})
		}
	})
}

// sumDuplicates adds up series with the same label values, which Prometheus would reject. For example, an Ingress and a TLSRoute may
// have the same name, port and host.
func sumDuplicates(emitSeries func(List, metric.Emit)) func(List, metric.Emit) {
	const separator = "\x00"
	return func(list List, emit metric.Emit) {
		sums := map[string]float64{}
		emitSeries(list, func(value float64, labelValues ...string) { sums[strings.Join(labelValues, separator)] += value })
		for key, sum := range sums {
			emit(sum, strings.Split(key, separator)...)
		}
	}
}

func (l List) Collector() admin.Collector { return metricTable().Collector(func() List { return l }) }

// MetricDocs describes the metrics for the reference page.
func MetricDocs() []metric.Doc { return metricTable().Docs() }
