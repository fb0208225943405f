package traefik

import (
	"cmp"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
	"headgate/migrate/overlap"
	"headgate/migrate/traefik/rule"
)

// This file turns the routers of a Traefik entry point into Gateway API routes. Each router is first expanded into claims. A claim is a
// request match together with the target that should get those requests.
//
// In Traefik, the router with the highest priority wins, but in Gateway API the most specific match does. rule.Order narrows and adds
// claims until both give the same result.

// target describes how matching requests are handled: by which router, and with which rewrite or redirect.
type target struct {
	*router
	effect
	// The comma-separated networks of the rule's ClientIP and !ClientIP matchers.
	allowedClients, deniedClients string
}

func (t target) mayRejectClients() bool {
	return anyRestrictsAccess(t.steps) || t.allowedClients != "" || t.deniedClients != ""
}

// interchangeable reports whether the requests that belong to intended may go to substitute instead.
//
// If two routers have the same priority, Traefik may choose either, so the conversion may do the same. The exception is a request for a
// router with an access check, which must never go to a router without one.
func interchangeable(intended, substitute target) bool {
	if intended == substitute {
		return true
	}
	bypassesChecks := intended.mayRejectClients() && !substitute.mayRejectClients()
	routersAreTied := intended.router != substitute.router && intended.priority == substitute.priority
	return routersAreTied && !bypassesChecks
}

func sortByPriority(routers []*router) {
	slices.SortStableFunc(routers, func(a, b *router) int {
		if a.priority != b.priority {
			return cmp.Compare(b.priority, a.priority)
		}
		aRestricts, bRestricts := anyRestrictsAccess(a.steps), anyRestrictsAccess(b.steps)
		switch {
		case aRestricts == bRestricts:
			return 0
		case aRestricts:
			return -1
		}
		return 1
	})
}

func (e *entryPoint) newRedirectRouter() *router {
	const prefix = "http.redirections.entrypoint."
	to := e.option(prefix + "to")
	if to.value == "" {
		return nil
	}
	// The option "to" is a port such as ":443", or the name of another entry point.
	port := strings.TrimPrefix(to.value, ":")
	for _, other := range e.entryPoints {
		if strings.EqualFold(other.name, to.value) {
			port = strconv.Itoa(other.publicPort)
		}
	}
	priority, _ := strconv.Atoi(e.option(prefix + "priority").value)
	scheme := cmp.Or(e.option(prefix+"scheme").value, "https")
	permanent := e.option(prefix+"permanent").value != "false"
	redirect := redirectToScheme(scheme, port, redirectStatus(permanent))
	matchAll := rule.Match{}
	// The router's source is the object that has the option: Traefik's workload or Helm release. The report lists the unconverted fields of
	// each source. A workload has many fields that have nothing to do with routing, so mark all of them as converted.
	to.from.Object().MarkConverted()
	return &router{
		source: to.from.Object(), from: to.from, matches: []rule.Match{matchAll}, priority: cmp.Or(priority, math.MaxInt),
		steps: []*step{{urlTransform: redirect}}, service: &service{},
	}
}

// On ports 80 and 443, a TCP router that takes all connections is assumed to be a mistake.
func (e *entryPoint) hasCatchAllTCPRouter() bool {
	if e.publicPort == 80 || e.publicPort == 443 {
		return false
	}
	return slices.ContainsFunc(e.streamRouters, func(r *router) bool {
		return slices.ContainsFunc(r.matches, func(m rule.Match) bool { return m.Host.Name == "" })
	})
}

// The entry point becomes either an HTTP or an HTTPS listener, and routers for the other scheme are left out.
func (t *translation) convertHTTPRouters(e *entryPoint) {
	if e.hasCatchAllTCPRouter() {
		for _, r := range e.routers {
			t.noteUnusedRouter(r, "a catch-all TCP router gets all connections of entry point %s", e.name)
		}
		e.routers = nil
	}
	listener := framework.Listener{Port: e.publicPort, Protocol: gatewayv1.HTTPProtocolType, Gateway: e.effectiveGatewayLabel()}
	scheme := "http"
	// A router alone cannot turn port 80 into HTTPS.
	routerEnablesTLS := e.publicPort != 80 && slices.ContainsFunc(e.routers, func(r *router) bool { return r.tls != nil })
	if e.terminatesTLS() || routerEnablesTLS {
		listener.Protocol = gatewayv1.HTTPSProtocolType
		scheme = "https"
	}
	routers := t.routersForScheme(e, scheme)
	if r := e.newRedirectRouter(); r != nil && e.publicPort != 0 {
		routers = append(routers, r)
		t.Uncounted[r.source] = true // The report must not count Traefik's workload as a route.
	}
	sortByPriority(routers)
	t.convertClientIPExemptions(routers)
	t.noteShadowed(e, routers)
	for _, claim := range rule.Order(claimsForRouters(routers, scheme, e.publicPort), interchangeable) {
		r := claim.Target.router
		hostListener := listener
		e.redirectsToHTTPS = e.redirectsToHTTPS || scheme == "http" && claim.Target.scheme == "https"
		if claim.StealsFrom != nil {
			r.from.FailClosed("in headgate, this rule would get requests of %s, which has a higher priority; "+
				"change the two rules so that their matches do not overlap", claim.StealsFrom.source)
		}
		var tlsFields []framework.Field // the input fields that affect the TLS handshake; if one fails closed, so does the route
		if scheme == "https" {
			tlsFields = t.configureListenerTLS(&hostListener, e, claim.Host.Name, routers)
		}
		route := t.routeFor(r.source, t.chooseRouteKind(claim), claim.Host.Name, hostListener, tlsFields)
		route.Installation = e.frameworkRecord
		t.addRule(route, claim, scheme)
	}
}

// The results are copies that have the entry point's middlewares before their own, because other entry points share the originals.
func (t *translation) routersForScheme(e *entryPoint, scheme string) (routers []*router) {
	for _, r := range e.routers {
		routerScheme := "http"
		if r.tls != nil || e.terminatesTLS() {
			routerScheme = "https"
		}
		if routerScheme != scheme {
			t.noteWrongScheme(r, e)
			continue
		}
		combined := *r
		entryMiddlewares := e.option("http.middlewares")
		combined.steps = slices.Concat(t.resolveMiddlewareNames(e.installation, entryMiddlewares.value, entryMiddlewares.from), r.steps)
		routers = append(routers, &combined)
	}
	return routers
}

// chooseRouteKind returns "GRPCRoute", or "" for an HTTPRoute. The choice matters for h2c backends, which need HTTP/2 without TLS.
//
// A GRPCRoute always uses HTTP/2, and affects no other route. But it fits only a claim that selects gRPC requests by their Content-Type.
// An HTTPRoute uses HTTP/2 only if the Service's port has an appProtocol, so the function requests that setting. It affects all routes to
// that port.
func (t *translation) chooseRouteKind(claim rule.Claim[target]) string {
	claimTarget := claim.Target
	matchesAllPaths := (rule.Match{Path: claim.Path}).Covers(rule.Match{})
	onlyMatchesHeaders := matchesAllPaths && claim.Method == "" && len(claim.Query) == 0
	selectsGRPC := slices.ContainsFunc(claim.Headers, func(h rule.Condition) bool { return strings.Contains(h.Value, "application/grpc") })
	// A GRPCRoute has no filters for rewrites, redirects or CORS.
	needsHTTPFilter := slices.ContainsFunc(claimTarget.steps, func(st *step) bool { return st.urlTransform != nil || st.cors != nil })
	if selectsGRPC && claimTarget.service.usesTLS {
		claimTarget.from.Differs(noALPNMessage)
	}
	fitsGRPCRoute := onlyMatchesHeaders && selectsGRPC && !needsHTTPFilter
	if len(claimTarget.service.h2cBackends) > 0 && fitsGRPCRoute {
		return "GRPCRoute"
	}
	for _, backend := range claimTarget.service.h2cBackends {
		t.RequestAppProtocol(claimTarget.from, backend.Namespace, backend.Name, backend.port, "kubernetes.io/h2c")
		if t.http1Ports[backend] { // Another router speaks HTTP/1 to the same port.
			claimTarget.from.Differs(
				"all routes to port %d of Service %s will use HTTP/2, because a port has only one appProtocol; "+
					"give the Service a second port for this rule",
				backend.port, backend.Key)
		}
	}
	return ""
}

// The routers must be sorted by descending priority, and the claims keep that order.
func claimsForRouters(routers []*router, scheme string, port int) (claims []rule.Claim[target]) {
	var exactHTTPSHosts []rule.Host // Each of these gets an HTTPS listener of its own.
	for _, r := range routers {
		for _, m := range r.matches {
			if scheme == "https" && m.Host.IsExact() && !slices.Contains(exactHTTPSHosts, m.Host) {
				exactHTTPSHosts = append(exactHTTPSHosts, m.Host)
			}
		}
	}
	for i, r := range routers {
		for _, m := range r.matches {
			lowerPriority := routers[i+1:]
			m = r.reviewMatch(m, lowerPriority)
			// A Gateway API rule has only one rewrite or redirect (its effect). So split the match if the middlewares treat some of its
			// paths differently.
			for _, part := range r.chain(m).splitByEffect(m, scheme, port) {
				claimTarget := target{
					router: r, effect: part.effect, allowedClients: r.allowedNetworks(m), deniedClients: strings.Join(m.DeniedClientIPs, ","),
				}
				claims = append(claims, claimsForMatch(claimTarget, part.Match, exactHTTPSHosts)...)
			}
		}
	}
	return claims
}

// reviewMatch reports how Gateway API would interpret a match differently than Traefik. If a negated method would let requests bypass
// an access check, it makes the rule fail closed and returns the match widened to all methods.
func (r *router) reviewMatch(m rule.Match, lowerPriority []*router) rule.Match {
	// Suppose that a router requires a login for !Method(`GET`), and a second router serves everything else without one. Gateway API has no
	// negation, so the rule was expanded into one match for each of the other standard methods. A request with PROPFIND would miss all of
	// these matches, reach the second router, and skip the login.
	if m.FromNegatedMethod {
		anyMethod := m
		anyMethod.Method = ""
		takesAllMethods := func(other rule.Match) bool {
			both, found := other.Intersect(anyMethod)
			return found && both.Method == ""
		}
		isOpenFallback := func(other *router) bool {
			return !other.restrictsAccess() && slices.ContainsFunc(other.matches, takesAllMethods)
		}
		if r.restrictsAccess() && slices.ContainsFunc(lowerPriority, isOpenFallback) {
			r.from.FailClosed(
				"Gateway API cannot match methods such as PROPFIND, so they would reach an unprotected rule; " +
					"list the methods of that rule explicitly, and convert again")
			return anyMethod
		}
		r.from.Differs("this route does not match methods that Gateway API does not support, such as PROPFIND")
	}
	if m.OmittedMatcher != "" { // The match lacks a condition of the rule, so it would get too many requests.
		r.from.FailClosed("Gateway API cannot match by %s", m.OmittedMatcher)
	}
	// The next two cases only add requests that Traefik has answered with 404, and those pass the same checks.
	// A wildcard in Gateway API matches names at any depth, which may be more than Traefik's rule did.
	if m.Host.IsWiderThanInTraefik() {
		domain := m.Host.Name[len("*."):]
		r.from.Note("this route also matches all subdomains of %s, at any depth, that have no route of their own", domain)
	}
	// In Gateway API the prefix /app/ also matches /app, but not in Traefik.
	if kind, path := m.Path.ToGatewayAPI(); kind == rule.SegmentPrefix && !m.Path.Has(path) {
		r.from.Note("this route also matches %s, unless another rule has that path", path)
	}
	return m
}

func (r *router) chain(m rule.Match) chain {
	matchesOnClientIP := m.ClientIP != "" || len(m.DeniedClientIPs) > 0
	return chain{steps: r.steps, from: r.from, mustNotFallThrough: r.restrictsAccess() || matchesOnClientIP}
}

// allowedNetworks returns the comma-separated networks that may send the requests of a match, or "" for all clients.
//
// A rule such as ClientIP(a) || ClientIP(b) was expanded into two matches, which differ only in their network. Gateway API cannot tell them
// apart, so both must allow both networks, and the result for either is "a,b".
func (r *router) allowedNetworks(m rule.Match) string {
	var all []string
	for _, other := range r.matches {
		if other.Covers(m) && slices.Equal(other.DeniedClientIPs, m.DeniedClientIPs) {
			if other.ClientIP == "" {
				return ""
			}
			all = append(all, other.ClientIP)
		}
	}
	return cmp.Or(strings.Join(slices.Compact(all), ","), m.ClientIP)
}

func claimsForMatch(claimTarget target, m rule.Match, exactHTTPSHosts []rule.Host) (claims []rule.Claim[target]) {
	// If a.example.com gets its own HTTPS listener, its requests no longer reach the routes on the listener for *.example.com. So repeat
	// a wildcard match for each exact host that it includes.
	for _, host := range exactHTTPSHosts {
		if part, found := m.Intersect(rule.Match{Host: host}); found && !m.Host.IsExact() {
			claims = append(claims, claimsForMatch(claimTarget, part, nil)...)
		}
	}
	// Traefik redirects GET with 301 or 302, and all other methods with 308 or 307.
	isRedirect := claimTarget.redirectCode != 0
	if isRedirect && m.Method != "GET" {
		if get, found := m.Intersect(rule.Match{Method: "GET"}); found {
			claims = append(claims, rule.Claim[target]{Match: get, Target: claimTarget})
		}
		methodPreservingStatus := map[int]int{301: 308, 302: 307}
		claimTarget.redirectCode = methodPreservingStatus[claimTarget.redirectCode]
	}
	return append(claims, rule.Claim[target]{Match: m, Target: claimTarget})
}

func (t *translation) convertStreamRouters(e *entryPoint) {
	sortByPriority(e.streamRouters)
	var claims []rule.Claim[target]
	for _, r := range e.streamRouters {
		for _, m := range r.matches {
			if m.ClientIP != "" || len(m.DeniedClientIPs) > 0 || m.OmittedMatcher != "" {
				r.from.FailClosed("a TCP or TLS route can match only on hostnames and wildcards")
			}
			clashesWithHTTP := m.Host.Name == "" && len(e.routers) > 0 // The router would take all connections of a port that also serves HTTP.
			hostIsInvisible := m.Host.Name != "" && r.tls == nil       // a hostname is sent only with TLS, as SNI
			if clashesWithHTTP || hostIsInvisible {
				r.from.Differs(
					"this router is left out on port %d, where it could be told from other routes only by a TLS server name (SNI)", e.publicPort)
				continue
			}
			claims = append(claims, rule.Claim[target]{Match: rule.Match{Host: m.Host}, Target: target{router: r}})
		}
	}
	for _, claim := range rule.Order(claims, interchangeable) {
		r := claim.Target.router
		kind := "TCPRoute"
		listener := framework.Listener{Port: e.publicPort, Protocol: gatewayv1.TCPProtocolType, Gateway: e.effectiveGatewayLabel()}
		var tlsFields []framework.Field
		switch {
		case e.udp:
			kind = "UDPRoute"
			listener.Protocol = gatewayv1.UDPProtocolType
		case r.tls != nil && claim.Host.Name != "":
			kind = "TLSRoute"
			listener.Protocol = gatewayv1.TLSProtocolType
			listener.Passthrough = r.tls.passthrough
		case r.tls != nil && !r.tls.passthrough: // Without a hostname, the route stays a TCPRoute, behind a listener that terminates TLS.
			listener.Protocol = gatewayv1.TLSProtocolType
		}
		if listener.Protocol == gatewayv1.TLSProtocolType && !listener.Passthrough {
			tlsFields = t.configureListenerTLS(&listener, e, claim.Host.Name, e.streamRouters)
		}
		if listener.Protocol == gatewayv1.TLSProtocolType && slices.ContainsFunc(r.service.backends, isPostgres) {
			r.from.Differs("PostgreSQL clients negotiate in plain text before they start TLS, which headgate does not support; " +
				"use a TCPRoute on its own port, or clients with sslnegotiation=direct")
		}
		route := t.routeFor(r.source, kind, claim.Host.Name, listener, tlsFields)
		route.Installation = e.frameworkRecord
		route.Rules = append(route.Rules, &framework.Rule{
			HTTPRouteRule: gatewayv1.HTTPRouteRule{BackendRefs: r.service.backends}, From: []framework.Field{r.from},
		})
	}
}

func isPostgres(backend gatewayv1.HTTPBackendRef) bool {
	const postgresPort = 5432
	return backend.Port != nil && *backend.Port == postgresPort
}

// If one of the input fields in dependsOn fails closed, a new route does too.
func (t *translation) routeFor(
	source *framework.Object, kind, host string, listener framework.Listener, dependsOn []framework.Field,
) *framework.Route {
	origin := routeOrigin{source, kind, host}
	for _, r := range t.routesByOrigin[origin] {
		if r.On[0] == listener { // Until addRoutes merges the routes, each has exactly one.
			return r
		}
	}
	r := &framework.Route{Source: source, Kind: kind, Hostnames: strings.Fields(host), On: []framework.Listener{listener}, From: dependsOn}
	t.routes, t.routesByOrigin[origin] = append(t.routes, r), append(t.routesByOrigin[origin], r)
	return r
}

type routeOrigin struct {
	source     *framework.Object
	kind, host string
}

// onlyHostname returns the hostname of a route that has not been merged yet, or "" if the route serves all hosts.
func onlyHostname(r *framework.Route) string { return cmp.Or(r.Hostnames...) }

// copyHTTPRoutesToMTLSGateways handles hosts that were moved to a separate Gateway because they require client certificates. A
// hostname resolves to only one Gateway, so that Gateway must serve the host's plain HTTP routes too.
func (t *translation) copyHTTPRoutesToMTLSGateways() {
	routes := slices.Clone(t.routes)
	var onMTLSGateways overlap.Index
	for i, r := range routes {
		if _, isMoved := t.mtlsGateways[r.On[0].Gateway]; isMoved {
			onMTLSGateways.Add(overlap.Area{Host: onlyHostname(r)}, i)
		}
	}
	for _, httpRoute := range routes {
		for _, at := range onMTLSGateways.Find(overlap.Area{Host: onlyHostname(httpRoute)}) {
			httpsRoute := routes[at]
			httpsHost := onlyHostname(httpsRoute)
			listener := httpRoute.On[0]
			if originalGateway := t.mtlsGateways[httpsRoute.On[0].Gateway]; originalGateway != listener.Gateway {
				continue
			}
			httpHost := rule.Host{Name: onlyHostname(httpRoute)}
			if listener.Protocol != gatewayv1.HTTPProtocolType || !httpHost.Includes(httpsHost) {
				continue
			}
			listener.Gateway = httpsRoute.On[0].Gateway
			copied := t.routeFor(httpRoute.Source, httpRoute.Kind, httpHost.Name, listener, httpRoute.From)
			if copied.Rules == nil {
				copied.Rules = httpRoute.Rules
				copied.Installation = httpRoute.Installation
			}
		}
	}
}

func (t *translation) mergeEqualRoutes(canMerge func(into, r *framework.Route) bool, merge func(into, r *framework.Route)) {
	var kept []*framework.Route
	keptBySource := map[*framework.Object][]*framework.Route{}
	for _, r := range t.routes {
		siblings := keptBySource[r.Source]
		at := slices.IndexFunc(siblings, func(into *framework.Route) bool {
			return into.Kind == r.Kind && reflect.DeepEqual(into.Rules, r.Rules) && canMerge(into, r)
		})
		if at < 0 {
			kept, keptBySource[r.Source] = append(kept, r), append(siblings, r)
			continue
		}
		merge(siblings[at], r)
		siblings[at].From = append(siblings[at].From, r.From...)
	}
	t.routes = kept
}

func (t *translation) addRoutes() {
	t.copyHTTPRoutesToMTLSGateways()
	sameHostnames := func(a, b *framework.Route) bool { return slices.Equal(a.Hostnames, b.Hostnames) }
	t.mergeEqualRoutes(sameHostnames, func(into, r *framework.Route) { into.On = append(into.On, r.On...) })
	sameListeners := func(a, b *framework.Route) bool {
		bothHaveHostnames := len(a.Hostnames) > 0 && len(b.Hostnames) > 0 // an empty list means all hosts, and cannot be merged
		return bothHaveHostnames && slices.Equal(a.On, b.On)
	}
	t.mergeEqualRoutes(sameListeners, func(into, r *framework.Route) { into.Hostnames = append(into.Hostnames, r.Hostnames...) })
	for _, r := range t.routes {
		lacksRedirect := func(out *framework.Rule) bool { return !out.HasFilter(gatewayv1.HTTPRouteFilterRequestRedirect) }
		if !slices.ContainsFunc(r.Rules, lacksRedirect) {
			r.Name = r.Source.Name + "-redirect"
		}
		t.AddRoute(r)
	}
}
