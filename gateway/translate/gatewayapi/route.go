package gatewayapi

import (
	"cmp"
	"fmt"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// RouteKinds lists the kinds of routes.
func RouteKinds() []string {
	return []string{KindHTTPRoute, KindGRPCRoute, KindTLSRoute, KindTCPRoute, KindUDPRoute}
}

// route is the common form of all route kinds, together with the result of attaching it to its parents.
//
// A broken edit must neither take a route down nor leave a path unprotected. So up to three versions of a route are involved:
//   - The version in the snapshot, which is normally served.
//   - The last valid version, whose rules may be served if the current rules are invalid.
//
// - The draft, which is never served. But if it adds a login to /admin, for example, then /admin fails closed.
type route struct {
	kind      string
	object    snapshot.Object
	meta      *snapshot.Meta
	common    *gatewayv1.CommonRouteSpec
	hostnames []gatewayv1.Hostname
	ruleCount int
	// translatePaths is set for HTTPRoutes and GRPCRoutes.
	// For TLS, TCP and UDP routes it is nil, and backends holds the backends of each rule.
	translatePaths pathReader
	backends       [][]gatewayv1.BackendRef

	lookup        *lookup
	bindings      []binding // one for each parentRef that headgate serves, with the parent's listeners that accept the route
	missingParent *fault
	serviceUses   []serviceUse
	fallback      *fallback
	// draft is the translation of a newer manifest that has a mistake, or nil. It is only used to find paths that must fail closed.
	draft *claim.Claim
}

type pathReader func(*routeContext) []claim.Path

func (r *route) key() claim.Key { return keyOf(r.kind, r.meta.Key) }

func (r *route) isStreamRoute() bool { return r.translatePaths == nil }

func findRoute(s *snapshot.Snapshot, key claim.Key) *route {
	switch key.Kind {
	case KindHTTPRoute:
		return routeIn(s.HTTPRoutes, key.Key)
	case KindGRPCRoute:
		return routeIn(s.GRPCRoutes, key.Key)
	case KindTLSRoute:
		return routeIn(s.TLSRoutes, key.Key)
	case KindTCPRoute:
		return routeIn(s.TCPRoutes, key.Key)
	case KindUDPRoute:
		return routeIn(s.UDPRoutes, key.Key)
	}
	return nil
}

func routeIn[T any, P objectPointer[T]](list []*T, key snapshot.Key) *route {
	if o := find[T, P](list, key); o != nil {
		return routeOf(P(o))
	}
	return nil
}

func routeOf(o snapshot.Object) *route {
	rt := &route{object: o, meta: o.Metadata()}
	switch o := o.(type) {
	case *snapshot.HTTPRoute:
		rt.kind = KindHTTPRoute
		rt.common = &o.Spec.CommonRouteSpec
		rt.hostnames = o.Spec.Hostnames
		rt.ruleCount = len(o.Spec.Rules)
		rt.translatePaths = func(ctx *routeContext) []claim.Path { return httpPaths(ctx, o) }
	case *snapshot.GRPCRoute:
		rt.kind = KindGRPCRoute
		rt.common = &o.Spec.CommonRouteSpec
		rt.hostnames = o.Spec.Hostnames
		rt.ruleCount = len(o.Spec.Rules)
		rt.translatePaths = func(ctx *routeContext) []claim.Path { return grpcPaths(ctx, o) }
	case *snapshot.TLSRoute:
		rt.kind = KindTLSRoute
		rt.common = &o.Spec.CommonRouteSpec
		rt.hostnames = o.Spec.Hostnames
		rt.ruleCount = len(o.Spec.Rules)
		rt.backends = streamRules(o.Spec.Rules)
	case *snapshot.TCPRoute:
		rt.kind = KindTCPRoute
		rt.common = &o.Spec.CommonRouteSpec
		rt.ruleCount = len(o.Spec.Rules)
		rt.backends = streamRules(o.Spec.Rules)
	case *snapshot.UDPRoute:
		rt.kind = KindUDPRoute
		rt.common = &o.Spec.CommonRouteSpec
		rt.ruleCount = len(o.Spec.Rules)
		rt.backends = streamRules(o.Spec.Rules)
	}
	return rt
}

// The three rule types have identical fields, so they convert to each other.
func streamRules[R gatewayv1.TLSRouteRule | gatewayv1.TCPRouteRule | gatewayv1.UDPRouteRule](rules []R) [][]gatewayv1.BackendRef {
	var backends [][]gatewayv1.BackendRef
	for _, rule := range rules {
		backends = append(backends, gatewayv1.TCPRouteRule(rule).BackendRefs)
	}
	return backends
}

func (r *reader) readRoutes() {
	for _, kind := range RouteKinds() {
		for key := range r.stale.take(kind) {
			if rt := r.reattach(keyOf(kind, key)); rt != nil {
				r.translateRoute(rt)
			}
		}
	}
}

func (r *reader) reattach(key claim.Key) *route {
	r.statuses.staleRoutes[key] = struct{}{}
	if old := r.routes[key]; old != nil {
		r.updateServiceUses(old.serviceUses, -1)
		delete(r.routes, key)
	}
	routeLookup := r.newLookup(key)
	rt := findRoute(r.latestSnapshot, key)
	if rt == nil {
		r.history.drop(key)
		r.publish(key, nil)
		return nil
	}
	rt.lookup = routeLookup
	rt.draft = r.readDraft(rt)
	// A route that has never had a valid version, but only a draft, attaches to nothing.
	if !rt.meta.OnlyDraft() {
		r.bindParents(rt)
	}
	if len(rt.bindings) == 0 {
		r.history.drop(key)
		// The route serves nothing. Its claim can still carry a warning about a missing parent, and the paths that must fail closed.
		warning := orphanWarning(rt.kind, rt.meta, rt.missingParent)
		r.publish(key, rt.unattachedClaim(warning))
		return nil
	}
	r.routes[key] = rt
	return rt
}

func (r *reader) translateRoute(rt *route) {
	ruleSource := rt
	currentClaim, paths := rt.buildClaim(ruleSource)
	c := r.chooseRules(rt, currentClaim, paths)
	// c.Newest is a later version that is not served, and shows which paths the author wants to protect. After a fallback, chooseRules has
	// put the invalid version there. A draft is later still, so it takes precedence.
	c.Newest = cmp.Or(rt.draft, c.Newest)
	r.updateServiceUses(rt.serviceUses, 1)
	r.publish(rt.key(), c)
}

// The rules come from ruleSource, which is either r itself or the route's last valid version.
//
// The second result lets the caller validate the regular expressions of the rules. It has the paths on one of the route's Gateways.
func (r *route) buildClaim(ruleSource *route) (c *claim.Claim, paths []claim.Path) {
	r.serviceUses = nil
	c = newClaim(r.kind, r.meta)
	c.Policies = annotatedPolicies(r.key(), ruleSource.object)
	// A policy that only the draft references must protect the route too. An HTTPRoute or GRPCRoute gets that from its translated draft. The
	// draft of a TLS, TCP or UDP route is never translated, so add its policies here.
	if r.isStreamRoute() {
		c.Policies = withDraftPolicies(r.key(), ruleSource.object)
	}
	hasConfiguredPolicies := len(r.lookup.index.foreign.mappings.Entries.All()) > 0
	if hasConfiguredPolicies {
		_, replacements := r.foreignOnRules(ruleSource)
		targetingRoute := r.lookup.configuredPolicies(r.key(), ruleSource.ruleNamesAndIndexes())
		c.Policies = slices.Concat(targetingRoute, replacements, c.Policies)
	}
	c.Shadow = r.onlyShadowed()
	if warning := orphanWarning(r.kind, r.meta, r.missingParent); warning != nil {
		c.Problems = warning.Problems
	}
	var previous *translation
	for _, bindings := range r.bindingsByGateway() {
		previous = r.translateForGateway(bindings, ruleSource, c, previous)
		paths = previous.paths
	}
	slices.SortFunc(c.Hosts, func(a, b claim.Host) int { return a.Compare(b.HostKey) })
	return c, paths
}

func (r *route) bindingsByGateway() (groups [][]*binding) {
	groupIndex := map[snapshot.Key]int{}
	for i := range r.bindings {
		b := &r.bindings[i]
		if at, found := groupIndex[b.gateway.Key]; found {
			groups[at] = append(groups[at], b)
		} else {
			groupIndex[b.gateway.Key] = len(groups)
			groups = append(groups, []*binding{b})
		}
	}
	return groups
}

// translation holds the translated rules of a route for one Gateway. The number of paths is the same for every Gateway.
type translation struct {
	*routeContext
	paths []claim.Path
	// byTier lets hosts share their paths, which are then built and pushed once.
	byTier map[model.Tier][]claim.Path
}

func (t *translation) pathsIn(tier model.Tier) []claim.Path {
	if t.byTier == nil {
		t.byTier = map[model.Tier][]claim.Path{}
	}
	if t.byTier[tier] == nil {
		paths := slices.Clone(t.paths)
		for i := range paths {
			paths[i].Tier = tier
		}
		t.byTier[tier] = paths
	}
	return t.byTier[tier]
}

// isReusableFor reports whether the translation can be reused for another Gateway. Only two things about a Gateway can change the result:
// its namespace, and the client certificate that it presents to backends. So two Gateways can share a translation if neither has such a
// certificate, and if their namespaces are equal or do not matter.
func (t *translation) isReusableFor(gateway *snapshot.Gateway) bool {
	if t.dependsOnGatewayNamespace && t.gateway.Namespace != gateway.Namespace {
		return false
	}
	if t.gateway == gateway {
		return true
	}
	return clientCertificateRef(t.gateway) == nil && clientCertificateRef(gateway) == nil
}

func (r *route) translateRules(ruleSource *route, gateway *snapshot.Gateway, c *claim.Claim) *translation {
	ctx := &routeContext{lookup: r.lookup, kind: r.kind, meta: r.meta, gateway: gateway, claim: c, filtersByField: map[string]*claim.Filters{}}
	ctx.foreign, _ = r.foreignOnRules(ruleSource) // buildClaim has already attached the replacement policies
	ctx.ignoresForeign = snapshot.IgnoresForeign(metadataIncludingDraft(r.object).Annotations)
	ctx.replacedPolicies = metadataIncludingDraft(r.object).Annotations[snapshot.ReplacesAnnotation]
	if r.isStreamRoute() {
		return &translation{routeContext: ctx}
	}
	return &translation{routeContext: ctx, paths: ruleSource.translatePaths(ctx)}
}

// attachWithinPathLimit attaches a route to the listeners that accept it.
//
// The route's paths are repeated for each listener and host name. The total over all Gateways is limited to maxRoutePaths. A parent that
// would exceed that limit is rejected as a whole.
func attachWithinPathLimit(c *claim.Claim, bindings []*binding, pathsPerHost int) []attachment {
	remainingPaths := maxRoutePaths
	for i := range c.Hosts { // the hosts that the route already has on other Gateways
		remainingPaths -= len(c.Hosts[i].Paths)
	}
	// A listener counts only once, even if several parentRefs select it.
	var attachments []attachment
	isAlreadyAttached := func(a attachment) bool {
		return slices.ContainsFunc(attachments, func(known attachment) bool { return known.listener.id == a.listener.id })
	}
	for _, b := range bindings {
		b.attached = b.matched
		b.attachFault = b.matchFault
		newAttachments := slices.DeleteFunc(slices.Clone(b.attached), isAlreadyAttached)
		if needed := countHosts(newAttachments) * pathsPerHost; needed <= remainingPaths {
			attachments = append(attachments, newAttachments...)
			remainingPaths -= needed
		} else {
			b.attached = nil
			b.attachFault = newFault(b.field, gatewayv1.RouteReasonUnsupportedValue, fmt.Sprintf(
				"listeners × hostnames × matches × backends of the route exceed %d; split it, or select listeners with sectionName", maxRoutePaths))
		}
		addProblems(c, b.attachFault)
	}
	return attachments
}

// previous is the translation of the rules for the previous Gateway, or nil. The result is the translation to pass in for the next Gateway.
func (r *route) translateForGateway(bindings []*binding, ruleSource *route, c *claim.Claim, previous *translation) *translation {
	gateway := bindings[0].gateway
	translated := previous
	if translated == nil || r.isStreamRoute() { // A stream route has no paths to reuse, and needs a context for this Gateway.
		translated = r.translateRules(ruleSource, gateway, c)
	}
	// translated may still belong to another Gateway. That is fine for counting, because all Gateways get the same number of paths.
	attachments := attachWithinPathLimit(c, bindings, len(translated.paths))
	if len(attachments) > 0 && !translated.isReusableFor(gateway) {
		translated = r.translateRules(ruleSource, gateway, c)
	}
	if r.isStreamRoute() {
		c.Streams = append(c.Streams, routeStreams(translated.routeContext, ruleSource.backends, attachments)...)
	} else {
		for _, a := range attachments {
			paths := pathsOn(a.listener, translated.paths)
			for _, name := range a.hosts {
				host := claim.Host{HostKey: name.OnListener(a.listener.id), Paths: paths, Policies: a.listener.policies}
				if name == a.listener.host && a.tier > 0 {
					host.Paths = pathsOn(a.listener, translated.pathsIn(a.tier))
				}
				c.Hosts = append(c.Hosts, host)
			}
		}
	}
	for _, b := range bindings {
		b.ruleFaults = translated.faults
		b.reportClosedListeners(c)
	}
	if len(attachments) > 0 {
		reportForeign(c, translated.foreign, "")
		for _, service := range translated.services {
			r.serviceUses = append(r.serviceUses, serviceUse{service: service, gateway: gateway.Key})
		}
	}
	return translated
}
