package envoygateway

import (
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
	"headgate/migrate/traefik/rule"
)

// With preserveRouteOrder, Envoy sends a request to the first rule that matches. In Gateway API, the most specific match wins instead. That
// can be a later rule, which may lack the access checks of the first rule. If the conversion cannot reproduce Envoy's order, the rule fails
// closed.
func (c conversion) convertPreserveRouteOrder() {
	preservesOrder := func(g *framework.Gateway) bool {
		specs := c.envoyProxySpecsOf(g)
		return len(specs) > 0 && specs.get("preserveRouteOrder").Bool()
	}
	orderedRoutes := slices.DeleteFunc(c.Routes(), func(r *framework.Route) bool {
		return r.Kind != "HTTPRoute" || !slices.ContainsFunc(r.Gateways, preservesOrder)
	})
	// The order between different routes cannot be reproduced, so report the routes that overlap.
	for _, r := range orderedRoutes {
		for _, other := range orderedRoutes {
			if other != r && routesOverlap(r, other) {
				reportOverlap(r, other)
			}
		}
	}
	// The order within one route can be reproduced, but only if all of the route's Gateways preserve it.
	for _, r := range orderedRoutes {
		if len(r.Rules) <= 1 {
			continue
		}
		if slices.ContainsFunc(r.Gateways, func(g *framework.Gateway) bool { return !preservesOrder(g) }) {
			r.Source.Get("spec.parentRefs").FailClosed("only some of its Gateways have preserveRouteOrder; write a route for each Gateway")
		} else {
			orderRules(r)
		}
	}
}

func claimsOf(r *framework.Route) (claims []rule.Claim[*framework.Rule]) {
	for _, routeRule := range r.Rules {
		matches := routeRule.Matches
		if len(matches) == 0 {
			matches = []gatewayv1.HTTPRouteMatch{framework.Prefix("/")}
		}
		for _, written := range matches {
			m, err := rule.FromGatewayAPI(written)
			if err != nil {
				r.Source.Get("spec.rules").FailClosed("the order of its rules cannot be kept: %v; correct the regular expression", err)
			}
			claims = append(claims, rule.Claim[*framework.Rule]{Match: m, Target: routeRule})
		}
	}
	return claims
}

// orderRules rewrites the matches so that each request goes to the same rule under the precedence of Gateway API.
func orderRules(r *framework.Route) {
	matchesByRule := map[*framework.Rule][]gatewayv1.HTTPRouteMatch{}
	sameRule := func(first, second *framework.Rule) bool { return first == second }
	for _, claim := range rule.Order(claimsOf(r), sameRule) {
		if claim.StealsFrom != nil { // This match would still take requests from an earlier rule.
			inputRule := claim.Target.From[0]
			inputRule.FailClosed(
				"in headgate, this rule would get requests that an earlier rule gets today; change the two rules so that their matches do not overlap")
		}
		matchesByRule[claim.Target] = append(matchesByRule[claim.Target], claim.ToGatewayAPI())
	}
	r.Rules = slices.DeleteFunc(r.Rules, func(routeRule *framework.Rule) bool {
		if len(matchesByRule[routeRule]) == 0 {
			routeRule.From[0].Note("this rule is left out, because earlier rules match all of its requests")
			return true
		}
		routeRule.Matches = matchesByRule[routeRule]
		kind, _ := framework.PathOf(routeRule.Matches[0])
		// Gateway API allows a prefix replacement only in a rule with exactly one match, which must be a prefix.
		hasSinglePrefixMatch := len(routeRule.Matches) == 1 && kind == gatewayv1.PathMatchPathPrefix
		if replacesPrefix(routeRule) && !hasSinglePrefixMatch {
			routeRule.From[0].FailClosed("this rule replaces a prefix, so no match can be added to keep it ahead of the later rules; " +
				"change the rules so that their matches do not overlap")
			routeRule.Filters = nil // with the prefix replacement left in, the API server would reject the whole route
		}
		return false
	})
}

func replacesPrefix(routeRule *framework.Rule) bool {
	replaces := func(path *gatewayv1.HTTPPathModifier) bool { return path != nil && path.ReplacePrefixMatch != nil }
	return slices.ContainsFunc(routeRule.Filters, func(f gatewayv1.HTTPRouteFilter) bool {
		inRewrite := f.URLRewrite != nil && replaces(f.URLRewrite.Path)
		inRedirect := f.RequestRedirect != nil && replaces(f.RequestRedirect.Path)
		return inRewrite || inRedirect
	})
}

func routesOverlap(a, b *framework.Route) bool {
	sameListener := false
	// A reference without a section covers all listeners.
	for i, parentA := range a.Parents {
		for j, parentB := range b.Parents {
			sameSection := parentA.SectionName == nil || parentB.SectionName == nil || *parentA.SectionName == *parentB.SectionName
			if sameSection && a.Gateways[i] == b.Gateways[j] {
				sameListener = true
				break
			}
		}
	}
	if !sameListener || !framework.ShareHost(a.Hostnames, b.Hostnames) {
		return false
	}
	return slices.ContainsFunc(claimsOf(a), func(claimA rule.Claim[*framework.Rule]) bool {
		return slices.ContainsFunc(claimsOf(b), func(claimB rule.Claim[*framework.Rule]) bool {
			_, overlaps := claimA.Intersect(claimB.Match)
			return overlaps
		})
	})
}

// The input does not show which of the two routes Envoy tries first, so r may take over requests of otherRoute. Therefore r fails closed if
// it lacks an access check of otherRoute.
func reportOverlap(r, otherRoute *framework.Route) {
	const message = "%s matches some of the same requests, and with preserveRouteOrder, " +
		"Envoy chooses by order instead of by the longest match; merge the rules of both into one route, and convert again"
	lacksCheck := func(otherRule *framework.Rule) bool {
		return slices.ContainsFunc(r.Rules, func(routeRule *framework.Rule) bool {
			lacksExternalAuth := otherRule.HasFilter(gatewayv1.HTTPRouteFilterExternalAuth) &&
				!routeRule.HasFilter(gatewayv1.HTTPRouteFilterExternalAuth)
			missing := func(p *framework.Policy) bool { return p.RestrictsAccess() && !slices.Contains(routeRule.Policies, p) }
			return lacksExternalAuth || slices.ContainsFunc(otherRule.Policies, missing)
		})
	}
	nameField := r.Source.Get("metadata.name")
	if slices.ContainsFunc(otherRoute.Rules, lacksCheck) {
		nameField.FailClosed(message, otherRoute.Source)
	} else {
		nameField.Differs(message, otherRoute.Source)
	}
}
