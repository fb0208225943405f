package gatewayapi

import (
	"slices"

	"k8s.io/apimachinery/pkg/api/equality"

	"headgate/gateway/snapshot"
)

// ruleAccess holds the parts of a route rule that decide who can reach what: its matches, and a fingerprint of its access checks.
type ruleAccess struct {
	matches           any
	checksFingerprint string // "" if the rule has no access checks
}

// isSafeFallbackFor reports whether it is safe to keep serving t, the last valid version of a route, in place of a newer, invalid version.
// It is not safe if the newer version adds access checks that t lacks, or if t would expose a rule that the author has removed.
func (t *route) isSafeFallbackFor(newer *route, faults []*fault) bool {
	// An unknown field in the newer version might be an access check.
	if checkUnknownAccessFields(newer.meta, sectionAccessFields, "") != "" {
		return false
	}
	// If the newer version attaches EdgePolicies by annotation, t must have the same list.
	newPolicies := annotatedPolicies(t.key(), newer.object)
	if newPolicies != nil && !slices.Equal(newPolicies, annotatedPolicies(t.key(), t.object)) {
		return false
	}
	oldRules := accessOf(t.object)
	newRules := accessOf(newer.object)
	// Every new rule with access checks must already exist in t.
	hasAccessChecks := false
	for _, rule := range newRules {
		if rule.checksFingerprint != "" {
			if hasAccessChecks = true; !rule.isIn(oldRules) {
				return false
			}
		}
	}
	// A removed rule must not be served if the route has moved to other parents or host names. Nor may it be served if the route has
	// access checks, because it could bypass them. In that second case, a rule that merely became invalid does not count as removed.
	moved := !equality.Semantic.DeepEqual(t.common, newer.common) || !slices.Equal(t.hostnames, newer.hostnames)
	invalid, _ := invalidRules(faults) // keyed by the rule's index
	for i, rule := range oldRules {
		if _, becameInvalid := invalid[i]; (moved || hasAccessChecks && !becameInvalid) && !rule.isIn(newRules) {
			return false
		}
	}
	return true
}

// isIn reports whether rules contains an equal rule. Empty and nil lists are equal, because storing a route as JSON loses that difference.
func (a ruleAccess) isIn(rules []ruleAccess) bool {
	return slices.ContainsFunc(rules, func(other ruleAccess) bool {
		return equality.Semantic.DeepEqual(a.matches, other.matches) && a.checksFingerprint == other.checksFingerprint
	})
}

// accessOf lists the rules of a route. atLeastOne applies Gateway API's default: an empty list means one entry that matches everything.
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
	default: // TCP, UDP and TLS routes have no matches, so each backend counts as a rule
		for _, ref := range slices.Concat(routeOf(o).backends...) {
			if valueOr(ref.Weight, 1) != 0 {
				rules = append(rules, ruleAccess{matches: ref.BackendObjectReference})
			}
		}
	}
	return rules
}
