// Package vipmetrics derives Prometheus metrics from the status of the VIP process. That process serves the metrics itself, and the daemon
// also includes them in the metrics of the whole host.
package vipmetrics

import (
	"cmp"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"headgate/api/vipclient"
	"headgate/internal/metric"
	"headgate/vip/drain"
	"headgate/vip/floating"
	"headgate/vip/grade"
	"headgate/vip/speaker"
)

func perVIP(value func(speaker.VIPStatus) float64) func(vipclient.Status, metric.Emit) {
	return func(s vipclient.Status, emit metric.Emit) {
		for _, v := range s.VIPs {
			emit(value(v), v.Name)
		}
	}
}

func emitOwnGrade(s vipclient.Status, emit metric.Emit) {
	for _, g := range grade.All() {
		emit(metric.Bool(s.Grade.Grade == g), string(g))
	}
}

func emitPeerGrades(s vipclient.Status, emit metric.Emit) {
	for _, peer := range s.Members {
		for _, g := range grade.All() {
			emit(metric.Bool(peer.Grade.Grade == g), string(peer.Host), string(g))
		}
	}
}

func metricList() metric.Table[vipclient.Status] {
	return slices.Concat(
		ownershipMetrics(), hostMetrics(), connectionMetrics(), hookMetrics(), serviceMetrics(), failureDetectionMetrics(), bgpMetrics(),
	)
}

func ownershipMetrics() metric.Table[vipclient.Status] {
	vipLabel := []string{"vip"}
	return metric.Table[vipclient.Status]{
		metric.GaugeVec("headgate_vip_active",
			"1 while this host owns the VIP.",
			vipLabel, perVIP(func(v speaker.VIPStatus) float64 { return metric.Bool(v.State == speaker.Active) })),
		metric.GaugeVec("headgate_vip_ecmp",
			"1 if all healthy hosts own the VIP at once, and announce it by BGP.",
			vipLabel, perVIP(func(v speaker.VIPStatus) float64 { return metric.Bool(v.Mode == speaker.ByAll) })),
		metric.GaugeVec("headgate_vip_owned",
			"1 while this host knows an owner of the VIP, itself or another host.",
			vipLabel, perVIP(func(v speaker.VIPStatus) float64 { return metric.Bool(v.Owner != "") })),
		metric.GaugeVec("headgate_vip_able",
			"1 while this host could take the VIP, regardless of the state of its proxy.",
			vipLabel, perVIP(func(v speaker.VIPStatus) float64 { return metric.Bool(v.Able) })),
		metric.GaugeVec("headgate_vip_term",
			"Highest known election term of the VIP; it rises with each change of owner.",
			vipLabel, perVIP(func(v speaker.VIPStatus) float64 { return float64(v.Term) })),
		metric.CounterVec("headgate_vip_conflicts_total",
			"Announcements of the VIP by other machines while this host owned it.",
			vipLabel, perVIP(func(v speaker.VIPStatus) float64 { return float64(v.Conflicts) })),
		metric.CounterVec("headgate_vip_transitions_total",
			"Changes of the VIP's state on this host (init, backup, active) by reason.",
			[]string{"vip", "state", "reason"}, func(s vipclient.Status, emit metric.Emit) {
				for _, transition := range s.Counts {
					emit(float64(transition.Count), transition.VIP, transition.State, string(transition.Reason))
				}
			}),
	}
}

func hostMetrics() metric.Table[vipclient.Status] {
	peerLabel := []string{"peer"}
	return metric.Table[vipclient.Status]{
		metric.Gauge("headgate_vip_proxy_ready",
			"1 while the proxy of this host can serve.",
			func(s vipclient.Status) float64 { return metric.Bool(s.Ready) }),
		metric.Gauge("headgate_vip_draining",
			"1 while this host is drained.",
			func(s vipclient.Status) float64 { return metric.Bool(s.Draining) }),
		metric.Gauge("headgate_vip_priority_lowered",
			"1 while this host leaves VIPs to healthier hosts, because its health grade is lowered.",
			func(s vipclient.Status) float64 { return metric.Bool(s.DegradedReason != "") }),
		metric.GaugeVec("headgate_vip_grade",
			"1 for the health grade of this host, even while its daemon is down.",
			[]string{"grade"}, emitOwnGrade),
		metric.GaugeVec("headgate_vip_peer_grade",
			"1 for the health grade of the other host.",
			[]string{"peer", "grade"}, emitPeerGrades),
		metric.Gauge("headgate_vip_degraded",
			"1 while `headgate vip status` exits with 1.",
			func(s vipclient.Status) float64 { return metric.Bool(len(s.Degraded) > 0) }),
		// The kernel removes a VIP unless the VIP process keeps renewing it. A process that is paused for too long thus loses its VIPs.
		metric.Counter("headgate_vip_stalls_total",
			"How often the process stalled for longer than the lifetime of an address in the kernel.",
			func(s vipclient.Status) float64 { return float64(s.Stalls) }),
		metric.GaugeVec("headgate_vip_peer_alive",
			"1 while heartbeats of the other host arrive.",
			peerLabel, func(s vipclient.Status, emit metric.Emit) {
				for _, peer := range s.Members {
					emit(metric.Bool(peer.Alive), string(peer.Host))
				}
			}),
		metric.GaugeVec("headgate_vip_peer_ready",
			"1 while the other host's proxy can serve.",
			peerLabel, func(s vipclient.Status, emit metric.Emit) {
				for _, peer := range s.Members {
					emit(metric.Bool(peer.Alive && peer.Ready), string(peer.Host))
				}
			}),
	}
}

func connectionMetrics() metric.Table[vipclient.Status] {
	return metric.Table[vipclient.Status]{
		metric.GaugeVec("headgate_vip_kept_flows",
			"VIPs whose open connections continue after a move, by role (forwarding, keeping).",
			[]string{"role"}, func(s vipclient.Status, emit metric.Emit) {
				vipsByRole := map[string]float64{"forwarding": 0, "keeping": 0}
				for _, movedVIP := range s.Flows {
					vipsByRole[movedVIP.Role]++
				}
				for role, count := range vipsByRole {
					emit(count, role)
				}
			}),
		metric.Gauge("headgate_vip_tunnel_hosts",
			"Hosts in the tunnel that forwards packets for BGP addresses to the host with their connection, including this host; "+
				"0 without a tunnel.",
			func(s vipclient.Status) float64 {
				if s.Tunnel == nil {
					return 0
				}
				return float64(s.Tunnel.Hosts)
			}),
		// The label says what happened to a packet:
		//   - searched: it was sent on such a search.
		//   - forwarded: it was sent straight to a host that is known to have its connection.
		//   - unclaimed: no host had its connection.
		//   - limited: it exceeded the rate limit for searches.
		//   - refused: it came from a machine outside the group.
		metric.CounterVec("headgate_vip_rehashed_packets_total",
			"Packets of the tunnel between the hosts, by result (searched, forwarded, unclaimed, limited, refused).",
			[]string{"result"}, func(s vipclient.Status, emit metric.Emit) {
				tunnel := cmp.Or(s.Tunnel, new(drain.TunnelStatus)) // Without a tunnel, all counters are 0.
				for _, result := range drain.PacketResults() {
					emit(float64(tunnel.Packets[result]), result)
				}
			}),
	}
}

func hookMetrics() metric.Table[vipclient.Status] {
	return metric.Table[vipclient.Status]{
		metric.GaugeVec("headgate_vip_hook_failing",
			"1 while this host owns the VIP and the last run of vip.hook has failed.",
			[]string{"vip"}, emitHookFailing),
	}
}

func emitHookFailing(s vipclient.Status, emit metric.Emit) {
	for _, v := range s.VIPs {
		assignment, _ := s.Assignment(v.Name)
		isOwnedByThisHost := assignment.Owner == string(s.Host)
		emit(metric.Bool(isOwnedByThisHost && assignment.State == floating.Failing), v.Name)
	}
}

func serviceMetrics() metric.Table[vipclient.Status] {
	fromServices := func(value func(*vipclient.Services) uint64) func(vipclient.Status) float64 {
		return func(s vipclient.Status) float64 {
			if s.Services == nil {
				return 0
			}
			return float64(value(s.Services))
		}
	}
	return metric.Table[vipclient.Status]{
		metric.Gauge("headgate_vip_copied_flows",
			"Open connections of TCP and UDP services whose conntrack entries this host has copied to the other hosts.",
			fromServices(func(s *vipclient.Services) uint64 { return uint64(s.Copies.Flows) })),
		metric.Counter("headgate_vip_refused_copies_total",
			"Conntrack entries from other hosts that the kernel of this host has rejected.",
			fromServices(func(s *vipclient.Services) uint64 { return s.Copies.Refused })),
		metric.Counter("headgate_vip_uncopied_flows_total",
			"Open TCP connections that this host took over without a copy of their conntrack entry; some of them are cut.",
			fromServices(func(s *vipclient.Services) uint64 { return s.Uncopied })),
		// If source NAT uses this host's own address, the backend keeps responding to this host, even after a peer has taken over.
		metric.Counter("headgate_vip_unprotected_flows_total",
			"Connections that a failover would cut, because source NAT gave them this host's own address (vip.snat).",
			fromServices(func(s *vipclient.Services) uint64 { return s.Unprotected })),
		metric.Gauge("headgate_vip_pinned_flows",
			"Flows with direct server return that all hosts pin to their node, because a change of the nodes would otherwise move them.",
			fromServices(func(s *vipclient.Services) uint64 { return uint64(s.Pinned) })),
		metric.Counter("headgate_vip_unrecorded_packets_total",
			"Packets with direct server return that were not recorded, because the flow table of their port was full; "+
				"a change of nodes may cut their connections.",
			fromServices(func(s *vipclient.Services) uint64 { return s.Unrecorded })),
		metric.Counter("headgate_vip_rule_flushes_total",
			"How often another program removed the nftables rules of the services.",
			fromServices(func(s *vipclient.Services) uint64 { return uint64(s.Flushes) })),
	}
}

func failureDetectionMetrics() metric.Table[vipclient.Status] {
	verdictLabels := []string{"peer", "verdict"}
	return metric.Table[vipclient.Status]{
		// While this process is paused, it reads no heartbeats. It must not conclude from that gap that its peers are dead.
		metric.Counter("headgate_detect_stalls_total",
			"How often failure detection was paused because the VIP process had stalled.",
			func(s vipclient.Status) float64 { return float64(s.DetectorStalls) }),
		metric.CounterVec("headgate_detect_deaths_total",
			"Times that the other host was declared dead (crashed, silent).",
			verdictLabels, func(s vipclient.Status, emit metric.Emit) {
				for _, peer := range s.Heartbeats {
					emit(float64(peer.Crashes), peer.Host, "crashed")
					emit(float64(peer.Silences), peer.Host, "silent")
				}
			}),
		metric.CounterVec("headgate_detect_false_deaths_total",
			"Times that the other host was wrongly declared dead: the same process sent heartbeats again.",
			verdictLabels, func(s vipclient.Status, emit metric.Emit) {
				for _, peer := range s.Heartbeats {
					emit(float64(peer.FalseCrashes), peer.Host, "crashed")
					emit(float64(peer.FalseSilences), peer.Host, "silent")
				}
			}),
		metric.GaugeVec("headgate_detect_lost",
			"1 while one detector gets no heartbeats from the other host, but another detector does.",
			[]string{"peer", "detector"}, func(s vipclient.Status, emit metric.Emit) {
				for _, peer := range s.Heartbeats {
					for _, channel := range peer.Channels {
						emit(metric.Bool(channel.Lost), peer.Host, string(channel.Channel))
					}
				}
			}),
		metric.Gauge("headgate_gossip_members",
			"Edge hosts of the group that gossip knows, including this one.",
			func(s vipclient.Status) float64 {
				if s.Gossip == nil {
					return 1
				}
				return float64(len(s.Gossip.Members))
			}),
		metric.CounterVec("headgate_gossip_conditions_total",
			"Faults between this host and another one, by kind.",
			[]string{"kind"}, func(s vipclient.Status, emit metric.Emit) {
				if s.Gossip == nil {
					return
				}
				for kind, n := range s.Gossip.Counts {
					emit(float64(n), string(kind))
				}
			}),
	}
}

// MetricDocs lists the metrics of the VIP process.
func MetricDocs() []metric.Doc { return metricList().Docs() }

// Collector returns the collector of the metrics. It calls status once per scrape.
func Collector(status func() vipclient.Status) prometheus.Collector {
	return metricList().Collector(status)
}
