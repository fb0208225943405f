package protection

import (
	"iter"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

const (
	// maxReportsPerRule keeps n public and n protected rules from causing n² warnings.
	maxReportsPerRule    = 16
	maxHostClosingsBytes = 4 << 20
)

// HasTiers reports whether routes, which are sorted by precedence, belong to more than one tier.
func HasTiers(routes []*model.Route) bool {
	return len(routes) > 0 && routes[0].Match.Tier != routes[len(routes)-1].Match.Tier
}

// Block is a protected rule whose requests must be rejected ahead of the less specific rules that its namespace has in Tier, and ahead
// of those in all higher tiers. It takes the place of closings when a limit is reached: it needs no search, and only as much memory as
// the rule itself.
type Block struct {
	Protected *model.Route
	Tier      model.Tier
}

// AddGapsBetweenTiers finds the protected rules that lose requests to a lower tier. Most such gaps are only reported. One is closed if
// both rules are in one namespace and lead to the same Service, and the protected rule has the more specific match.
func (f *Findings) AddGapsBetweenTiers(rules []Rule, baseline Baseline) {
	if len(rules) == 0 || rules[0].Match.Tier == rules[len(rules)-1].Match.Tier {
		return
	}
	s := tierSearch{Findings: f, rules: rules, baseline: baseline, routeBytes: map[*Rule]int{}}
	index := newPathIndex(rules)
	ownBypasses := newBypassFinder(rules, s.exposes)
	anyBypasses := newBypassFinder(rules, baseline.lacksChecksOf)
	for _, protected := range guardedRulesOf(rules, baseline) {
		if protected.Match.Tier == rules[0].Match.Tier {
			continue
		}
		if s.comparisons <= maxComparisons {
			overlapping, comparisons := index.overlapping(protected.Rule)
			s.comparisons += comparisons
			s.compare(protected, overlapping)
		} else if served := ownBypasses.first(protected); served != nil && served.Match.Tier < protected.Match.Tier {
			s.block(served, protected)
		} else if served := anyBypasses.first(protected); served != nil && served.Match.Tier < protected.Match.Tier {
			s.Gaps = append(s.Gaps, Gap{Served: served.Route, Protected: protected.Route, Why: ByLowerTier})
		}
	}
}

type tierSearch struct {
	*Findings
	rules       []Rule
	baseline    Baseline
	comparisons int
	routeBytes  map[*Rule]int // the size of each rule's closings
	hostBytes   int
}

func (s *tierSearch) compare(protected guardedRule, overlapping []*Rule) {
	reports, blocked := 0, false
	for served := range takers(s.rules, overlapping, protected.Rule) {
		if served.Match.Tier >= protected.Match.Tier {
			return
		}
		if s.mustClose(served, protected) {
			if blocked {
				continue
			}
			closing, isNeeded := s.closingFor(served, protected, overlapping)
			if isNeeded {
				if blocked = !s.addClosing(served, protected, closing); blocked {
					s.block(served, protected)
				}
				continue
			}
		}
		if reports < maxReportsPerRule && !served.Withdrawn && !served.narrowerThan(protected.Rule) &&
			!Satisfies(served.Checks, protected.Checks) {
			reports++
			s.Gaps = append(s.Gaps, Gap{Served: served.Route, Protected: protected.Route, Why: ByLowerTier})
		}
	}
}

// takers yields those of the overlapping rules that may pass a request of the protected rule to a backend, given that they all go before
// it. overlapping points into rules.
func takers(rules []Rule, overlapping []*Rule, protected *Rule) iter.Seq[*Rule] {
	return func(yield func(*Rule) bool) {
		for _, served := range overlapping {
			if served.Match.Vague || yieldsTo(served, protected) {
				continue
			}
			if len(served.Backends) > 0 && !yield(served) {
				return
			}
			isLastVariant := served.Index+1 == len(rules) || !rules[served.Index+1].Variant.ContinuesRule()
			if isLastVariant && !served.Withdrawn && served.covers(protected) {
				return
			}
		}
	}
}

// A missing rate limit admits nobody who was kept out before, so it does not justify an outage.
func (s *tierSearch) exposes(served, protected *Rule) bool {
	isACMESolver := served.Rule == 0
	return !isACMESolver && served.Source.Namespace == protected.Source.Namespace &&
		s.baseline.strongestMissing(served.Checks, protected.Checks) > claim.Limits
}

// A withdrawn rule is no exception that its author still wants, however specific it is.
func (s *tierSearch) mustClose(served *Rule, protected guardedRule) bool {
	isLessSpecific := served.Withdrawn || served.Specificity < protected.Specificity
	return isLessSpecific && protected.sharesServiceWith(served) && !served.excludes(protected.Rule) && s.exposes(served, protected.Rule)
}

// closingFor exempts the rules by which the namespace has opened a part of the protected path itself, such as /admin/help. A rule of
// another namespace or for another Service is no such consent. The closing is not needed if the exemptions leave nothing to close.
func (s *tierSearch) closingFor(served *Rule, protected guardedRule, overlapping []*Rule) (closing model.Closing, isNeeded bool) {
	closing = model.Closing{Match: protected.match, For: objectOf(protected.Source)}
	s.comparisons += len(overlapping)
	for _, open := range overlapping {
		outranks := open.Specificity > protected.Specificity || open.Specificity == protected.Specificity && open.Index < protected.Index
		goesBeforeServed := open.Index <= served.Index
		if !outranks || goesBeforeServed || open.Withdrawn || open.Match.Vague || open.Variant.ContinuesRule() || !open.overlaps(served) {
			continue
		}
		sameService := slices.Contains(servicesOf(s.rules[open.Index:]), serviceOf(served.Route))
		if !sameService || open.Source.Namespace != protected.Source.Namespace || s.exposes(served, open) {
			continue
		}
		if open.covers(protected.Rule) || open.covers(served) {
			return closing, false
		}
		closing.Except = append(closing.Except, open.match)
	}
	return closing, true
}

// addClosing reports false if a limit leaves no room for the closing.
func (s *tierSearch) addClosing(served *Rule, protected guardedRule, closing model.Closing) bool {
	if _, known := s.routeBytes[served]; !known {
		s.routeBytes[served] = closingsBytes(s.Closings[served.Route])
	}
	size := closingsBytes([]model.Closing{closing})
	if s.routeBytes[served]+size > maxClosingsBytes || s.hostBytes+size > maxHostClosingsBytes || s.comparisons > maxComparisons {
		return false
	}
	s.routeBytes[served] += size
	s.hostBytes += size
	s.Closings[served.Route] = append(s.Closings[served.Route], closing)
	s.Gaps = append(s.Gaps, Gap{Served: served.Route, Protected: protected.Route, Closed: true, Why: ByLowerTier})
	return true
}

func (s *tierSearch) block(served *Rule, protected guardedRule) {
	s.Blocks = append(s.Blocks, Block{Protected: protected.Route, Tier: served.Match.Tier})
	s.Gaps = append(s.Gaps, Gap{Served: served.Route, Protected: protected.Route, Closed: true, Why: ByLowerTier})
}

// yieldsTo reports whether a delegation gives the requests of other to its namespace.
func yieldsTo(r, other *Rule) bool {
	return r.Yields != nil && r.Source.Namespace != other.Source.Namespace && slices.ContainsFunc(*r.Yields, func(prefix string) bool {
		return strings.HasPrefix(other.Match.Path.Value+"/", prefix+"/")
	})
}
