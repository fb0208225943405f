package admin

import (
	"headgate/group/drift"
	"headgate/group/replication"
	"headgate/internal/metric"
)

// Group is the part of the status about the other edge hosts with which this host forms a high-availability group.
// Differences and replication errors are only reported. Of these fields, only MissingFiles marks this host as degraded.
type Group struct {
	// Compared is the number of other hosts that have reported their version and state for comparison.
	Compared    int                    `json:"compared"`
	Differences []drift.Difference     `json:"differences,omitempty"`
	Replication replication.Statistics `json:"replication"`
	// MissingFiles lists the files that the other hosts had when this host was set up, and that are still missing here.
	// An example is "plugin tenant.lua".
	MissingFiles []string `json:"lacks,omitempty"`
	// MissingFilesUnknown is true until a new host has learned which files the other hosts have.
	// Until then, it does not take a virtual IP address from a healthy host.
	MissingFilesUnknown bool `json:"-"`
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
			"Edge hosts of the group with which this host cannot share the counters of limits.",
			func(s Status) float64 { return float64(len(s.Group.Replication.ErrorsByHost)) }),
		metric.CounterVec("headgate_group_messages_total",
			"Messages that share limit counters and sessions with other hosts, by result: delivered, failed.",
			[]string{"result"}, func(s Status, emit metric.Emit) {
				emit(float64(s.Group.Replication.SentMessages), "delivered")
				emit(float64(s.Group.Replication.FailedMessages), "failed")
			}),
		metric.Counter("headgate_group_sent_bytes_total",
			"Bytes of limit counters and sessions in the messages to other hosts.",
			func(s Status) float64 { return float64(s.Group.Replication.SentBytes) }),
		metric.Counter("headgate_group_dropped_records_total",
			"Limit counters and sessions, or batches of them, that were not sent to the other hosts because a queue was full.",
			func(s Status) float64 { return float64(s.Group.Replication.DroppedRecords) }),
	}
}
