package vipmetrics

import (
	"headgate/api/vipclient"
	"headgate/gateway/bgpconfig"
	"headgate/internal/metric"
)

func bgpMetrics() metric.Table[vipclient.Status] {
	peerLabel := []string{"peer"}
	perSession := func(value func(bgpconfig.Session) float64) func(vipclient.Status, metric.Emit) {
		return func(s vipclient.Status, emit metric.Emit) {
			for _, session := range s.BGP {
				emit(value(session), session.Peer)
			}
		}
	}
	return metric.Table[vipclient.Status]{
		metric.GaugeVec("headgate_bgp_session_up",
			"1 while the BGP session with the router is established.",
			peerLabel, perSession(func(s bgpconfig.Session) float64 { return metric.Bool(s.Established) })),
		metric.CounterVec("headgate_bgp_session_drops_total",
			"Established BGP sessions that were lost.",
			peerLabel, perSession(func(s bgpconfig.Session) float64 { return float64(s.Drops) })),
		metric.GaugeVec("headgate_bgp_announced_prefixes",
			"Prefixes that this host announces to the router.",
			peerLabel, perSession(func(s bgpconfig.Session) float64 { return float64(s.Announced) })),
		metric.GaugeVec("headgate_bgp_bfd_up",
			"1 while BFD with the router is up; only for peers that have BFD turned on.",
			peerLabel, func(s vipclient.Status, emit metric.Emit) {
				for _, session := range s.BGP {
					if session.BFD != "" {
						emit(metric.Bool(session.BFD == "up"), session.Peer)
					}
				}
			}),
	}
}
