package kong

import (
	"cmp"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
)

const found, upgradeRequired = 302, 426

// shareTLS serves an Ingress over https if another is served there for its host, as Kong does. That one would get its requests otherwise.
func shareTLS(routes []*framework.Route) {
	secure := slices.DeleteFunc(slices.Clone(routes), func(r *framework.Route) bool { return len(r.On) == 0 || len(r.On) == 1 && httpsStatus(r) == 0 })
	for i := 0; i < len(secure); i++ { // it grows, because a route may have several hosts
		for _, r := range routes {
			if len(r.On) == 1 && r.On[0].Gateway == secure[i].On[0].Gateway && (r == secure[i] || sharesHost(r, secure[i])) {
				https := framework.HTTPS("", "")
				https.Gateway = r.On[0].Gateway
				r.On, secure = append(r.On, https), append(secure, r)
			}
		}
	}
	for _, r := range routes {
		if len(r.On) == 1 {
			r.Source.Get("spec.tls").Differs("it is served only over http, but Kong also serves it over https; " +
				"if clients use https, add spec.tls with a certificate for its hosts, and convert again")
		}
	}
}

// httpsStatus returns what a route returns over http if it demands https, or else 0. Kong serves a route for http over https, too.
func httpsStatus(r *framework.Route) int {
	names := list(r.Source.Annotation(prefix + "protocols").Text())
	status := upgradeRequired
	if r.Source.Annotation("ingress.kubernetes.io/force-ssl-redirect").Bool() {
		names = []string{"https"}
		status = found
	}
	if own := r.Source.Annotation(prefix + "https-redirect-status-code").Int(); slices.Contains([]int{301, 302, 307, 308, upgradeRequired}, own) {
		status = own
	}
	if len(names) == 0 || slices.Contains(names, "http") || slices.Contains(names, "grpc") {
		return 0
	}
	return status
}

// requireHTTPS takes a route that demands https off its other listeners, and adds one there that says so.
func (c *converter) requireHTTPS(r *framework.Route) {
	if !r.HTTP() {
		return
	}
	field := r.Source.Annotation(prefix + "protocols")
	status := httpsStatus(r)
	if status == 0 {
		return
	}
	to := &framework.Route{Source: r.Source, Name: cmp.Or(r.Name, r.Source.Name) + "-to-https", Hostnames: r.Hostnames}
	if len(r.On) > 0 {
		to.On, r.On = r.On[:1], r.On[1:]
	}
	parents := r.Parents
	gateways := r.Gateways
	if r.Kind == "GRPCRoute" || slices.ContainsFunc(parents, func(ref gatewayv1.ParentReference) bool { return ref.Kind != nil && *ref.Kind != "Gateway" }) {
		field.Close("it is not converted for gRPC and ListenerSets; name only HTTPS listeners, and remove the annotation")
		return
	}
	r.Parents, r.Gateways = nil, nil
	for i, ref := range parents {
		for _, l := range gateways[i].Spec.Listeners {
			side := map[gatewayv1.ProtocolType]*framework.Route{gatewayv1.HTTPProtocolType: to, gatewayv1.HTTPSProtocolType: r}[l.Protocol]
			if one := ref; side != nil && framework.Attaches(ref, l) {
				one.SectionName = &l.Name
				side.Parents, side.Gateways = append(side.Parents, one), append(side.Gateways, gateways[i])
			}
		}
	}
	for _, rule := range r.Rules {
		answer := &framework.Rule{HTTPRouteRule: gatewayv1.HTTPRouteRule{Matches: rule.Matches}, StringPrefix: rule.StringPrefix}
		if to.Rules = append(to.Rules, answer); status != upgradeRequired {
			answer.Filters = []gatewayv1.HTTPRouteFilter{framework.ToHTTPS(status)}
			continue
		}
		spec := framework.Map{"respond": message(status, "Please use HTTPS protocol")}
		answer.Policies = []*framework.Policy{c.Policy(r.Source.Get("metadata.name"), "https-only", spec)}
	}
	c.AddRoute(to)
}
