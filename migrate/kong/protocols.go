package kong

import (
	"cmp"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/textfile"
	"headgate/migrate/framework"
	"headgate/migrate/overlap"
)

const statusFound, statusUpgradeRequired = 302, 426

// shareTLS gives converted Ingresses the HTTPS listeners that they lack. Kong serves every Ingress on both protocols, but a converted
// Ingress starts with an HTTPS listener only if it has a certificate. shareTLS adds one in two cases:
//   - The Ingress requires HTTPS.
//   - Another Ingress serves the same host over HTTPS. For example, one Ingress has a.test/ with a certificate, and another has
//     a.test/admin without one. HTTPS requests for /admin must not go to the first Ingress.
func shareTLS(routes []*framework.Route) {
	isHTTPOnlyIngress := func(r *framework.Route) bool { return len(r.On) == 1 }
	var needsHTTPS []*framework.Route
	addHTTPS := func(r *framework.Route) {
		https := framework.HTTPS("", "") // without a Secret, the host's existing certificate is used
		https.Gateway = r.On[0].Gateway
		r.On = append(r.On, https)
		needsHTTPS = append(needsHTTPS, r)
	}
	var index overlap.Index
	for i, r := range routes {
		for _, host := range hostsOrAll(r) {
			index.Add(overlap.Area{Host: host}, i)
		}
		if hasHTTPS := len(r.On) > 1; hasHTTPS {
			needsHTTPS = append(needsHTTPS, r)
		} else if isHTTPOnlyIngress(r) && statusForPlainHTTP(r) != 0 {
			addHTTPS(r)
		}
	}
	type gatewayAndHost struct{ gateway, host string }
	isShared := map[gatewayAndHost]bool{}
	for i := 0; i < len(needsHTTPS); i++ { // A route that gets HTTPS joins the list, because it may have further hosts to share.
		current := needsHTTPS[i]
		for _, host := range hostsOrAll(current) {
			shared := gatewayAndHost{current.On[0].Gateway, host}
			if isShared[shared] {
				continue
			}
			isShared[shared] = true
			for _, at := range index.Find(overlap.Area{Host: host}) {
				if r := routes[at]; isHTTPOnlyIngress(r) && r.On[0].Gateway == shared.gateway && sharesHost(r, current) {
					addHTTPS(r)
				}
			}
		}
	}
	for _, r := range routes {
		if isHTTPOnlyIngress(r) {
			r.Source.Get("spec.tls").Differs("it is served only over http, but Kong also serves it over https; " +
				"if clients use https, add spec.tls with a certificate for its hosts, and convert again")
		}
	}
}

// statusForPlainHTTP returns the status with which Kong responds to plain HTTP requests if a route requires HTTPS. That is a redirect, or
// by default 426. It returns 0 if the route accepts plain HTTP.
func statusForPlainHTTP(r *framework.Route) int {
	protocols := textfile.SplitList(r.Source.Annotation(annotationPrefix + "protocols").Text())
	status := statusUpgradeRequired
	if r.Source.Annotation("ingress.kubernetes.io/force-ssl-redirect").Bool() {
		protocols = []string{"https"}
		status = statusFound
	}
	annotatedStatus := r.Source.Annotation(annotationPrefix + "https-redirect-status-code").Int()
	if slices.Contains([]int{301, 302, 307, 308, statusUpgradeRequired}, annotatedStatus) {
		status = annotatedStatus
	}
	acceptsPlainHTTP := len(protocols) == 0 || slices.Contains(protocols, "http") || slices.Contains(protocols, "grpc")
	if acceptsPlainHTTP {
		return 0
	}
	return status
}

func (c *converter) requireHTTPS(r *framework.Route) {
	if !r.IsHTTP() {
		return
	}
	field := r.Source.Annotation(annotationPrefix + "protocols")
	status := statusForPlainHTTP(r)
	if status == 0 {
		return
	}
	plainHTTPRoute := &framework.Route{Source: r.Source, Name: cmp.Or(r.Name, r.Source.Name) + "-to-https", Hostnames: r.Hostnames}
	if len(r.On) > 0 { // a converted Ingress, whose first listener is the one for HTTP
		plainHTTPRoute.On, r.On = r.On[:1], r.On[1:]
	}
	parents := r.Parents
	gateways := r.Gateways
	isListenerSet := func(ref gatewayv1.ParentReference) bool { return ref.Kind != nil && *ref.Kind != "Gateway" }
	if r.Kind == "GRPCRoute" || slices.ContainsFunc(parents, isListenerSet) {
		field.FailClosed("this annotation is not converted for a GRPCRoute or a route on a ListenerSet; " +
			"attach the route only to HTTPS listeners, and remove the annotation")
		return
	}
	r.Parents, r.Gateways = nil, nil
	routeFor := map[gatewayv1.ProtocolType]*framework.Route{gatewayv1.HTTPProtocolType: plainHTTPRoute, gatewayv1.HTTPSProtocolType: r}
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
	for _, rule := range r.Rules {
		httpRule := &framework.Rule{HTTPRouteRule: gatewayv1.HTTPRouteRule{Matches: rule.Matches}, StringPrefix: rule.StringPrefix}
		plainHTTPRoute.Rules = append(plainHTTPRoute.Rules, httpRule)
		if status != statusUpgradeRequired {
			httpRule.Filters = []gatewayv1.HTTPRouteFilter{framework.ToHTTPS(status)}
			continue
		}
		// Gateway API has no filter for a fixed response, so an EdgePolicy sends the 426.
		spec := framework.Map{"respond": jsonResponse(status, "Please use HTTPS protocol")}
		httpRule.Policies = []*framework.Policy{c.Policy(r.Source.Get("metadata.name"), "https-only", spec)}
	}
	c.AddRoute(plainHTTPRoute)
}

func hostsOrAll(r *framework.Route) []string {
	if len(r.Hostnames) == 0 {
		return []string{""}
	}
	return r.Hostnames
}
