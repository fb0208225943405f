package vipmetrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"headgate/api/vipclient"
	"headgate/gateway/bgpconfig"
)

func bgpMetrics() []metric {
	const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue
	peer := []string{"peer"}
	of := func(value func(bgpconfig.Session) float64) func(vipclient.Status, func(float64, ...string)) {
		return func(s vipclient.Status, set func(float64, ...string)) {
			for _, session := range s.BGP {
				set(value(session), session.Peer)
			}
		}
	}
	return []metric{
		{"headgate_bgp_session_up", "1 while the BGP session with the router is established.", gauge, peer, of(func(s bgpconfig.Session) float64 { return truth(s.Established) })},
		{"headgate_bgp_session_drops_total", "Established BGP sessions that were lost.", counter, peer, of(func(s bgpconfig.Session) float64 { return float64(s.Drops) })},
		{"headgate_bgp_announced_prefixes", "Prefixes that this host announces to the router.", gauge, peer, of(func(s bgpconfig.Session) float64 { return float64(s.Announced) })},
		{"headgate_bgp_bfd_up", "1 while BFD with the router is up; only for peers that have it.", gauge, peer, func(s vipclient.Status, set func(float64, ...string)) {
			for _, session := range s.BGP {
				if session.BFD != "" {
					set(truth(session.BFD == "up"), session.Peer)
				}
			}
		}},
	}
}
