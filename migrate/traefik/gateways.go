package traefik

import (
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
	"headgate/migrate/traefik/rule"
)

// This file adapts the Gateway API routes that Traefik serves. These routes are copied, but they also depend on Traefik's Middlewares and
// on the settings of its entry points (listening ports).

func (t *translation) gatewayAPIInstallation() *installation {
	if len(t.installations) == 0 {
		const noClass = ""
		t.addAssumedInstallation(noClass)
	}
	for _, in := range t.installations {
		if in.get("providers.kubernetesgateway").isTrue() || in.get("providers.kubernetesgateway.enabled").isTrue() {
			return in
		}
	}
	return t.installations[0]
}

// The port may be the container port, such as 8443, or the public port, such as 443. A listener of a Traefik Gateway has the container port
// at first, and attachToParent changes it to the public port.
func (in *installation) entryPointAt(port int, udp bool) *entryPoint { //nolint:revive // flag-parameter: a fact about the route
	for _, e := range in.entryPoints {
		isExposed := e.publicPort != 0
		hasPort := e.containerPort == port || e.publicPort == port
		if isExposed && hasPort && e.udp == udp {
			return e
		}
	}
	return nil
}

func (in *installation) isUnreachable(l gatewayv1.Listener) bool {
	// If the input lacks the installation (in.assumed), its ports are unknown. On the host network, all ports are reachable.
	if in.assumed || in.from.Get("hostNetwork").Bool() {
		return false
	}
	exposed := in.entryPointAt(int(l.Port), l.Protocol == gatewayv1.UDPProtocolType)
	if exposed != nil {
		return false
	}
	return slices.ContainsFunc(in.entryPoints, func(e *entryPoint) bool { return e.containerPort == int(l.Port) })
}

func (in *installation) toPublicPort(port gatewayv1.PortNumber, udp bool) gatewayv1.PortNumber {
	if e := in.entryPointAt(int(port), udp); e != nil {
		return gatewayv1.PortNumber(e.publicPort)
	}
	return port
}

type routeAdapter struct {
	*translation
	install         *installation
	route           *framework.Route
	entryPointSteps []*step
	entryPoints     []*entryPoint
	redirectRoutes  map[*entryPoint]*framework.Route
}

// If the entry point redirects all requests, it returns a redirect route, which the caller attaches to the listener instead. Otherwise it
// returns nil.
func (a *routeAdapter) applyEntryPoint(port int, protocol gatewayv1.ProtocolType, passthrough bool) *framework.Route {
	entry := a.install.entryPointAt(port, protocol == gatewayv1.UDPProtocolType)
	if entry == nil {
		entry = &entryPoint{installation: a.install}
	}
	isTerminatedTLS := protocol == gatewayv1.TLSProtocolType && !passthrough
	if protocol == gatewayv1.HTTPSProtocolType || isTerminatedTLS {
		a.closeForClientCertificates(entry)
	}
	if !a.route.IsHTTP() {
		return nil
	}
	redirectRouter := entry.newRedirectRouter()
	if redirectRouter == nil || protocol != gatewayv1.HTTPProtocolType {
		middlewares := entry.option("http.middlewares")
		a.mergeEntryPointSteps(entry, a.resolveMiddlewareNames(a.install, middlewares.value, middlewares.from))
		return nil
	}
	if a.redirectRoutes[entry] == nil {
		a.redirectRoutes[entry] = a.addRedirectRoute(redirectRouter, entry.publicPort)
	}
	return a.redirectRoutes[entry]
}

// mergeEntryPointSteps adds the middlewares of one listener. A request passes only one entry point, so a middleware that several
// listeners have must run once. The route gets the union, because dropping a middleware could drop an access check.
func (a *routeAdapter) mergeEntryPointSteps(entry *entryPoint, steps []*step) {
	if slices.Contains(a.entryPoints, entry) {
		return
	}
	earlier := a.entryPointSteps
	for _, st := range steps {
		if !slices.Contains(earlier, st) {
			a.entryPointSteps = append(a.entryPointSteps, st)
		}
	}
	if len(a.entryPoints) > 0 && !slices.Equal(withoutSchemeRedirects(earlier), withoutSchemeRedirects(steps)) {
		a.route.Source.Get("spec.parentRefs").Differs("its entry points have different middlewares, and all of them now apply on each " +
			"listener; write one route for each entry point, and convert again")
	}
	a.entryPoints = append(a.entryPoints, entry)
}

func withoutSchemeRedirects(steps []*step) []*step {
	return slices.DeleteFunc(slices.Clone(steps), func(st *step) bool { return redirectsOnlyOverHTTP(&framework.Rule{}, []*step{st}) })
}

func (a *routeAdapter) addRedirectRoute(redirectRouter *router, port int) *framework.Route {
	allRequests := rule.Match{}
	// The redirect treats all paths alike, so the first branch describes it.
	redirectBranches := redirectRouter.chain(allRequests).splitByEffect(allRequests, "http", port)
	redirectRule := &framework.Rule{From: []framework.Field{redirectRouter.from}}
	applySteps(redirectRule, redirectRouter.steps, redirectBranches[0], "http")
	return a.AddRoute(&framework.Route{
		Source: a.route.Source, Name: a.route.Source.Name + "-redirect", Hostnames: a.route.Hostnames, Rules: []*framework.Rule{redirectRule},
	})
}

func (a *routeAdapter) closeForClientCertificates(e *entryPoint) {
	if optionsRef := e.option("http.tls.options"); optionsRef.value != "" {
		a.route.From = append(a.route.From, optionsRef.from)
	}
	specs := a.tlsOptionsFor(e, "", nil)
	a.recordMinTLSVersions(specs)
	for _, tlsOptions := range specs {
		asksForClientCert := tlsOptions.Get("clientAuth").Exists() && tlsOptions.Get("clientAuth.clientAuthType").Peek() != "NoClientCert"
		if asksForClientCert {
			a.route.Source.Get("spec.parentRefs").FailClosed("%s requires client certificates on its listener; set tls.frontend in the Gateway",
				tlsOptions.Object())
		}
	}
}

func (a *routeAdapter) attachToParent(ref gatewayv1.ParentReference, gateway *framework.Gateway) {
	if ref.Port != nil {
		ref.Port = new(a.install.toPublicPort(*ref.Port, a.route.Kind == "UDPRoute"))
	}
	var servingRefs []gatewayv1.ParentReference
	keepsAllListeners := true
	listeners := gateway.ListenersOf(a.route, ref)
	for i := range listeners {
		listener := &listeners[i] // points into the converted Gateway
		beforePortChange := *listener
		listener.Port = a.install.toPublicPort(listener.Port, listener.Protocol == gatewayv1.UDPProtocolType)
		isHTTPListener := listener.Protocol == gatewayv1.HTTPProtocolType || listener.Protocol == gatewayv1.HTTPSProtocolType
		if !selectsListener(ref, *listener) || isHTTPListener != a.route.IsHTTP() {
			continue
		}
		if a.install.isUnreachable(beforePortChange) {
			a.route.Source.Get("spec.parentRefs").Differs("listener %s cannot be reached from outside the cluster, so nothing is served there",
				listener.Name)
			keepsAllListeners = false
			continue
		}
		listenerRef := ref
		listenerRef.SectionName = new(listener.Name)
		passthrough := listener.TLS != nil && listener.TLS.Mode != nil && *listener.TLS.Mode == gatewayv1.TLSModePassthrough
		redirectRoute := a.applyEntryPoint(int(listener.Port), listener.Protocol, passthrough)
		if redirectRoute != nil {
			redirectRoute.Parents = append(redirectRoute.Parents, listenerRef)
			redirectRoute.Gateways = append(redirectRoute.Gateways, gateway)
			keepsAllListeners = false
		} else {
			servingRefs = append(servingRefs, listenerRef)
		}
	}
	if keepsAllListeners {
		servingRefs = []gatewayv1.ParentReference{ref}
	}
	for _, listenerRef := range servingRefs {
		a.route.Parents = append(a.route.Parents, listenerRef)
		a.route.Gateways = append(a.route.Gateways, gateway)
	}
}

// The Middlewares of ExtensionRef filters run after those of the route's entry points.
func (t *translation) adaptGatewayRoute(route *framework.Route) {
	adapter := &routeAdapter{
		translation: t, install: t.gatewayAPIInstallation(), route: route, redirectRoutes: map[*entryPoint]*framework.Route{},
	}
	// Leave the route out if Traefik does not watch its namespace. Labels do not matter, because the label selector of Traefik's Gateway API
	// provider applies to GatewayClasses, not to routes.
	if !adapter.install.watchedBy("kubernetesgateway").IncludesNamespace(route.Source.Namespace) {
		t.DropUnwatched(route.Source)
		return
	}
	route.Installation = adapter.install.frameworkRecord
	// Parents and Gateways are parallel lists.
	parents := route.Parents
	gateways := route.Gateways
	route.Parents, route.Gateways = nil, nil
	for i, ref := range parents {
		adapter.attachToParent(ref, gateways[i])
	}
	route.On = slices.DeleteFunc(route.On, func(l framework.Listener) bool {
		redirectRoute := adapter.applyEntryPoint(l.Port, l.Protocol, l.Passthrough)
		if redirectRoute != nil {
			redirectRoute.On = append(redirectRoute.On, l)
		}
		return redirectRoute != nil
	})
	stepsByRule := map[*framework.Rule][]*step{}
	for _, routeRule := range route.Rules {
		stepsByRule[routeRule] = adapter.stepsOfRule(routeRule)
	}
	scheme := adapter.chooseScheme(stepsByRule)
	for _, routeRule := range route.Rules {
		applyStepsToExistingRule(routeRule, stepsByRule[routeRule], scheme)
	}
}

func (a *routeAdapter) stepsOfRule(routeRule *framework.Rule) []*step {
	steps := slices.Clone(a.entryPointSteps)
	for _, extensionRef := range routeRule.Extensions {
		if extensionRef.Kind == "Middleware" && strings.HasPrefix(extensionRef.Group, "traefik.") {
			extensionRef.Field.MarkConverted()
			routeScope := scope{installation: a.install, namespace: a.route.Source.Namespace}
			steps = append(steps, a.resolveMiddleware(routeScope, extensionRef.Name, "", extensionRef.Field, nil)...)
		}
	}
	if slices.ContainsFunc(steps, func(st *step) bool { return !st.allowsHosts(a.route.Hostnames...) }) {
		a.route.Source.Get("spec.hostnames").FailClosed("allowedHosts of a middleware does not list all hosts of the route")
	}
	return steps
}

// applyStepsToExistingRule adds converted middlewares to a copied rule. The rule is never split, so a middleware that rewrites or
// redirects must have the same effect on all its paths. Otherwise the rule fails closed.
func applyStepsToExistingRule(routeRule *framework.Rule, steps []*step, scheme string) {
	var singleBranch branch // The zero value neither rewrites nor redirects.
	if slices.ContainsFunc(steps, func(st *step) bool { return st.urlTransform != nil }) {
		var match rule.Match
		isSinglePrefix := len(routeRule.Matches) <= 1 // A rule without a path matches the prefix "/".
		if len(routeRule.Matches) == 1 && routeRule.Matches[0].Path != nil && routeRule.Matches[0].Path.Value != nil {
			path := routeRule.Matches[0].Path
			match.Path = rule.NewPath(rule.SegmentPrefix, *path.Value)
			isSinglePrefix = path.Type == nil || *path.Type == "PathPrefix"
		}
		ruleInInput := routeRule.From[0]
		// Simulate the middlewares to find the branches. With mustNotFallThrough, no path is left to other rules: every path of this rule ends up
		// in a branch. A single branch therefore proves that all paths are treated alike.
		middlewares := chain{steps: steps, from: ruleInInput, mustNotFallThrough: true}
		defaultPorts := map[string]int{"http": 80, "https": 443}
		ruleBranches := middlewares.splitByEffect(match, scheme, defaultPorts[scheme])
		alreadyChangesURL := routeRule.HasFilter("URLRewrite") || routeRule.HasFilter("RequestRedirect")
		if isSinglePrefix && len(ruleBranches) == 1 && !alreadyChangesURL {
			singleBranch = ruleBranches[0]
		} else {
			ruleInInput.FailClosed("its middlewares treat the paths of this rule differently; split it into rules with one PathPrefix each")
		}
	}
	applySteps(routeRule, steps, singleBranch, scheme)
}
