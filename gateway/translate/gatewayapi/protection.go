package gatewayapi

// This file keeps a mistake in a manifest from leaving paths unprotected.

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

func httpChecksFingerprint(rule *gatewayv1.HTTPRouteRule) string {
	fingerprint := accessFiltersFingerprint(0, rule.Filters)
	for i := range rule.BackendRefs {
		fingerprint += accessFiltersFingerprint(i+1, rule.BackendRefs[i].Filters)
	}
	return fingerprint
}

func grpcChecksFingerprint(rule *gatewayv1.GRPCRouteRule) string {
	fingerprint := accessFiltersFingerprint(0, asHTTPFilters(rule.Filters))
	for i := range rule.BackendRefs {
		fingerprint += accessFiltersFingerprint(i+1, asHTTPFilters(rule.BackendRefs[i].Filters))
	}
	return fingerprint
}

// position is 0 for the filters of the rule itself, and n for the filters of its nth backend.
func accessFiltersFingerprint(position int, filters []gatewayv1.HTTPRouteFilter) (fingerprint string) {
	for _, f := range filters {
		kind := filterKindFor(f.Type)
		typeMayRestrict := kind == nil || kind.Access != filter.NeverRestricts
		// Test the settings too, in case the filter's type is wrong.
		if typeMayRestrict || f.ExternalAuth != nil || f.ExtensionRef != nil {
			text, _ := json.Marshal(f) // cannot fail, because f was decoded from JSON
			if ref := f.ExtensionRef; position == 0 && f.Type == gatewayv1.HTTPRouteFilterExtensionRef && ref != nil &&
				ref.Group == snapshot.PolicyGroup && ref.Kind == snapshot.KindEdgePolicy {
				fingerprint += claim.PolicyReferenceMark
			}
			fingerprint += fmt.Sprintf("%d:%.16x ", position, sha256.Sum256(text))
		}
	}
	return fingerprint
}

// readDraft translates the draft of a route, or returns nil if there is none. A draft is never served and wins no conflicts. It only shows
// which paths the author wanted to protect, so that they can fail closed. A route has a draft in two cases:
//   - Its manifest has a mistake. rt.meta.Draft then holds the readable part.
//   - Its manifest can be parsed, but has an invalid host name, such as "https://shop.example/". The draft is then the same route with
//     the name that was probably meant, shop.example.
func (r *reader) readDraft(rt *route) *claim.Claim {
	if rt.isStreamRoute() { // A TCP, UDP or TLS route has no paths to protect.
		return nil
	}
	_, hostnameFault := readHostnames(rt.hostnames)
	if rt.meta.Draft == nil && hostnameFault == nil {
		return nil
	}
	draft := routeOf(cmp.Or(rt.meta.Draft, rt.object))
	// The mistake may have removed the draft's parents or host names. In that case, take them from the served version.
	if len(draft.common.ParentRefs) == 0 && draft.common.UseDefaultGateways == "" {
		draft.common = rt.common
	}
	writtenHostnames := draft.hostnames
	draft.hostnames = nil
	for _, text := range writtenHostnames {
		if name, recognized := model.GuessHostName(string(text)); recognized {
			draft.hostnames = append(draft.hostnames, gatewayv1.Hostname(name))
		}
	}
	if draft.hostnames == nil && len(writtenHostnames) > 0 {
		draft.hostnames = rt.hostnames
	}
	draft.lookup = rt.lookup
	r.bindParents(draft)
	ruleSource := draft
	c, _ := draft.buildClaim(ruleSource)
	if rt.meta.OnlyDraft() { // The route has never had a valid version.
		draft.protectClientCertificateHosts(c)
	}
	return c
}

// protectClientCertificateHosts marks the paths of a route as protected on the listeners that require a client certificate.
//
// Suppose that a new route for admin.example is protected only by the client certificates that its listener requires. The route has a
// mistake, so it is not served. An Ingress with the same host would then get the route's requests, without any certificate check. Marked
// paths fail closed instead.
func (r *route) protectClientCertificateHosts(c *claim.Claim) {
	verifiesClients := map[model.ListenerID]bool{}
	for _, parent := range r.bindings {
		for _, attachment := range parent.matched {
			_, settings := clientValidationOf(newestOf(parent.gateway), attachment.listener.spec.Port)
			requiresCertificate := settings != nil && settings.Mode != gatewayv1.AllowInsecureFallback
			verifiesClients[attachment.listener.id] = requiresCertificate && attachment.listener.spec.Protocol == gatewayv1.HTTPSProtocolType
		}
	}
	// Several hosts of a route can share one slice of paths, and some of those hosts may require no certificate. So mark the paths in a copy.
	// protectedCopies avoids copying a slice twice. It identifies the original slice by the address of its first element.
	protectedCopies := map[*claim.Path][]claim.Path{}
	for i := range c.Hosts {
		host := &c.Hosts[i]
		if !verifiesClients[host.Listener] || len(host.Paths) == 0 {
			continue
		}
		sliceID := &host.Paths[0]
		if protectedCopies[sliceID] == nil {
			paths := slices.Clone(host.Paths)
			for k := range paths {
				paths[k].AccessFingerprint += "client certificate" // Any non-empty fingerprint marks a path as protected.
			}
			protectedCopies[sliceID] = paths
		}
		host.Paths = protectedCopies[sliceID]
	}
}

func newestOf(g *snapshot.Gateway) *snapshot.Gateway {
	if draft, has := g.Draft.(*snapshot.Gateway); has {
		return draft
	}
	return g
}

func listenersWithNewestRestrictions(g *snapshot.Gateway) []gatewayv1.Listener {
	draft := newestOf(g)
	if draft == g {
		return g.Spec.Listeners
	}
	listeners := g.Spec.DeepCopy().Listeners
	for i := range listeners {
		draftIndex := slices.IndexFunc(draft.Spec.Listeners, func(l gatewayv1.Listener) bool { return l.Name == listeners[i].Name })
		if draftIndex >= 0 {
			narrowRouteNamespaces(&listeners[i], &draft.Spec.Listeners[draftIndex])
		}
	}
	return listeners
}

// From the most to the least strict, the settings are Same, Selector and All.
func narrowRouteNamespaces(served, draft *gatewayv1.Listener) {
	servedFrom, servedSelector := routeNamespacesOf(served)
	if servedFrom == gatewayv1.NamespacesFromSame {
		return
	}
	draftFrom, draftSelector := routeNamespacesOf(draft)
	draftAddsSelector := servedFrom == gatewayv1.NamespacesFromAll && draftFrom == gatewayv1.NamespacesFromSelector
	if draftFrom == gatewayv1.NamespacesFromSame || draftAddsSelector {
		served.AllowedRoutes.Namespaces = &gatewayv1.RouteNamespaces{From: &draftFrom, Selector: draftSelector}
		return
	}
	// If both versions have a selector, a namespace must match both. servedSelector points into served, so this changes the listener.
	if draftFrom == gatewayv1.NamespacesFromSelector && servedSelector != nil && draftSelector != nil {
		addSelectorRequirements(servedSelector, draftSelector)
	}
}

// The selector points into the listener.
func routeNamespacesOf(l *gatewayv1.Listener) (gatewayv1.FromNamespaces, *metav1.LabelSelector) {
	allowed := valueOr(l.AllowedRoutes, gatewayv1.AllowedRoutes{})
	namespaces := valueOr(allowed.Namespaces, gatewayv1.RouteNamespaces{})
	return valueOr(namespaces.From, gatewayv1.NamespacesFromSame), namespaces.Selector
}

// The labels of extra become expressions, because both selectors may have the same key in their MatchLabels.
func addSelectorRequirements(selector, extra *metav1.LabelSelector) {
	selector.MatchExpressions = append(selector.MatchExpressions, extra.MatchExpressions...)
	for _, key := range slices.Sorted(maps.Keys(extra.MatchLabels)) {
		selector.MatchExpressions = append(selector.MatchExpressions,
			metav1.LabelSelectorRequirement{Key: key, Operator: metav1.LabelSelectorOpIn, Values: []string{extra.MatchLabels[key]}})
	}
}

// The claim of an unattached route serves no path. It can only report a missing parent, and make the paths that the route's draft protects
// fail closed.
func (r *route) unattachedClaim(missingParentClaim *claim.Claim) *claim.Claim {
	if r.draft == nil || !r.draft.ProtectsAny() {
		return missingParentClaim
	}
	c := cmp.Or(missingParentClaim, newClaim(r.kind, r.meta))
	c.Newest = r.draft
	return c
}
