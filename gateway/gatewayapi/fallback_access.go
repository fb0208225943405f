package gatewayapi

import (
	"slices"

	"k8s.io/apimachinery/pkg/api/equality"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
)

// ruleAccess is what decides whom a rule admits.
type ruleAccess struct {
	matches any
	// guards are the filters that may keep clients out: at 0 those of the rule, from 1 on those of its backends.
	guards map[int][]gatewayv1.HTTPRouteFilter
}

// standsInFor reports whether the rules of t can be served for a newer version with these faults, without opening what that closes.
func (t *route) standsInFor(newer *route, faults []*fault) bool {
	before, after := accessOf(t.object), accessOf(newer.object)
	guarded := false
	for _, rule := range after {
		if len(rule.guards) > 0 {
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
		return equality.Semantic.DeepEqual(a.matches, other.matches) && equality.Semantic.DeepEqual(a.guards, other.guards)
	})
}

func accessOf(o snapshot.Object) []ruleAccess {
	var rules []ruleAccess
	switch o := o.(type) {
	case *snapshot.HTTPRoute:
		for _, rule := range atLeastOne(o.Spec.Rules) {
			lists := [][]gatewayv1.HTTPRouteFilter{rule.Filters}
			for _, b := range rule.BackendRefs {
				lists = append(lists, b.Filters)
			}
			rules = append(rules, ruleAccess{atLeastOne(rule.Matches), guardsOf(lists)})
		}
	case *snapshot.GRPCRoute:
		for _, rule := range o.Spec.Rules {
			lists := [][]gatewayv1.HTTPRouteFilter{asHTTPFilters(rule.Filters)}
			for _, b := range rule.BackendRefs {
				lists = append(lists, asHTTPFilters(b.Filters))
			}
			rules = append(rules, ruleAccess{atLeastOne(rule.Matches), guardsOf(lists)})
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

// guardsOf counts an unknown filter as a guard.
func guardsOf(lists [][]gatewayv1.HTTPRouteFilter) map[int][]gatewayv1.HTTPRouteFilter {
	harmless := []gatewayv1.HTTPRouteFilterType{
		gatewayv1.HTTPRouteFilterRequestHeaderModifier, gatewayv1.HTTPRouteFilterResponseHeaderModifier, gatewayv1.HTTPRouteFilterRequestRedirect,
		gatewayv1.HTTPRouteFilterURLRewrite, gatewayv1.HTTPRouteFilterRequestMirror, gatewayv1.HTTPRouteFilterCORS,
	}
	guards := map[int][]gatewayv1.HTTPRouteFilter{}
	for i, filters := range lists {
		for _, f := range filters {
			if f.ExternalAuth != nil || f.ExtensionRef != nil || !slices.Contains(harmless, f.Type) {
				guards[i] = append(guards[i], f)
			}
		}
	}
	return guards
}
