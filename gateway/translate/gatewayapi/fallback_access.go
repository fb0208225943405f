package gatewayapi

import (
	"slices"

	"k8s.io/apimachinery/pkg/api/equality"

	"headgate/gateway/snapshot"
)

// ruleAccess is what decides whom a rule admits.
type ruleAccess struct {
	matches any
	guards  string
}

// standsInFor reports whether the rules of t are a better answer than those of a newer version with these faults. They are not if
// gateway/compose would have to close some of them, or if they were meant for another place.
func (t *route) standsInFor(newer *route, faults []*fault) bool {
	if unknownGuard(newer.meta, guardsSection, "") != "" {
		return false
	}
	if named := policiesOn(t.key(), newer.object); named != nil && !slices.Equal(named, policiesOn(t.key(), t.object)) {
		return false
	}
	before := accessOf(t.object)
	after := accessOf(newer.object)
	guarded := false
	for _, rule := range after {
		if rule.guards != "" {
			if guarded = true; !rule.in(before) {
				return false
			}
		}
	}
	// A withdrawn rule must neither appear on other hosts, nor stay as an exception from a guard.
	moved := !equality.Semantic.DeepEqual(t.common, newer.common) || !slices.Equal(t.hostnames, newer.hostnames)
	invalid, _ := invalidRules(faults)
	for i, rule := range before {
		if _, mistyped := invalid[i]; (moved || guarded && !mistyped) && !rule.in(after) {
			return false
		}
	}
	return true
}

// in takes an empty list for a missing one, as last-good.json does.
func (a ruleAccess) in(rules []ruleAccess) bool {
	return slices.ContainsFunc(rules, func(other ruleAccess) bool {
		return equality.Semantic.DeepEqual(a.matches, other.matches) && a.guards == other.guards
	})
}

func accessOf(o snapshot.Object) []ruleAccess {
	var rules []ruleAccess
	switch o := o.(type) {
	case *snapshot.HTTPRoute:
		for _, rule := range atLeastOne(o.Spec.Rules) {
			rules = append(rules, ruleAccess{atLeastOne(rule.Matches), httpGuards(&rule)})
		}
	case *snapshot.GRPCRoute:
		for _, rule := range o.Spec.Rules {
			rules = append(rules, ruleAccess{atLeastOne(rule.Matches), grpcGuards(&rule)})
		}
	default: // without matches, a route shows its backends whole
		for _, ref := range slices.Concat(routeOf(o).backends...) {
			if value(ref.Weight, 1) != 0 {
				rules = append(rules, ruleAccess{matches: ref.BackendObjectReference})
			}
		}
	}
	return rules
}
