package overview

import (
	"slices"

	"headgate/internal/health"
	"headgate/ops/symptoms"
)

// maxItemsPerCategory limits the attention list, so that a thousand broken Ingresses do not hide an expiring certificate.
const maxItemsPerCategory = 5

type category struct {
	severity Severity
	topic    string
}

func listAttentionItems(f Facts) (items []Attention, omitted int) {
	items = []Attention{}
	counts := map[category]int{}
	for _, item := range Causes(f.Status, f.conditions()) {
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

// conditions returns the host's health conditions. It recomputes those about failing routes from the traffic that the overview shows. That
// may be the traffic of all hosts of the group, while f.Status covers only this host.
func (f Facts) conditions() health.List {
	shownTraffic := f.Traffic
	if f.GroupTraffic != nil {
		shownTraffic = f.GroupTraffic.Traffic
	}
	otherConditions := f.Status.AllConditions().Without(health.RouteFailing)
	failingRoutes := symptoms.FailingRoutes(shownTraffic, f.RejectionReason)
	return append(otherConditions, failingRoutes...)
}
