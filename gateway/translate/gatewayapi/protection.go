package gatewayapi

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

// httpGuards gives claim.Path.Guards of a rule.
func httpGuards(rule *gatewayv1.HTTPRouteRule) string {
	guards := guardsOf(0, rule.Filters)
	for i := range rule.BackendRefs {
		guards += guardsOf(i+1, rule.BackendRefs[i].Filters)
	}
	return guards
}

func grpcGuards(rule *gatewayv1.GRPCRouteRule) string {
	guards := guardsOf(0, asHTTPFilters(rule.Filters))
	for i := range rule.BackendRefs {
		guards += guardsOf(i+1, asHTTPFilters(rule.BackendRefs[i].Filters))
	}
	return guards
}

// guardsOf identifies the filters that may keep clients out, which an unknown one does. place is 0 for those of a rule, and counts its
// backends from 1.
func guardsOf(place int, filters []gatewayv1.HTTPRouteFilter) (guards string) {
	for _, f := range filters {
		if kind := kindOf(f.Type); kind == nil || kind.Access != filter.Open || f.ExternalAuth != nil || f.ExtensionRef != nil {
			text, _ := json.Marshal(f) // it was read from JSON
			guards += fmt.Sprintf("%d:%.16x ", place, sha256.Sum256(text))
		}
	}
	return guards
}

// readDraft returns the claim of the draft of a route, or nil if it has none. A route with an invalid host name is its own draft. A draft
// takes no part in conflicts.
func (r *reader) readDraft(t *route) *claim.Claim {
	if t.paths == nil {
		return nil
	}
	if _, invalid := readHostnames(t.hostnames); t.meta.Draft == nil && invalid == nil {
		return nil
	}
	draft := routeOf(cmp.Or(t.meta.Draft, t.object))
	// The mistake may have cost it its parents or host names.
	if len(draft.common.ParentRefs) == 0 && draft.common.UseDefaultGateways == "" {
		draft.common = t.common
	}
	written := draft.hostnames
	draft.hostnames = nil
	for _, text := range written {
		if name, meant := model.MeantHostName(string(text)); meant {
			draft.hostnames = append(draft.hostnames, gatewayv1.Hostname(name))
		}
	}
	if draft.hostnames == nil && len(written) > 0 {
		draft.hostnames = t.hostnames
	}
	draft.lookup = t.lookup
	r.bind(draft)
	c, _ := draft.claimWith(draft)
	if t.meta.OnlyDraft() {
		draft.guardVerifiedHosts(c)
	}
	return c
}

// guardVerifiedHosts marks the paths of a route as protected on the listeners that admit only clients with a certificate. Without any
// version that is served, nothing else would keep an Ingress from getting those requests.
func (t *route) guardVerifiedHosts(c *claim.Claim) {
	verified := map[model.ListenerID]bool{}
	for _, b := range t.bindings {
		for _, a := range b.offered {
			_, v := validationOf(newestOf(b.gateway), a.listener.spec.Port)
			verified[a.listener.id] = v != nil && v.Mode != gatewayv1.AllowInsecureFallback && a.listener.spec.Protocol == gatewayv1.HTTPSProtocolType
		}
	}
	guarded := map[*claim.Path][]claim.Path{} // by the first path, for hosts share their lists
	for i := range c.Hosts {
		host := &c.Hosts[i]
		if !verified[host.Listener] || len(host.Paths) == 0 {
			continue
		}
		first := &host.Paths[0]
		if guarded[first] == nil {
			guarded[first] = slices.Clone(host.Paths)
			for k := range guarded[first] {
				guarded[first][k].Guards += "client certificate"
			}
		}
		host.Paths = guarded[first]
	}
}

// newestOf returns the draft of a Gateway if it has one.
func newestOf(g *snapshot.Gateway) *snapshot.Gateway {
	if draft, has := g.Draft.(*snapshot.Gateway); has {
		return draft
	}
	return g
}

// listenersWithinDraft returns the listeners of a Gateway. They admit no routes of namespaces that its draft has withdrawn.
func listenersWithinDraft(g *snapshot.Gateway) []gatewayv1.Listener {
	draft := newestOf(g)
	if draft == g {
		return g.Spec.Listeners
	}
	namespaces := func(l *gatewayv1.Listener) (gatewayv1.FromNamespaces, *metav1.LabelSelector) {
		n := value(value(l.AllowedRoutes, gatewayv1.AllowedRoutes{}).Namespaces, gatewayv1.RouteNamespaces{})
		return value(n.From, gatewayv1.NamespacesFromSame), n.Selector
	}
	listeners := g.Spec.DeepCopy().Listeners
	for i := range listeners {
		at := slices.IndexFunc(draft.Spec.Listeners, func(l gatewayv1.Listener) bool { return l.Name == listeners[i].Name })
		from, selector := namespaces(&listeners[i])
		if at < 0 || from == gatewayv1.NamespacesFromSame {
			continue
		}
		switch next, narrower := namespaces(&draft.Spec.Listeners[at]); {
		case next == gatewayv1.NamespacesFromSame, next == gatewayv1.NamespacesFromSelector && from == gatewayv1.NamespacesFromAll:
			listeners[i].AllowedRoutes.Namespaces = &gatewayv1.RouteNamespaces{From: &next, Selector: narrower}
		case next == gatewayv1.NamespacesFromSelector && selector != nil && narrower != nil:
			selector.MatchExpressions = append(selector.MatchExpressions, narrower.MatchExpressions...)
			for _, key := range slices.Sorted(maps.Keys(narrower.MatchLabels)) {
				selector.MatchExpressions = append(selector.MatchExpressions,
					metav1.LabelSelectorRequirement{Key: key, Operator: metav1.LabelSelectorOpIn, Values: []string{narrower.MatchLabels[key]}})
			}
		}
	}
	return listeners
}

// unattached returns the claim of a route of which no version is served. warning may be nil.
func (t *route) unattached(warning *claim.Claim) *claim.Claim {
	if t.draft == nil || !t.draft.ProtectsAny() {
		return warning
	}
	c := cmp.Or(warning, newClaim(t.kind, t.meta))
	c.Newest = t.draft
	return c
}
