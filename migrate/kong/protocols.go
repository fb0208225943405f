package kong

import (
	"cmp"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
)

const statusFound, statusUpgradeRequired = 302, 426

// shareTLS adds an HTTPS listener to each converted Ingress that requires HTTPS, or whose host another Ingress serves over HTTPS. Kong
// serves every Ingress on both protocols. For example, one Ingress has a.test/ with a certificate, and another has a.test/admin without
// one. Without the added listener, HTTPS requests for /admin would go to the first Ingress.
func shareTLS(routes []*framework.Route) {
	// r.On lists the listeners of a converted Ingress. The first is for HTTP, and any further one is for HTTPS. The list is empty for a route
	// that already was a Gateway API route.
	isHTTPOnlyIngress := func(r *framework.Route) bool { return len(r.On) == 1 }
	// secure lists the converted Ingresses whose hosts need HTTPS. Start with those that have HTTPS or require it.
	var secure []*framework.Route
	for _, r := range routes {
		hasHTTPS := len(r.On) > 1
		requiresHTTPS := isHTTPOnlyIngress(r) && statusForPlainHTTP(r) != 0
		if hasHTTPS || requiresHTTPS {
			secure = append(secure, r)
		}
	}
	for i := 0; i < len(secure); i++ { // A route that gets HTTPS joins the list, because it may have further hosts to share.
		for _, r := range routes {
			// Add HTTPS to each HTTP-only route on the same Gateway that shares a host with secure[i]. That includes secure[i] itself, if it
			// requires HTTPS but has no listener for it yet.
			if !isHTTPOnlyIngress(r) || r.On[0].Gateway != secure[i].On[0].Gateway {
				continue
			}
			if r == secure[i] || sharesHost(r, secure[i]) {
				https := framework.HTTPS("", "") // without a Secret, the host's existing certificate is used
				https.Gateway = r.On[0].Gateway
				r.On = append(r.On, https)
				secure = append(secure, r)
			}
		}
	}
	// Add a warning to the migration report for each Ingress that still lacks HTTPS.
	for _, r := range routes {
		if isHTTPOnlyIngress(r) {
			r.Source.Get("spec.tls").Differs("it is served only over http, but Kong also serves it over https; " +
				"if clients use https, add spec.tls with a certificate for its hosts, and convert again")
		}
	}
}

// statusForPlainHTTP returns the status with which Kong responds to plain HTTP requests if a route requires HTTPS. That is a redirect, or
// by default 426. It returns 0 if the route accepts plain HTTP. A route cannot refuse HTTPS: Kong serves an HTTP-only route over HTTPS too.
func statusForPlainHTTP(r *framework.Route) int {
	protocols := splitList(r.Source.Annotation(annotationPrefix + "protocols").Text())
	status := statusUpgradeRequired
	if r.Source.Annotation("ingress.kubernetes.io/force-ssl-redirect").Bool() {
		protocols = []string{"https"}
		status = statusFound
	}
	annotated := r.Source.Annotation(annotationPrefix + "https-redirect-status-code").Int()
	if slices.Contains([]int{301, 302, 307, 308, statusUpgradeRequired}, annotated) {
		status = annotated
	}
	if len(protocols) == 0 || slices.Contains(protocols, "http") || slices.Contains(protocols, "grpc") {
		return 0
	}
	return status
}

// requireHTTPS removes an HTTPS-only route from its HTTP listeners. It adds a second route there that redirects to HTTPS or responds
// with 426. Where that is not possible, field.FailClosed makes the route fail closed.
func (c *converter) requireHTTPS(r *framework.Route) {
	if !r.IsHTTP() {
		return
	}
	field := r.Source.Annotation(annotationPrefix + "protocols")
	status := statusForPlainHTTP(r)
	if status == 0 {
		return
	}
	httpRoute := &framework.Route{Source: r.Source, Name: cmp.Or(r.Name, r.Source.Name) + "-to-https", Hostnames: r.Hostnames}
	if len(r.On) > 0 { // a converted Ingress, whose first listener is the one for HTTP
		httpRoute.On, r.On = r.On[:1], r.On[1:]
	}
	parents := r.Parents
	gateways := r.Gateways
	isListenerSet := func(ref gatewayv1.ParentReference) bool { return ref.Kind != nil && *ref.Kind != "Gateway" }
	if r.Kind == "GRPCRoute" || slices.ContainsFunc(parents, isListenerSet) {
		field.FailClosed("it is not converted for gRPC and ListenerSets; name only HTTPS listeners, and remove the annotation")
		return
	}
	// For a Gateway API route, replace each parent reference by one per listener. HTTP listeners go to the new route, and HTTPS listeners
	// stay with r. parents[i] refers to gateways[i].
	r.Parents, r.Gateways = nil, nil
	routeFor := map[gatewayv1.ProtocolType]*framework.Route{gatewayv1.HTTPProtocolType: httpRoute, gatewayv1.HTTPSProtocolType: r}
	for i, ref := range parents {
		for _, l := range gateways[i].Spec.Listeners {
			target := routeFor[l.Protocol]
			if target != nil && framework.Attaches(ref, l) {
				listenerRef := ref
				listenerRef.SectionName = &l.Name
				target.Parents = append(target.Parents, listenerRef)
				target.Gateways = append(target.Gateways, gateways[i])
			}
		}
	}
	// Give the new route the same matches.
	for _, rule := range r.Rules {
		httpRule := &framework.Rule{HTTPRouteRule: gatewayv1.HTTPRouteRule{Matches: rule.Matches}, StringPrefix: rule.StringPrefix}
		httpRoute.Rules = append(httpRoute.Rules, httpRule)
		if status != statusUpgradeRequired {
			httpRule.Filters = []gatewayv1.HTTPRouteFilter{framework.ToHTTPS(status)}
			continue
		}
		// Gateway API has no filter for a fixed response, so an EdgePolicy sends the 426.
		spec := framework.Map{"respond": jsonResponse(status, "Please use HTTPS protocol")}
		httpRule.Policies = []*framework.Policy{c.Policy(r.Source.Get("metadata.name"), "https-only", spec)}
	}
	c.AddRoute(httpRoute)
}
