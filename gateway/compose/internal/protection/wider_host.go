package protection

import (
	"slices"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// One wildcard may have thousands of hosts below it, so the work for each is limited in proportion to its own size.
const (
	comparisonsPerHost  = 1 << 12
	comparisonsPerRoute = 1 << 6
)

// GuardedHost holds the protected rules of a host, which more specific hostnames may take requests from.
type GuardedHost struct {
	baseline  Baseline
	byService map[snapshot.Key][]guardedRule
}

// NewGuardedHost prepares a host for the comparison with any number of others.
func NewGuardedHost(host *model.Host, baseline Baseline) *GuardedHost {
	h := &GuardedHost{baseline: baseline, byService: map[snapshot.Key][]guardedRule{}}
	for _, protected := range guardedRulesOf(RulesOf(host.Key(), host.Routes), baseline) {
		for _, service := range protected.services {
			h.byService[service] = append(h.byService[service], protected)
		}
	}
	return h
}

// GapsOn returns the gaps that a host with a more specific hostname opens to the Services of h. They are never closed, because a
// hostname of its own is also the usual way to exempt a site from the check of a wildcard.
func (h *GuardedHost) GapsOn(narrower *model.Host, why HidingReason) (gaps []Gap) {
	var shared []snapshot.Key
	for _, r := range narrower.Routes {
		if service := serviceOf(r); len(r.Backends) > 0 && h.byService[service] != nil {
			shared = append(shared, service)
		}
	}
	if shared == nil {
		return nil
	}
	slices.SortFunc(shared, snapshot.Key.Compare)
	rules := RulesOf(narrower.Key(), narrower.Routes)
	index := newPathIndex(rules)
	bypasses := newBypassFinder(rules, h.baseline.lacksChecksOf)
	comparisonsLeft := comparisonsPerHost + comparisonsPerRoute*len(rules)
	for _, service := range slices.Compact(shared) {
		for _, protected := range h.byService[service] {
			firstBypass := bypasses.first(protected)
			if firstBypass == nil {
				continue
			}
			if comparisonsLeft < 0 {
				gaps = append(gaps, Gap{Served: firstBypass.Route, Protected: protected.Route, Why: why})
				break
			}
			overlapping, comparisons := index.overlapping(protected.Rule)
			comparisonsLeft -= comparisons
			gaps = append(gaps, h.gapsOfRule(protected, rules, overlapping, why)...)
		}
	}
	return gaps
}

func (h *GuardedHost) gapsOfRule(protected guardedRule, rules []Rule, overlapping []*Rule, why HidingReason) (gaps []Gap) {
	for served := range takers(rules, overlapping, protected.Rule) {
		if served.Withdrawn || served.narrowerThan(protected.Rule) || served.excludes(protected.Rule) {
			continue
		}
		if protected.sharesServiceWith(served) && h.baseline.lacksChecksOf(served, protected.Rule) && len(gaps) < maxReportsPerRule {
			gaps = append(gaps, Gap{Served: served.Route, Protected: protected.Route, Why: why})
		}
	}
	return gaps
}
