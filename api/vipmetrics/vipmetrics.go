// Package vipmetrics derives the Prometheus metrics of the VIP process from its Status. The process serves them itself, and the
// daemon adds them to the metrics of the whole host.
package vipmetrics

import (
	"cmp"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"headgate/api/vipclient"
	"headgate/vip/drain"
	"headgate/vip/floating"
	"headgate/vip/grade"
	"headgate/vip/speaker"
)

// metric is a family that is derived from a Status, so the two always agree.
type metric struct {
	name, help string
	kind       prometheus.ValueType
	labels     []string
	// read calls set for each series, with a value for each label.
	read func(s vipclient.Status, set func(value float64, labels ...string))
}

func truth(b bool) float64 { //nolint:revive // flag-parameter: the boolean is the value to convert
	if b {
		return 1
	}
	return 0
}

// single makes the read of a metric without a label.
func single(value func(vipclient.Status) float64) func(vipclient.Status, func(float64, ...string)) {
	return func(s vipclient.Status, set func(float64, ...string)) { set(value(s)) }
}

// each makes the read of a metric of each VIP.
func each(value func(speaker.VIPStatus) float64) func(vipclient.Status, func(float64, ...string)) {
	return func(s vipclient.Status, set func(float64, ...string)) {
		for _, v := range s.VIPs {
			set(value(v), v.Name)
		}
	}
}

func ownGrade(s vipclient.Status, set func(float64, ...string)) {
	for _, g := range grade.All() {
		set(truth(s.Grade.Grade == g), string(g))
	}
}

func peerGrades(s vipclient.Status, set func(float64, ...string)) {
	for _, p := range s.Members {
		for _, g := range grade.All() {
			set(truth(p.Grade.Grade == g), string(p.Host), string(g))
		}
	}
}

func metricList() []metric {
	const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue
	vip := []string{"vip"}
	peer := []string{"peer"}
	return append([]metric{
		{"headgate_vip_active", "1 while this host owns the VIP.", gauge, vip, each(func(v speaker.VIPStatus) float64 { return truth(v.State == speaker.Active) })},
		{"headgate_vip_ecmp", "1 if all healthy hosts own the VIP at once, and announce it by BGP.", gauge, vip, each(func(v speaker.VIPStatus) float64 { return truth(v.Mode == speaker.ByAll) })},
		{"headgate_vip_owned", "1 while this host knows an owner of the VIP, itself or another host.", gauge, vip, each(func(v speaker.VIPStatus) float64 { return truth(v.Owner != "") })},
		{"headgate_vip_able", "1 while this host could take the VIP, apart from the state of its proxy.", gauge, vip, each(func(v speaker.VIPStatus) float64 { return truth(v.Able) })},
		{"headgate_vip_term", "Highest term that is known of the VIP; it rises with each change of owner.", gauge, vip, each(func(v speaker.VIPStatus) float64 { return float64(v.Term) })},
		{"headgate_vip_conflicts_total", "Announcements of the VIP by others while this host owned it.", counter, vip, each(func(v speaker.VIPStatus) float64 { return float64(v.Conflicts) })},
		{"headgate_vip_transitions_total", "Changes of the VIP's state on this host (init, backup, active) by reason.", counter, []string{"vip", "state", "reason"}, func(s vipclient.Status, set func(float64, ...string)) {
			for _, c := range s.Counts {
				set(float64(c.Count), c.VIP, c.State, string(c.Reason))
			}
		}},
		{"headgate_vip_proxy_ready", "1 while the proxy of this host can serve.", gauge, nil, single(func(s vipclient.Status) float64 { return truth(s.Ready) })},
		{"headgate_vip_draining", "1 while this host is drained.", gauge, nil, single(func(s vipclient.Status) float64 { return truth(s.Draining) })},
		{"headgate_vip_priority_lowered", "1 while this host gives way to healthier hosts because of its grade.", gauge, nil,
			single(func(s vipclient.Status) float64 { return truth(s.Lowered != "") })},
		{"headgate_vip_grade", "1 for the health grade of this host, even while its daemon is down.", gauge, []string{"grade"}, ownGrade},
		{"headgate_vip_peer_grade", "1 for the health grade of the other host.", gauge, []string{"peer", "grade"}, peerGrades},
		{
			"headgate_vip_degraded", "1 while `headgate vip status` exits with 1.",
			gauge, nil, single(func(s vipclient.Status) float64 { return truth(len(s.Degraded) > 0) }),
		},
		{"headgate_vip_stalls_total", "How often the process did not run for longer than the kernel keeps an address.", counter, nil, single(func(s vipclient.Status) float64 { return float64(s.Stalls) })},
		{"headgate_vip_peer_alive", "1 while the other host is heard.", gauge, peer, func(s vipclient.Status, set func(float64, ...string)) {
			for _, p := range s.Members {
				set(truth(p.Alive), string(p.Host))
			}
		}},
		{"headgate_vip_peer_ready", "1 while the other host's proxy can serve.", gauge, peer, func(s vipclient.Status, set func(float64, ...string)) {
			for _, p := range s.Members {
				set(truth(p.Alive && p.Ready), string(p.Host))
			}
		}},
		{"headgate_vip_kept_flows", "VIPs whose open connections continue after a planned move, by role (forwarding, keeping).", gauge, []string{"role"}, func(s vipclient.Status, set func(float64, ...string)) {
			count := map[string]float64{"forwarding": 0, "keeping": 0}
			for _, f := range s.Flows {
				count[f.Role]++
			}
			for role, n := range count {
				set(n, role)
			}
		}},
		{"headgate_vip_tunnel_hosts", "Hosts among which the connections to addresses of BGP are searched, this one included; 0 without a tunnel.", gauge, nil, single(func(s vipclient.Status) float64 {
			return float64(cmp.Or(s.Tunnel, new(drain.TunnelStatus)).Hosts)
		})},
		{"headgate_vip_rehashed_packets_total", "Packets of the tunnel between the hosts, by result (searched, forwarded, unclaimed, limited, refused).", counter, []string{"result"}, func(s vipclient.Status, set func(float64, ...string)) {
			for _, result := range drain.PacketResults() {
				set(float64(cmp.Or(s.Tunnel, new(drain.TunnelStatus)).Packets[result]), result)
			}
		}},
		{"headgate_vip_hook_failing", "1 while this host owns the VIP and the last run of vip.hook has failed.", gauge, vip, readHookFailing},
	}, slices.Concat(serviceMetrics(), detectorMetrics(), bgpMetrics())...)
}

func readHookFailing(s vipclient.Status, set func(float64, ...string)) {
	for _, v := range s.VIPs {
		a, _ := s.Assignment(v.Name)
		set(truth(a.Owner == string(s.Host) && a.State == floating.Failing), v.Name)
	}
}

func serviceMetrics() []metric {
	const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue
	of := func(value func(*vipclient.Services) uint64) func(vipclient.Status, func(float64, ...string)) {
		return single(func(s vipclient.Status) float64 { return float64(value(cmp.Or(s.Services, new(vipclient.Services)))) })
	}
	return []metric{
		{"headgate_vip_copied_flows", "Open connections of TCP and UDP services that this host has sent to the other hosts.", gauge, nil, of(func(s *vipclient.Services) uint64 { return uint64(s.Copies.Flows) })},
		{"headgate_vip_refused_copies_total", "Copies of connections that the kernel of this host did not take.", counter, nil, of(func(s *vipclient.Services) uint64 { return s.Copies.Refused })},
		{"headgate_vip_uncopied_flows_total", "TCP connections that arrived in mid-stream without a copy; some of them are cut.", counter, nil, of(func(s *vipclient.Services) uint64 { return s.Uncopied })},
		{"headgate_vip_unprotected_flows_total", "Connections that got the address of this host as source, so that a failover cuts them (vip.snat).", counter, nil, of(func(s *vipclient.Services) uint64 { return s.Unprotected })},
		{"headgate_vip_pinned_flows", "Flows of direct return that all hosts remember, because a change of nodes has taken them off their hash.", gauge, nil, of(func(s *vipclient.Services) uint64 { return uint64(s.Pinned) })},
		{"headgate_vip_unrecorded_packets_total", "Packets of direct return that found the flow table of their port full; a change of nodes may cut their connections.", counter, nil, of(func(s *vipclient.Services) uint64 { return s.Unrecorded })},
		{"headgate_vip_rule_flushes_total", "How often another program removed the nftables rules of the services.", counter, nil, of(func(s *vipclient.Services) uint64 { return uint64(s.Flushes) })},
	}
}

func detectorMetrics() []metric {
	const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue
	verdicts := []string{"peer", "verdict"}
	return []metric{
		{"headgate_detect_stalls_total", "How often the detectors found this process stalled, and paused judging.", counter, nil, single(func(s vipclient.Status) float64 { return float64(s.DetectorStalls) })},
		{"headgate_detect_deaths_total", "Times that the other host was declared dead (crashed, silent).", counter, verdicts, func(s vipclient.Status, set func(float64, ...string)) {
			for _, p := range s.Detectors {
				set(float64(p.Crashes), p.Host, "crashed")
				set(float64(p.Silences), p.Host, "silent")
			}
		}},
		{"headgate_detect_false_deaths_total", "Wrong verdicts: the same process of the other host was heard again.", counter, verdicts, func(s vipclient.Status, set func(float64, ...string)) {
			for _, p := range s.Detectors {
				set(float64(p.FalseCrashes), p.Host, "crashed")
				set(float64(p.FalseSilences), p.Host, "silent")
			}
		}},
		{"headgate_detect_lost", "1 while a detector does not hear the other host and another one does.", gauge, []string{"peer", "detector"}, func(s vipclient.Status, set func(float64, ...string)) {
			for _, p := range s.Detectors {
				for _, d := range p.Detectors {
					set(truth(d.Lost), p.Host, string(d.Detector))
				}
			}
		}},
		{"headgate_gossip_members", "Members of the group that gossip knows, including this one.", gauge, nil, single(func(s vipclient.Status) float64 {
			if s.Gossip == nil {
				return 1
			}
			return float64(len(s.Gossip.Members))
		})},
		{"headgate_gossip_conditions_total", "Faults between this host and another one, by kind.", counter, []string{"kind"}, func(s vipclient.Status, set func(float64, ...string)) {
			if s.Gossip == nil {
				return
			}
			for kind, n := range s.Gossip.Counts {
				set(float64(n), string(kind))
			}
		}},
	}
}

// MetricDoc describes a metric for the reference page.
type MetricDoc struct {
	Name, Type, Label, Help string
}

// MetricDocs lists the metrics of the VIP process.
func MetricDocs() []MetricDoc {
	var docs []MetricDoc
	for _, m := range metricList() {
		d := MetricDoc{Name: m.name, Type: "gauge", Help: m.help}
		if m.kind == prometheus.CounterValue {
			d.Type = "counter"
		}
		for i, l := range m.labels {
			if i > 0 {
				d.Label += ", "
			}
			d.Label += l
		}
		docs = append(docs, d)
	}
	return docs
}

// Collector returns a Status for each scrape.
type Collector func() vipclient.Status

func (m metric) desc() *prometheus.Desc { return prometheus.NewDesc(m.name, m.help, m.labels, nil) }

// Describe implements prometheus.Collector.
func (c Collector) Describe(out chan<- *prometheus.Desc) {
	for _, m := range metricList() {
		out <- m.desc()
	}
}

// Collect implements prometheus.Collector.
func (c Collector) Collect(out chan<- prometheus.Metric) {
	s := c()
	for _, m := range metricList() {
		m.read(s, func(value float64, labels ...string) {
			out <- prometheus.MustNewConstMetric(m.desc(), m.kind, value, labels...)
		})
	}
}
