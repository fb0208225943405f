package overview

import (
	"slices"

	"headgate/internal/health"
	"headgate/internal/units"
	"headgate/sync/telemetry/traffic"
)

// maxItemsPerCategory limits the attention list, so that a thousand broken Ingresses do not hide an expiring certificate.
const maxItemsPerCategory = 5

type category struct {
	severity Severity
	topic    string
}

func listAttentionItems(f Facts, conditions health.List) (items []Attention, omitted int) {
	items = []Attention{}
	counts := map[category]int{}
	for _, item := range Causes(f.Status, conditions) {
		key := category{item.Severity, item.Topic}
		if counts[key]++; counts[key] > maxItemsPerCategory {
			omitted++
		} else {
			items = append(items, item)
		}
	}
	slices.SortStableFunc(items, criticalFirst)
	return items, omitted
}

// siteTraffic is never restricted to one host, or the view of a standby would look calm during an outage.
func (f Facts) siteTraffic() traffic.Traffic {
	if f.WholeGroup != nil {
		return f.WholeGroup.Traffic
	}
	return f.Traffic
}

func judgeSite(o Overview, f Facts) health.Verdict {
	evidence := health.Evidence{Otherwise: "No issue is known, but no recent request has succeeded"}
	if count := len(o.Attention) + o.MoreAttention; count == 1 {
		evidence.Report(o.Attention[0].Severity, "1 issue needs attention")
	} else if count > 1 {
		evidence.Report(o.Attention[0].Severity, units.FormatCount(count, "issue")+" need attention")
	}
	if len(o.Queues) > 0 {
		evidence.Report(Warning, "Requests wait for free pods")
	}
	switch site := f.siteTraffic(); {
	case site.Unavailable != "":
		evidence.Otherwise = "No issue is known, but requests are not counted"
	case site.HasAnswers || f.Status.HealthChecks.Up > 0:
		evidence.Success = "Nothing needs attention"
	}
	return health.Judge(evidence)
}
