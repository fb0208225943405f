package protection

import (
	"slices"
	"strings"

	"headgate/gateway/model"
)

// HasTiers reports whether routes, which are sorted by precedence, belong to more than one tier.
func HasTiers(routes []*model.Route) bool {
	return len(routes) > 0 && routes[0].Match.Tier != routes[len(routes)-1].Match.Tier
}

// GapsBetweenTiers finds the protected rules that lose requests to a lower tier, although their paths are at least as specific. These
// gaps are never closed, so the search may give up after maxComparisons.
func GapsBetweenTiers(rules []Rule, baseline Baseline) (gaps []Gap) {
	comparisons := 0
	for i := range rules {
		protected := &rules[i]
		if protected.Checks == baseline.Checks || protected.Withdrawn {
			continue
		}
		for k := 0; rules[k].Match.Tier < protected.Match.Tier && comparisons < maxComparisons; k++ {
			comparisons++
			served := &rules[k]
			if served.Withdrawn || served.Match.Vague || !served.overlaps(protected) || served.narrowerThan(protected) {
				continue
			}
			if len(served.Backends) > 0 && !Satisfies(served.Checks, protected.Checks) && !yieldsTo(served, protected) {
				gaps = append(gaps, Gap{Served: served.Route, Protected: protected.Route, Why: ByLowerTier})
				break
			}
			if served.covers(protected) {
				break
			}
		}
	}
	return gaps
}

// yieldsTo reports whether a delegation gives the requests of other to its namespace.
func yieldsTo(r, other *Rule) bool {
	return r.Yields != nil && r.Source.Namespace != other.Source.Namespace && slices.ContainsFunc(*r.Yields, func(prefix string) bool {
		return strings.HasPrefix(other.Match.Path.Value+"/", prefix+"/")
	})
}
