package traefik

import (
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
	"headgate/migrate/traefik/rule"
)

// This file adapts the Gateway API routes that Traefik serves. These routes are copied, but they also depend on Traefik's Middlewares
// and on the settings of its entry points (listening ports). Calling Close on an input field makes the route reject all requests.

// gatewayAPIInstallation returns the Traefik installation that has the Gateway API provider enabled, or else the first installation.
func (t *translation) ofGateways() *installation {
	if len(t.installations) == 0 {
		t.assume("")
	}
	return t.installations[max(0, slices.IndexFunc(t.installations, func(in *installation) bool {
		return in.get("providers.kubernetesgateway").on() || in.get("providers.kubernetesgateway.enabled").on()
	}))]
}

// entryPointAt returns the exposed entry point with the given container port or external port, or nil. With Traefik, the listeners of
// a Gateway name the container port.
func (in *installation) entryPointAt(port int, udp bool) *entryPoint { //nolint:revive // flag-parameter: a fact about the route
	for _, e := range in.entryPoints {
		if e.port != 0 && e.udp == udp && (e.inner == port || e.port == port) {
			return e
		}
	}
	return nil
}

// isUnreachable reports whether a listener is on an entry point that clients outside the cluster cannot reach.
func (in *installation) hides(l gatewayv1.Listener) bool {
	return !in.assumed && !in.from.Get("hostNetwork").Bool() && in.entryPointAt(int(l.Port), l.Protocol == gatewayv1.UDPProtocolType) == nil &&
		slices.ContainsFunc(in.entryPoints, func(e *entryPoint) bool { return e.inner == int(l.Port) })
}

// externalPort maps a listener's port to the port that clients use, for example 8443 to 443.
func (in *installation) outerPort(port gatewayv1.PortNumber, udp bool) gatewayv1.PortNumber {
	if e := in.entryPointAt(int(port), udp); e != nil {
		return gatewayv1.PortNumber(e.port)
	}
	return port
}

// routeAdapter holds the state for adapting one Gateway API route.
type extension struct {
	*translation
	in    *installation
	route *framework.Route
	// entryPointSteps are the converted middlewares of the route's entry points.
	outer []*step
	// redirects has a route for each entry point that redirects all requests.
	redirects map[*entryPoint]*framework.Route
}

// applyEntryPoint applies the middlewares and TLS options of a listener's entry point to the route. If the entry point redirects all
// requests, it returns a redirect route, which the caller attaches to the listener instead. Otherwise it returns nil.
func (x *extension) enter(port int, protocol gatewayv1.ProtocolType, passthrough bool) *framework.Route { //nolint:revive // flag-parameter: a fact about the route
	e := x.in.entryPointAt(port, protocol == gatewayv1.UDPProtocolType)
	if e == nil {
		e = &entryPoint{installation: x.in}
	}
	if protocol == gatewayv1.HTTPSProtocolType || protocol == gatewayv1.TLSProtocolType && !passthrough {
		x.closeForClientCertificates(e)
	}
	if !x.route.HTTP() {
		return nil
	}
	r := e.redirection()
	if r == nil || protocol != gatewayv1.HTTPProtocolType {
		x.outer = append(x.outer, x.named(x.in, e.option("http.middlewares").value, e.option("http.middlewares").from)...)
		return nil
	}
	if x.redirects[e] == nil {
		out := &framework.Rule{From: []framework.Field{r.from}}
		apply(out, r.steps, r.chain(rule.Match{}).branches(rule.Match{}, "http", e.port)[0], "http")
		x.redirects[e] = x.AddRoute(&framework.Route{Source: x.route.Source, Name: x.route.Source.Name + "-redirect", Hostnames: x.route.Hostnames, Rules: []*framework.Rule{out}})
	}
	return x.redirects[e]
}

// closeForClientCertificates makes the route fail closed if the entry point's TLS options ask for client certificates.
func (x *extension) closeForClientCertificates(e *entryPoint) {
	if named := e.option("http.tls.options"); named.value != "" {
		x.route.From = append(x.route.From, named.from)
	}
	options := x.optionsFor(e, "", nil)
	x.noteVersions(options)
	for _, f := range options {
		if f.Get("clientAuth").Exists() && f.Get("clientAuth.clientAuthType").Peek() != "NoClientCert" {
			x.route.Source.Get("spec.parentRefs").Close("%s asks for client certificates on its listener; write tls.frontend into the Gateway", f.Object())
		}
	}
}

// attachToParent attaches the route to a Gateway. If some listeners redirect or are unreachable, it replaces the parent reference with
// one reference for each remaining listener.
func (x *extension) enterParent(ref gatewayv1.ParentReference, g *framework.Gateway) {
	if ref.Port != nil {
		ref.Port = new(x.in.outerPort(*ref.Port, x.route.Kind == "UDPRoute"))
	}
	var kept []gatewayv1.ParentReference
	whole := true
	listeners := g.ListenersOf(x.route, ref)
	for j, l := range listeners {
		port := x.in.outerPort(l.Port, l.Protocol == gatewayv1.UDPProtocolType)
		listeners[j].Port = port
		forRequests := l.Protocol == gatewayv1.HTTPProtocolType || l.Protocol == gatewayv1.HTTPSProtocolType
		if ref.SectionName != nil && *ref.SectionName != l.Name || ref.Port != nil && *ref.Port != port || forRequests != x.route.HTTP() {
			continue
		}
		if x.in.hides(l) {
			x.route.Source.Get("spec.parentRefs").Differs("listener %s cannot be reached from outside the cluster, so nothing is served there", l.Name)
			whole = false
			continue
		}
		one := ref
		one.SectionName = &l.Name
		if to := x.enter(int(port), l.Protocol, l.TLS != nil && l.TLS.Mode != nil && *l.TLS.Mode == gatewayv1.TLSModePassthrough); to != nil {
			to.Parents = append(to.Parents, one)
			to.Gateways = append(to.Gateways, g)
			whole = false
		} else {
			kept = append(kept, one)
		}
	}
	if whole {
		kept = []gatewayv1.ParentReference{ref}
	}
	for _, one := range kept {
		x.route.Parents = append(x.route.Parents, one)
		x.route.Gateways = append(x.route.Gateways, g)
	}
}

// adaptGatewayRoute converts the Middlewares that a route references in ExtensionRef filters. They run after the middlewares of its
// entry points.
func (t *translation) extend(r *framework.Route) {
	x := &extension{translation: t, in: t.ofGateways(), route: r, redirects: map[*entryPoint]*framework.Route{}}
	// Check only the namespace, because this provider's label selector applies to GatewayClasses, not to routes.
	if !x.in.scopeOf("kubernetesgateway").IncludesNamespace(r.Source.Namespace) {
		t.LeaveUnwatched(r.Source)
		return
	}
	r.Installation = x.in.model
	scheme := "https"
	parents := r.Parents
	gateways := r.Gateways
	r.Parents, r.Gateways = nil, nil
	for i, ref := range parents {
		x.enterParent(ref, gateways[i])
	}
	r.On = slices.DeleteFunc(r.On, func(l framework.Listener) bool {
		to := x.enter(l.Port, l.Protocol, l.Passthrough)
		if to != nil {
			to.On = append(to.On, l)
		}
		return to != nil
	})
	for i, ref := range r.Parents {
		if slices.ContainsFunc(r.Gateways[i].ListenersOf(r, ref), func(l gatewayv1.Listener) bool {
			return ref.SectionName != nil && *ref.SectionName == l.Name && l.Protocol == gatewayv1.HTTPProtocolType
		}) {
			scheme = "http"
		}
	}
	for _, out := range r.Rules {
		steps := slices.Clone(x.outer)
		for _, e := range out.Extensions {
			if e.Kind == "Middleware" && strings.HasPrefix(e.Group, "traefik.") {
				e.Field.Use()
				steps = append(steps, t.middleware(scope{installation: x.in, namespace: r.Source.Namespace}, e.Name, "", e.Field, nil)...)
			}
		}
		if slices.ContainsFunc(steps, func(st *step) bool { return !st.admits(r.Hostnames...) }) {
			r.Source.Get("spec.hostnames").Close("allowedHosts of a middleware does not list all hosts of the route")
		}
		extendRule(out, steps, scheme)
	}
}

// applyStepsToExistingRule adds converted middlewares to a copied rule. The rule is never split, so a middleware that rewrites or
// redirects must have the same effect on all its paths. Otherwise the rule fails closed.
func extendRule(out *framework.Rule, steps []*step, scheme string) {
	var only branch
	if slices.ContainsFunc(steps, func(st *step) bool { return st.move != nil }) {
		var m rule.Match
		plain := len(out.Matches) <= 1
		if len(out.Matches) == 1 && out.Matches[0].Path != nil && out.Matches[0].Path.Value != nil {
			path := out.Matches[0].Path
			m.Path, plain = rule.NewPath(rule.Element, *path.Value), path.Type == nil || *path.Type == "PathPrefix"
		}
		all := chain{steps, out.From[0], true}.branches(m, scheme, map[string]int{"http": 80, "https": 443}[scheme])
		if plain && len(all) == 1 && !out.Has("URLRewrite") && !out.Has("RequestRedirect") {
			only = all[0]
		} else {
			out.From[0].Close("its middlewares do not treat all paths of the rule alike; write a rule with one PathPrefix for each")
		}
	}
	apply(out, steps, only, scheme)
}
