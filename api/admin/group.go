package admin

import (
	"github.com/prometheus/client_golang/prometheus"

	"headgate/group/drift"
	"headgate/group/replication"
)

// Group is what this host knows of the other hosts of its group. Only Lacks makes this host degraded.
type Group struct {
	// Compared counts the other hosts that have told their version and state.
	Compared    int                    `json:"compared"`
	Differences []drift.Difference     `json:"differences,omitempty"`
	Replication replication.Statistics `json:"replication"`
	// Lacks names the files that the group had when this host was set up, and that this host has not got yet. Example: "plugin tenant.lua".
	Lacks []string `json:"lacks,omitempty"`
	// LacksUnknown is set until a new host has learned which files the group has. It takes no VIP from a healthy host before that.
	LacksUnknown bool `json:"-"`
}

func groupMetrics() []metric {
	const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue
	const differingHelp = "Other hosts that differ from this one, by part: version, configuration, manifests, files, state."
	return []metric{
		{"headgate_group_differing_hosts", differingHelp, gauge, "part", func(s Status, set func(string, float64)) {
			hosts := map[drift.Part]int{}
			for _, d := range s.Group.Differences {
				hosts[d.Part] += len(d.Hosts)
			}
			for _, part := range drift.Parts() {
				set(string(part), float64(hosts[part]))
			}
		}},
		{"headgate_group_hosts_behind", "Members of the group with which counts cannot be exchanged.", gauge, "", single(func(s Status) float64 { return float64(len(s.Group.Replication.Behind)) })},
		{"headgate_group_messages_total", "Messages about counts and sessions to other hosts, by result: delivered, failed.", counter, "result", func(s Status, set func(string, float64)) {
			set("delivered", float64(s.Group.Replication.SentMessages))
			set("failed", float64(s.Group.Replication.FailedMessages))
		}},
		{"headgate_group_sent_bytes_total", "Bytes of the counts and sessions in those messages.", counter, "", single(func(s Status) float64 { return float64(s.Group.Replication.SentBytes) })},
		{"headgate_group_dropped_records_total", "Counts and sessions, or batches of them, that found no room on their way to the other hosts.", counter, "", single(func(s Status) float64 { return float64(s.Group.Replication.DroppedRecords) })},
	}
}
