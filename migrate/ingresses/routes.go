package ingresses

import (
	"cmp"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/filter/redirect"
	"headgate/gateway/model"
	"headgate/migrate/frame"
)

const permanentRedirect = 308

// route holds the rules of one Ingress for one host.
type route struct {
	of        *claim.Claim
	onlyHTTPS bool
	rules     []gatewayv1.HTTPRouteRule
	redirects []gatewayv1.HTTPRouteRule
}

func (t *translation) writeRoutes(h *host) {
	var names []gatewayv1.Hostname
	if h.name != model.AnyHost {
		names = []gatewayv1.Hostname{gatewayv1.Hostname(h.name)}
	}
	routes := t.routesOf(h)
	grpc := t.fitsGRPC(h, routes)
	plain := gatewayv1.CommonRouteSpec{ParentRefs: []gatewayv1.ParentReference{t.plain}}
	for _, r := range routes {
		namespace := r.of.Meta.Namespace
		name := r.of.Meta.Name
		on := plain
		if len(r.of.Hosts) > 1 || r.of.Hosts[0].Name != h.name {
			name += "-" + h.label()
		}
		if r.onlyHTTPS {
			on.ParentRefs = nil
		}
		if h.listener != nil && h.passed == nil {
			on.ParentRefs = append(slices.Clip(on.ParentRefs), *h.listener)
		}
		switch {
		case len(on.ParentRefs) == 0:
		case grpc:
			t.add("GRPCRoute", namespace, name, gatewayv1.GRPCRouteSpec{CommonRouteSpec: on, Hostnames: names, Rules: frame.GRPCRules(r.rules)})
		default:
			t.add("HTTPRoute", namespace, name, gatewayv1.HTTPRouteSpec{CommonRouteSpec: on, Hostnames: names, Rules: r.rules})
		}
		if r.onlyHTTPS {
			t.add("HTTPRoute", namespace, name+"-to-https", gatewayv1.HTTPRouteSpec{CommonRouteSpec: plain, Hostnames: names, Rules: r.redirects})
		}
	}
	if h.passed != nil {
		t.writePassthrough(h, names)
	}
}

func (t *translation) writePassthrough(h *host, names []gatewayv1.Hostname) {
	p := *h.passed
	backend, why := t.backend(p)
	if why = cmp.Or(guard(p.of, p.Path), h.closed, why); why != "" {
		report(&t.Lost, p.of, "host %s gets no TLSRoute: %s", h.name, why)
		return
	}
	t.add("TLSRoute", p.of.Meta.Namespace, p.of.Meta.Name, gatewayv1.TLSRouteSpec{
		CommonRouteSpec: gatewayv1.CommonRouteSpec{ParentRefs: []gatewayv1.ParentReference{*h.listener}},
		Hostnames:       names, Rules: []gatewayv1.TLSRouteRule{{BackendRefs: []gatewayv1.BackendRef{backend.BackendRef}}},
	})
}

func (t *translation) routesOf(h *host) []*route {
	var routes []*route
	for _, p := range h.paths {
		rules := t.rules(h, p)
		if len(rules) == 0 {
			continue
		}
		_, answers := model.FilterOf[redirect.Filter](p.Filters.List)
		onlyHTTPS := h.tls != nil && p.Filters.ToHTTPS != claim.RedirectNever && !answers
		// The rules of a path stay together: their order counts.
		at := slices.IndexFunc(routes, func(r *route) bool {
			return r.of == p.of && r.onlyHTTPS == onlyHTTPS && len(r.rules)+len(rules) <= frame.MaxRules
		})
		if at < 0 {
			at = len(routes)
			routes = append(routes, &route{of: p.of, onlyHTTPS: onlyHTTPS})
		}
		r := routes[at]
		r.rules = append(r.rules, rules...)
		r.redirects = append(r.redirects, gatewayv1.HTTPRouteRule{Matches: rules[len(rules)-1].Matches, Filters: []gatewayv1.HTTPRouteFilter{frame.ToHTTPS(permanentRedirect)}})
	}
	return routes
}

// fitsGRPC reports whether GRPCRoutes can express all rules of a host. Other implementations may not let them share one with HTTPRoutes.
func (t *translation) fitsGRPC(h *host, routes []*route) bool {
	fits := !slices.ContainsFunc(h.paths, func(p path) bool { return !p.speaks(model.ProtocolGRPC, model.ProtocolGRPCS) })
	for _, r := range routes {
		fits = fits && frame.GRPCRules(r.rules) != nil && r.onlyHTTPS == routes[0].onlyHTTPS
	}
	for _, p := range h.paths {
		if !fits && p.speaks(model.ProtocolGRPC, model.ProtocolGRPCS) {
			report(&t.Lost, p.of, "backend-protocol: the host needs an HTTPRoute; write appProtocol: kubernetes.io/h2c on port %s of Service %s",
				p.Backend.Port(), p.Backend.Service)
		}
	}
	return fits
}

func unlessZero[T comparable](v T) *T {
	var zero T
	if v == zero {
		return nil
	}
	return &v
}
