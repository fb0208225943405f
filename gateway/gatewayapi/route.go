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

// route is a route of any kind, and where it attaches.
type route struct {
	kind      string
	meta      *snapshot.Meta
	common    *gatewayv1.CommonRouteSpec
	hostnames []gatewayv1.Hostname
	rules     int
	// HTTPRoutes and GRPCRoutes have paths. The other kinds have backends, by rule.
	paths    func(*routeContext) []claim.Path
	backends [][]gatewayv1.BackendRef

	lookup   *lookup
	bindings []binding
	// missing is about the first parent that does not exist.
	missing *fault
	// lost are the listeners on which an older route of the other kind has one of its host names.
	lost map[model.ListenerID]model.HostName
	uses []serviceUse
}

func (t *route) key() claim.Key { return keyOf(t.kind, t.meta.Key) }

// findRoute returns nil if the snapshot has no such route.
func findRoute(s *snapshot.Snapshot, key claim.Key) *route {
	t := &route{kind: key.Kind}
	switch key.Kind {
	case KindHTTPRoute:
		if o := find(s.HTTPRoutes, key.Key); o != nil {
			t.meta, t.common, t.hostnames, t.rules = &o.Meta, &o.Spec.CommonRouteSpec, o.Spec.Hostnames, len(o.Spec.Rules)
			t.paths = func(ctx *routeContext) []claim.Path { return httpPaths(ctx, o) }
		}
	case KindGRPCRoute:
		if o := find(s.GRPCRoutes, key.Key); o != nil {
			t.meta, t.common, t.hostnames, t.rules = &o.Meta, &o.Spec.CommonRouteSpec, o.Spec.Hostnames, len(o.Spec.Rules)
			t.paths = func(ctx *routeContext) []claim.Path { return grpcPaths(ctx, o) }
		}
	case KindTLSRoute:
		if o := find(s.TLSRoutes, key.Key); o != nil {
			t.meta, t.common, t.hostnames, t.rules = &o.Meta, &o.Spec.CommonRouteSpec, o.Spec.Hostnames, len(o.Spec.Rules)
			t.backends = streamRules(o.Spec.Rules)
		}
	case KindTCPRoute:
		if o := find(s.TCPRoutes, key.Key); o != nil {
			t.meta, t.common, t.rules, t.backends = &o.Meta, &o.Spec.CommonRouteSpec, len(o.Spec.Rules), streamRules(o.Spec.Rules)
		}
	case KindUDPRoute:
		if o := find(s.UDPRoutes, key.Key); o != nil {
			t.meta, t.common, t.rules, t.backends = &o.Meta, &o.Spec.CommonRouteSpec, len(o.Spec.Rules), streamRules(o.Spec.Rules)
		}
	}
	if t.meta == nil {
		return nil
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

// readRoutes attaches the stale routes, settles the conflicts between kinds, and then translates rules.
func (r *reader) readRoutes() {
	moved := map[*route]struct{}{}
	for _, kind := range RouteKinds() {
		for key := range r.stale.take(kind) {
			if t := r.reattach(keyOf(kind, key)); t != nil {
				moved[t] = struct{}{}
			}
		}
	}
	r.contests.settle(func(t *route) { moved[t] = struct{}{} })
	for t := range moved {
		r.translate(t)
	}
}

// reattach returns nil for a route that is gone or has no parent of ours.
func (r *reader) reattach(key claim.Key) *route {
	r.board.staleRoutes[key] = struct{}{}
	if old := r.routes[key]; old != nil {
		r.contests.leave(old)
		r.countUses(old.uses, -1)
		delete(r.routes, key)
	}
	l, t := r.begin(key), findRoute(r.last, key)
	if t == nil {
		r.publish(key, nil)
		return nil
	}
	t.lookup = l
	r.bind(t)
	if len(t.bindings) == 0 {
		r.publish(key, orphan(t.kind, t.meta, t.missing))
		return nil
	}
	r.routes[key] = t
	r.contests.enter(t)
	return t
}

// translate makes the claim of a route. Rules are translated once for each Gateway, because TLS to backends depends on it.
func (r *reader) translate(t *route) {
	r.countUses(t.uses, -1)
	t.uses = nil
	c := newClaim(t.kind, t.meta)
	if warning := orphan(t.kind, t.meta, t.missing); warning != nil {
		c.Problems = warning.Problems
	}
	byGateway := map[snapshot.Key][]*binding{}
	for i := range t.bindings {
		b := &t.bindings[i]
		byGateway[b.gateway.Key] = append(byGateway[b.gateway.Key], b)
	}
	for i := range t.bindings {
		b := &t.bindings[i]
		if group := byGateway[b.gateway.Key]; group[0] == b {
			t.translateFor(group, c)
		}
	}
	slices.SortFunc(c.Hosts, func(a, b claim.Host) int { return cmp.Compare(a.Name, b.Name) })
	r.countUses(t.uses, 1)
	r.board.staleRoutes[t.key()] = struct{}{}
	r.publish(t.key(), c)
}

// translateFor adds what the route asks of one Gateway to its claim.
func (t *route) translateFor(bindings []*binding, c *claim.Claim) {
	ctx := &routeContext{lookup: t.lookup, kind: t.kind, meta: t.meta, gateway: bindings[0].gateway, claim: c}
	var paths []claim.Path
	if t.paths != nil {
		paths = t.paths(ctx)
	}
	room := maxRoutePaths
	for i := range c.Hosts {
		room -= len(c.Hosts[i].Paths)
	}
	var on []attachment
	for _, b := range bindings {
		b.settle(t)
		more := slices.DeleteFunc(slices.Clone(b.attached), func(a attachment) bool {
			return slices.ContainsFunc(on, func(known attachment) bool { return known.listener.id == a.listener.id })
		})
		if needed := countHosts(more) * len(paths); needed <= room {
			on, room = append(on, more...), room-needed
		} else {
			b.attached, b.refused = nil, newFault(b.field, gatewayv1.RouteReasonUnsupportedValue, fmt.Sprintf(
				"listeners × host names × matches × backends of the route exceed %d; split it, or select listeners with sectionName", maxRoutePaths))
		}
		addProblems(c, b.refused, b.conflict)
	}
	if t.paths == nil {
		c.Streams = append(c.Streams, routeStreams(ctx, t.backends, on)...)
	} else {
		for _, a := range on {
			for _, name := range a.hosts {
				c.Hosts = append(c.Hosts, claim.Host{Name: name.On(a.listener.id), Paths: paths})
			}
		}
	}
	for _, b := range bindings {
		b.ruleFaults = ctx.faults
	}
	if len(on) > 0 {
		for _, service := range ctx.services {
			t.uses = append(t.uses, serviceUse{service: service, gateway: ctx.gateway.Key})
		}
	}
}
