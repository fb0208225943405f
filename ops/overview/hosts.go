package overview

import (
	"cmp"
	"slices"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/internal/health"
	"headgate/internal/units"
)

// conditions are those that this host's status shows.
func (f Facts) describeHosts(name string, conditions health.List) []EdgeHost {
	self := EdgeHost{Name: name, Self: true, State: conditions.State(), Since: f.Status.Started, Grade: f.Status.Grade}
	self.Drained, self.Reason, self.OpenConnections = f.Group.Draining, f.localReason(), f.OpenConnections
	self.Verdict = judgeHost(self.State)
	hosts := []EdgeHost{self}
	// The status of every host shows the routes that fail anywhere in the group.
	routesFail := slices.ContainsFunc(conditions, isAboutRequests)
	for _, member := range f.Group.Members {
		h := EdgeHost{Name: string(member.Host), State: vipclient.StateOf(member), Since: member.Since, Grade: member.Grade}
		h.Drained, h.Reason = member.Draining, memberReason(member)
		report, hasReported := f.Reports[h.Name]
		if hasReported && member.Alive {
			h.State, h.Reason = report.State, cmp.Or(h.Reason, admin.OneLine(report.Reason))
		}
		if h.State == health.OK && routesFail {
			h.State = health.NeedsAttention
		}
		h.Verdict = judgeHost(h.State)
		if h.State == health.OK && !hasReported {
			h.Verdict, h.Reason = health.Judge(health.Evidence{Otherwise: string(h.State)}), "only its heartbeats are known"
		}
		hosts = append(hosts, h)
	}
	for i := range hosts {
		hosts[i].Owns = f.Group.CountVIPsOf(hosts[i].Name)
		hosts[i].Drain = judgeDrain(hosts[i])
	}
	return hosts
}

// A host is "ok" only while its proxy answers the daemon, which is a probe.
func judgeHost(state health.State) health.Verdict {
	evidence := health.Evidence{Otherwise: string(state)}
	switch state {
	case health.OK:
		evidence.Success = string(state)
	case health.NeedsAttention, health.Degraded:
		evidence.Warning = string(state)
	case health.Down:
		evidence.Fault = string(state)
	case health.Drained:
	}
	return health.Judge(evidence)
}

func judgeDrain(h EdgeHost) health.Verdict {
	var evidence health.Evidence
	switch open := h.OpenConnections; {
	case h.Drained && h.Owns > 0:
		evidence.Warning = "it still serves " + units.FormatCount(h.Owns, "VIP")
	case open == nil:
		return health.Verdict{}
	case *open == 0:
		evidence.Success = "no HTTP connection is open"
	case *open == 1:
		evidence.Warning = "1 connection is still open"
	default:
		evidence.Warning = units.FormatCount(*open, "connection") + " are still open"
	}
	return health.Judge(evidence)
}
