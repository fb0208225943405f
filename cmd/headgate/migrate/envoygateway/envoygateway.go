// Package envoygateway converts the policies, filters and backends of Envoy Gateway. The frame has copied its Gateways and routes.
package envoygateway

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/cmd/headgate/migrate/frame"
	"headgate/gateway/snapshot"
)

// Product describes Envoy Gateway.
func Product() frame.Product {
	kind := func(name, resource, tunes string) frame.Kind {
		return frame.Kind{Group: "gateway.envoyproxy.io", Kind: name, Resource: resource, Tunes: strings.Fields(tunes)}
	}
	return frame.Product{
		Name: "Envoy Gateway", Command: "envoy-gateway", Controllers: []string{"gateway.envoyproxy.io/"}, Classes: []string{"eg", "envoy"}, Convert: convert,
		Kinds: []frame.Kind{
			kind("EnvoyProxy", "envoyproxies", "spec"), kind("BackendTrafficPolicy", "backendtrafficpolicies", "spec"),
			kind("ClientTrafficPolicy", "clienttrafficpolicies", "spec.timeout spec.connection spec.http1 spec.healthCheck spec.tls.ciphers spec.tls.ecdhCurves spec.tls.session"),
			kind("SecurityPolicy", "securitypolicies", "spec.cors spec.oidc.forwardAccessToken spec.oidc.cookieNames spec.oidc.cookieConfig spec.oidc.cookieDomain"),
			kind("HTTPRouteFilter", "httproutefilters", ""), kind("Backend", "backends", "spec.appProtocols"),
			kind("EnvoyExtensionPolicy", "envoyextensionpolicies", ""), kind("EnvoyPatchPolicy", "envoypatchpolicies", ""),
		},
		Table: []frame.Row{
			{From: "Gateway, routes", To: "copies of headgate's class", Note: "an EnvoyProxy is left out"},
			{From: "BackendTrafficPolicy `timeout`, `retry`, `compression`", To: "`timeouts`, `retry`, `compress`", Note: "other fields are listed"},
			{From: "ClientTrafficPolicy `tls.minVersion`, `clientIPDetection`", To: "headgate.yaml", Note: "`clientValidation` closes"},
			{From: "SecurityPolicy `basicAuth`, `oidc`, `jwt`, `extAuth`", To: "`authenticate`, ExternalAuth", Note: "`apiKeyAuth`, `jwt` without audiences, and two methods at once close; `cors` is listed"},
			{From: "SecurityPolicy `authorization`", To: "`clients`", Note: "only `clientCIDRs`; other rules close"},
			{From: "HTTPRouteFilter `directResponse`", To: "`respond`", Note: "other filters close"},
			{From: "Backend with one endpoint", To: "a Service", Note: "`tls` closes"},
			{From: "EnvoyExtensionPolicy, EnvoyPatchPolicy", To: "closed"},
		},
	}
}

type conversion struct{ *frame.Conversion }

func convert(all *frame.Conversion) {
	c := conversion{all}
	for _, o := range c.Objects("EnvoyProxy") {
		o.Key("spec").Note("it configures the pods, logs and telemetry of Envoy, and is left out")
	}
	for _, kind := range []string{"ClientTrafficPolicy", "BackendTrafficPolicy", "SecurityPolicy", "EnvoyExtensionPolicy", "EnvoyPatchPolicy"} {
		c.attach(kind)
	}
	for _, r := range c.Routes() {
		for _, rule := range r.Rules {
			c.filters(r, rule)
			for i := range rule.BackendRefs {
				c.backend(r, rule, &rule.BackendRefs[i].BackendObjectReference)
			}
		}
	}
}

// attach applies each policy to the rules that it reaches, those of Gateways first. Checks add up, which never admits more than
// Envoy Gateway, where the nearest policy replaces the others.
func (c conversion) attach(kind string) {
	for _, onGateways := range []bool{true, false} {
		for _, o := range c.Objects(kind) {
			targets := c.Targets(o)
			if len(targets) == 0 {
				o.Key("spec").Differs("the input has none of its targets, so it is not converted")
			}
			for _, t := range targets {
				if (t.Gateway != nil) == onGateways {
					c.apply(o, t)
				}
			}
		}
	}
}

func (c conversion) apply(o *frame.Object, t frame.Target) {
	spec := o.Key("spec")
	if t.Gateway != nil {
		t.Gateway.From = append(t.Gateway.From, o.Field)
	}
	if o.Kind == "ClientTrafficPolicy" {
		c.clientTraffic(spec)
	}
	if t.Section != "" && o.Kind != "ClientTrafficPolicy" {
		spec.Key("targetRefs").Differs("it now holds for the whole target, and not only for the section %s", t.Section)
	}
	for _, r := range c.Routes() {
		if r != t.Route && !slices.Contains(r.Gateways, t.Gateway) {
			continue
		}
		if r == t.Route {
			if o.Kind == "SecurityPolicy" && slices.ContainsFunc(r.Gateways, secured) {
				spec.Key("targetRefs").Differs("the SecurityPolicy of the Gateway now applies as well")
			}
			r.From = append(r.From, o.Field)
		}
		switch {
		case o.Kind == "SecurityPolicy":
			c.security(o, r)
		case o.Kind == "BackendTrafficPolicy" && r.Kind == "HTTPRoute":
			c.backendTraffic(o, r)
		}
	}
}

func secured(g *frame.Gateway) bool {
	return slices.ContainsFunc(g.From, func(f frame.Field) bool { return f.Object().Kind == "SecurityPolicy" })
}

func (c conversion) filters(r *frame.Route, rule *frame.Rule) {
	for _, e := range rule.Extensions {
		o := c.Find(e.Kind, r.Source.Namespace, e.Name)
		if o == nil || e.Kind != "HTTPRouteFilter" {
			continue
		}
		e.Field.Use()
		rule.From = append(rule.From, o.Field)
		if f := o.Get("spec.directResponse"); f.Exists() {
			f.Get("body.type").Use()
			rule.Policies = append(rule.Policies, c.Policy(f, o.Name, frame.Map{"respond": withoutEmpty(frame.Map{
				"status": cmp.Or(f.Key("statusCode").Int(), 200), "body": f.Get("body.inline").Text(), "contentType": f.Key("contentType").Text(),
			})}))
		}
	}
}

func withoutEmpty(m frame.Map) frame.Map {
	for name, value := range m {
		if list, is := value.([]string); value == "" || is && len(list) == 0 {
			delete(m, name)
		}
	}
	return m
}

// backend replaces a reference to a Backend of the route's namespace. The frame closes any other.
func (c conversion) backend(r *frame.Route, rule *frame.Rule, ref *gatewayv1.BackendObjectReference) {
	namespace := r.Source.Namespace
	o := c.Find("Backend", namespace, string(ref.Name))
	if o == nil || ref.Kind == nil || *ref.Kind != "Backend" || ref.Namespace != nil && string(*ref.Namespace) != namespace || len(o.Get("spec.endpoints").Items()) != 1 {
		return
	}
	rule.From = append(rule.From, o.Field)
	endpoint := o.Get("spec.endpoints").Items()[0]
	port := cmp.Or(endpoint.Get("ip.port").Int(), endpoint.Get("fqdn.port").Int())
	host := cmp.Or(endpoint.Get("ip.address").Text(), endpoint.Get("fqdn.hostname").Text())
	ports := []frame.Map{{"port": port}}
	spec := frame.Map{"ports": ports}
	address, err := netip.ParseAddr(host)
	if err != nil {
		spec["type"], spec["externalName"] = "ExternalName", host
	}
	service := snapshot.Key{Namespace: namespace, Name: c.Add(o, "v1", "Service", namespace, o.Name+"-backend", frame.Map{"spec": spec})}
	if err == nil {
		c.Add(o, "discovery.k8s.io/v1", "EndpointSlice", namespace, service.Name, frame.Map{
			"labels": frame.Map{"kubernetes.io/service-name": service.Name}, "addressType": map[bool]string{true: "IPv4", false: "IPv6"}[address.Is4()],
			"ports": ports, "endpoints": []frame.Map{{"addresses": []string{host}}},
		})
	}
	*ref = c.Backend(namespace, service.Name, port).BackendObjectReference
}
