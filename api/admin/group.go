package admin

import (
	"headgate/group/drift"
	"headgate/group/replication"
	"headgate/internal/metric"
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

func groupMetrics() metric.Table[Status] {
	const differingHelp = "Other hosts that differ from this one, by part: version, configuration, manifests, files, state."
	return metric.Table[Status]{
		metric.GaugeVec("headgate_group_differing_hosts",
			differingHelp,
			[]string{"part"}, func(s Status, emit metric.Emit) {
				hosts := map[drift.Part]int{}
				for _, d := range s.Group.Differences {
					hosts[d.Part] += len(d.Hosts)
				}
				for _, part := range drift.Parts() {
					emit(float64(hosts[part]), string(part))
				}
			}),
		metric.Gauge("headgate_group_hosts_behind",
			"Members of the group with which counts cannot be exchanged.",
			func(s Status) float64 { return float64(len(s.Group.Replication.Behind)) }),
		metric.CounterVec("headgate_group_messages_total",
			"Messages about counts and sessions to other hosts, by result: delivered, failed.",
			[]string{"result"}, func(s Status, emit metric.Emit) {
				emit(float64(s.Group.Replication.SentMessages), "delivered")
				emit(float64(s.Group.Replication.FailedMessages), "failed")
			}),
		metric.Counter("headgate_group_sent_bytes_total",
			"Bytes of the counts and sessions in those messages.",
			func(s Status) float64 { return float64(s.Group.Replication.SentBytes) }),
		metric.Counter("headgate_group_dropped_records_total",
			"Counts and sessions, or batches of them, that found no room on their way to the other hosts.",
			func(s Status) float64 { return float64(s.Group.Replication.DroppedRecords) }),
	}
}
