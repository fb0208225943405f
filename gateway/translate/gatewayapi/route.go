package gatewayapi

import (
	"cmp"
	"fmt"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// RouteKinds lists the kinds of routes.
func RouteKinds() []string {
	return []string{KindHTTPRoute, KindGRPCRoute, KindTLSRoute, KindTCPRoute, KindUDPRoute}
}

// route is the common form of all route kinds, together with the result of attaching it to its parents.
// Translating it gives a claim: the hosts, paths and streams that the route asks headgate to serve.
type route struct {
	kind      string
	object    snapshot.Object
	meta      *snapshot.Meta
	common    *gatewayv1.CommonRouteSpec
	hostnames []gatewayv1.Hostname
	rules     int
	// paths is set for HTTPRoutes and GRPCRoutes. For TLS, TCP and UDP routes it is nil, and backends holds the backends of each rule.
	paths    pathReader
	backends [][]gatewayv1.BackendRef

	lookup   *lookup
	bindings []binding // one for each parent that headgate serves
	// missing is the error for the first parent that does not exist.
	missing *fault
	uses    []serviceUse
	// fallback is set while an earlier version is served because this version is invalid.
	fallback *fallback
	// draft is the translation of a newer manifest that has a mistake, or nil. It is only used to find paths that must fail closed.
	draft *claim.Claim
}

// pathReader translates the rules of one version of a route.
type pathReader func(*routeContext) []claim.Path

func (t *route) key() claim.Key { return keyOf(t.kind, t.meta.Key) }

// findRoute returns nil if the snapshot has no such route.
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

func routeIn[T any, P listed[T]](list []*T, key snapshot.Key) *route {
	if o := find[T, P](list, key); o != nil {
		return routeOf(P(o))
	}
	return nil
}

func routeOf(o snapshot.Object) *route {
	t := &route{object: o, meta: o.Metadata()}
	switch o := o.(type) {
	case *snapshot.HTTPRoute:
		t.kind = KindHTTPRoute
		t.common = &o.Spec.CommonRouteSpec
		t.hostnames = o.Spec.Hostnames
		t.rules = len(o.Spec.Rules)
		t.paths = func(ctx *routeContext) []claim.Path { return httpPaths(ctx, o) }
	case *snapshot.GRPCRoute:
		t.kind = KindGRPCRoute
		t.common = &o.Spec.CommonRouteSpec
		t.hostnames = o.Spec.Hostnames
		t.rules = len(o.Spec.Rules)
		t.paths = func(ctx *routeContext) []claim.Path { return grpcPaths(ctx, o) }
	case *snapshot.TLSRoute:
		t.kind = KindTLSRoute
		t.common = &o.Spec.CommonRouteSpec
		t.hostnames = o.Spec.Hostnames
		t.rules = len(o.Spec.Rules)
		t.backends = streamRules(o.Spec.Rules)
	case *snapshot.TCPRoute:
		t.kind, t.common, t.rules, t.backends = KindTCPRoute, &o.Spec.CommonRouteSpec, len(o.Spec.Rules), streamRules(o.Spec.Rules)
	case *snapshot.UDPRoute:
		t.kind, t.common, t.rules, t.backends = KindUDPRoute, &o.Spec.CommonRouteSpec, len(o.Spec.Rules), streamRules(o.Spec.Rules)
	}
	return t
}

func streamRules[R gatewayv1.TLSRouteRule | gatewayv1.TCPRouteRule | gatewayv1.UDPRouteRule](rules []R) [][]gatewayv1.BackendRef {
	var backends [][]gatewayv1.BackendRef
	for _, rule := range rules {
		backends = append(backends, gatewayv1.TCPRouteRule(rule).BackendRefs)
	}
	return backends
}

// readRoutes attaches and translates the routes that have changed, or whose dependencies have changed.
func (r *reader) readRoutes() {
	for _, kind := range RouteKinds() {
		for key := range r.stale.take(kind) {
			if t := r.reattach(keyOf(kind, key)); t != nil {
				r.translate(t)
			}
		}
	}
}

// reattach binds a route to its parents again. It returns nil if the route was deleted or headgate serves none of its parents.
func (r *reader) reattach(key claim.Key) *route {
	r.board.staleRoutes[key] = struct{}{}
	if old := r.routes[key]; old != nil {
		r.countUses(old.uses, -1)
		delete(r.routes, key)
	}
	l := r.begin(key)
	t := findRoute(r.last, key)
	if t == nil {
		r.history.drop(key)
		r.publish(key, nil)
		return nil
	}
	t.lookup = l
	if t.draft = r.readDraft(t); !t.meta.OnlyDraft() {
		r.bind(t)
	}
	if len(t.bindings) == 0 {
		r.history.drop(key)
		r.publish(key, t.unattached(orphan(t.kind, t.meta, t.missing)))
		return nil
	}
	r.routes[key] = t
	return t
}

// translate builds and publishes the claim of a route.
func (r *reader) translate(t *route) {
	c, paths := t.claimWith(t)
	c = r.chooseRules(t, c, paths)
	c.Newest = cmp.Or(t.draft, c.Newest)
	r.countUses(t.uses, 1)
	r.publish(t.key(), c)
}

// claimWith builds a claim from the parents of t and the rules of version, which is either t itself or an earlier version.
// It also returns the translated paths for one of the route's Gateways.
func (t *route) claimWith(version *route) (c *claim.Claim, paths []claim.Path) {
	t.uses = nil
	c = newClaim(t.kind, t.meta)
	// The draft of a TLS, TCP or UDP route is not translated separately, so add its policies here.
	if c.Policies = policiesOn(t.key(), version.object); t.paths == nil {
		c.Policies = withDraftPolicies(t.key(), version.object)
	}
	if len(t.lookup.index.foreign.mappings.Entries) > 0 {
		_, replacements := t.foreignOnRules(version)
		c.Policies = slices.Concat(t.lookup.configuredFor(t.key(), version.ruleSections()), replacements, c.Policies)
	}
	c.Shadow = t.onlyShadowed()
	if warning := orphan(t.kind, t.meta, t.missing); warning != nil {
		c.Problems = warning.Problems
	}
	byGateway := map[snapshot.Key][]*binding{}
	for i := range t.bindings {
		b := &t.bindings[i]
		byGateway[b.gateway.Key] = append(byGateway[b.gateway.Key], b)
	}
	var last *translation
	for i := range t.bindings {
		b := &t.bindings[i]
		if group := byGateway[b.gateway.Key]; group[0] == b { // once for each Gateway
			last = t.translateFor(group, version, c, last)
			paths = last.paths
		}
	}
	slices.SortFunc(c.Hosts, func(a, b claim.Host) int { return a.Compare(b.HostKey) })
	return c, paths
}

// translation holds the translated rules of a route for one Gateway. The number of paths is the same for every Gateway.
type translation struct {
	*routeContext
	paths []claim.Path
}

// holdsFor reports whether the translation can be reused for another Gateway. Only the Gateway's client certificate
// and its namespace can change the result.
func (t *translation) holdsFor(gateway *snapshot.Gateway) bool {
	if t.byNamespace && t.gateway.Namespace != gateway.Namespace {
		return false
	}
	return t.gateway == gateway || clientCertificateRef(t.gateway) == nil && clientCertificateRef(gateway) == nil
}

func (t *route) readRules(version *route, gateway *snapshot.Gateway, c *claim.Claim) *translation {
	ctx := &routeContext{lookup: t.lookup, kind: t.kind, meta: t.meta, gateway: gateway, claim: c, filters: map[string]*claim.Filters{}}
	ctx.foreign, _ = t.foreignOnRules(version) // buildClaim has already attached the replacement policies
	ctx.ignoresForeign = snapshot.IgnoresForeign(marksOf(t.object).Annotations)
	ctx.replaces = marksOf(t.object).Annotations[snapshot.Replaces]
	if t.paths == nil {
		return &translation{routeContext: ctx}
	}
	return &translation{ctx, version.paths(ctx)}
}

// translateFor adds the route's hosts or streams on one Gateway to the claim. rules is the translation for the previous Gateway, or nil.
// It is reused where possible, and always if no listener attaches, so that maxRoutePaths also limits the work.
func (t *route) translateFor(bindings []*binding, version *route, c *claim.Claim, rules *translation) *translation {
	gateway := bindings[0].gateway
	if rules == nil || t.paths == nil {
		rules = t.readRules(version, gateway, c)
	}
	room := maxRoutePaths
	for i := range c.Hosts {
		room -= len(c.Hosts[i].Paths)
	}
	var on []attachment
	for _, b := range bindings {
		b.attached = b.offered
		b.refused = b.unmatched
		more := slices.DeleteFunc(slices.Clone(b.attached), func(a attachment) bool {
			return slices.ContainsFunc(on, func(known attachment) bool { return known.listener.id == a.listener.id })
		})
		if needed := countHosts(more) * len(rules.paths); needed <= room {
			on = append(on, more...)
			room = room - needed
		} else {
			b.attached, b.refused = nil, newFault(b.field, gatewayv1.RouteReasonUnsupportedValue, fmt.Sprintf(
				"listeners × host names × matches × backends of the route exceed %d; split it, or select listeners with sectionName", maxRoutePaths))
		}
		addProblems(c, b.refused)
	}
	if len(on) > 0 && !rules.holdsFor(gateway) {
		rules = t.readRules(version, gateway, c)
	}
	if t.paths == nil {
		c.Streams = append(c.Streams, routeStreams(rules.routeContext, version.backends, on)...)
	} else {
		for _, a := range on {
			paths := pathsOn(a.listener, rules.paths)
			for _, name := range a.hosts {
				c.Hosts = append(c.Hosts, claim.Host{HostKey: name.On(a.listener.id), Paths: paths, Policies: a.listener.policies})
			}
		}
	}
	for _, b := range bindings {
		b.ruleFaults = rules.faults
		b.reportListeners(c)
	}
	if len(on) > 0 {
		reportForeign(c, rules.foreign, "")
		for _, service := range rules.services {
			t.uses = append(t.uses, serviceUse{service: service, gateway: gateway.Key})
		}
	}
	return rules
}
