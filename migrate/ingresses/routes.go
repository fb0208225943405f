package ingresses

import (
	"cmp"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/filter/redirect"
	"headgate/gateway/model"
	"headgate/migrate/framework"
	"headgate/migrate/report"
)

// This file turns the paths of one Ingress host into Gateway API routes.

const permanentRedirect = 308

// ruleGroup holds the rules of one Ingress for one host that go into the same generated route.
type ruleGroup struct {
	ingress   *claim.Claim
	onlyHTTPS bool // HTTP requests are redirected to HTTPS
	rules     []*framework.Rule
	redirects []*framework.Rule // the HTTPS redirects for port 80, used if onlyHTTPS is set
}

func (t *translation) addRoutes(h *host, httpsListener *framework.Listener) {
	var hostnames []string
	if h.name != model.AnyHost {
		hostnames = []string{string(h.name)}
	}
	groups := t.ruleGroupsOf(h)
	kind := "HTTPRoute"
	if t.fitsGRPC(h, groups) {
		kind = "GRPCRoute"
	}
	for _, group := range groups {
		route := &framework.Route{
			Source: t.source(group.ingress), Kind: kind, Name: group.ingress.Meta.Name, Hostnames: hostnames, Rules: group.rules,
			Annotations: t.access[group.ingress].routeAnnotations(),
		}
		// The route's name must be unique.
		if len(group.ingress.Hosts) > 1 || group.ingress.Hosts[0].Name != h.name {
			route.Name += "-" + h.label()
		}
		if !group.onlyHTTPS {
			route.On = append(route.On, framework.HTTP())
		}
		if httpsListener != nil {
			route.On = append(route.On, *httpsListener)
		}
		t.conversion.AddRoute(route)
		if group.onlyHTTPS {
			t.reportRedirectLoop()
			t.conversion.AddRoute(&framework.Route{
				Source: route.Source, Name: route.Name + "-to-https", Hostnames: hostnames,
				On: []framework.Listener{framework.HTTP()}, Rules: group.redirects,
			})
		}
	}
	if h.passthrough != nil {
		t.addPassthrough(h, hostnames)
	}
}

// The redirect of an Ingress obeys a trusted X-Forwarded-Proto, but a route on the HTTP listener redirects every request. Without
// TrustsForwardedHeaders, the setting may still be in a ConfigMap, or in a headgate.yaml that this command was not given.
func (t *translation) reportRedirectLoop() {
	list := &t.Notes
	if t.TrustsForwardedHeaders {
		list = &t.Lost
	}
	*list = append(*list, "the redirects to HTTPS ignore X-Forwarded-Proto, so they loop behind a proxy that terminates TLS and forwards "+
		"to port 80; make that proxy connect to port 443")
}

func (t *translation) addPassthrough(h *host, hostnames []string) {
	p := *h.passthrough
	backend, backendProblem := t.convertBackend(p)
	// The TLSRoute is left out if access to the path is restricted, because an EdgePolicy checks only HTTP requests and could not protect
	// it.
	why := cmp.Or(whyRestricted(p.ingress, p.Path), h.failClosedReason, backendProblem)
	if why != "" {
		addFinding(&t.Lost, p.ingress, "host %s gets no TLSRoute: %s", h.name, why)
		return
	}
	t.conversion.AddRoute(&framework.Route{
		Source: t.source(p.ingress), Kind: "TLSRoute", Hostnames: hostnames,
		On:    []framework.Listener{{Port: 443, Protocol: gatewayv1.TLSProtocolType, Passthrough: true}},
		Rules: []*framework.Rule{{HTTPRouteRule: gatewayv1.HTTPRouteRule{BackendRefs: []gatewayv1.HTTPBackendRef{backend}}}},
	})
}

func (t *translation) ruleGroupsOf(h *host) []*ruleGroup {
	var groups []*ruleGroup
	pathByMatch := map[string]path{}
	for _, p := range h.paths {
		rules := t.convertPath(h, p)
		if len(rules) == 0 {
			continue
		}
		ruleOfPath := rules[len(rules)-1]
		match := report.CompactJSON(ruleOfPath.Matches)
		if other, isTaken := pathByMatch[match]; isTaken {
			if p.IsFallback() { // The other path has taken all its requests before, too.
				continue
			}
			addFinding(&t.Lost, p.ingress, "path %s becomes the same match as %s of %s, so only one of them gets requests; remove one of them",
				p.Value, other.Value, other.ingress.Key())
		}
		pathByMatch[match] = p
		_, isRedirect := model.FilterOf[redirect.Filter](p.Filters.List)
		onlyHTTPS := h.tlsIngress != nil && p.Filters.ToHTTPS != claim.RedirectNever && !isRedirect
		// The rules of a path and its canaries must stay in one route, because their order matters.
		at := slices.IndexFunc(groups, func(group *ruleGroup) bool {
			hasRoom := len(group.rules)+len(rules) <= framework.MaxRules
			return hasRoom && group.ingress == p.ingress && group.onlyHTTPS == onlyHTTPS
		})
		if at < 0 {
			at = len(groups)
			groups = append(groups, &ruleGroup{ingress: p.ingress, onlyHTTPS: onlyHTTPS})
		}
		group := groups[at]
		group.rules = append(group.rules, rules...)
		toHTTPS := gatewayv1.HTTPRouteRule{
			Matches: ruleOfPath.Matches, Filters: []gatewayv1.HTTPRouteFilter{framework.ToHTTPS(permanentRedirect)},
		}
		group.redirects = append(group.redirects, &framework.Rule{HTTPRouteRule: toHTTPS})
	}
	return groups
}

// fitsGRPC reports whether GRPCRoutes can express all rules of a host. A host never gets a mix of GRPCRoutes and HTTPRoutes, because other
// Gateway API implementations may not let them share a hostname.
func (t *translation) fitsGRPC(h *host, groups []*ruleGroup) bool {
	usesOtherProtocol := func(p path) bool { return !p.usesProtocol(model.ProtocolGRPC, model.ProtocolGRPCS) }
	fits := !slices.ContainsFunc(h.paths, usesOtherProtocol)
	for _, group := range groups {
		var rules []gatewayv1.HTTPRouteRule
		for _, rule := range group.rules {
			rules = append(rules, rule.HTTPRouteRule)
		}
		agreesOnRedirect := group.onlyHTTPS == groups[0].onlyHTTPS
		fits = fits && framework.GRPCRules(rules) != nil && agreesOnRedirect
	}
	for _, p := range h.paths {
		if !fits && p.usesProtocol(model.ProtocolGRPC, model.ProtocolGRPCS) {
			addFinding(&t.Lost, p.ingress,
				"backend-protocol: the host needs an HTTPRoute; write appProtocol: kubernetes.io/h2c on port %s of Service %s",
				p.Backend.Port(), p.Backend.Service)
		}
	}
	return fits
}

func pointerOrNil[T comparable](v T) *T {
	var zero T
	if v == zero {
		return nil
	}
	return &v
}
