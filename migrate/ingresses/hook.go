package ingresses

import (
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
)

// Convert converts the spec of an Ingress that belongs to another product, such as Traefik. It adds one route per host to c, and passes
// each route to hook. The converter for that product uses hook to apply its own annotations. To find out where a rule comes from, hook can
// read rule.From[0], which is the field of the Ingress's path, or spec.defaultBackend.
func Convert(c *framework.Conversion, object *framework.Object, hook func(*framework.Route)) {
	parsedIngress := &snapshot.Ingress{Namespace: object.Namespace, Name: object.Name}
	object.Key("spec").Decode(&parsedIngress.Spec)
	// Parse the spec with the daemon's own reader, whose result is called a claim. Any error makes the routes fail closed.
	t := &translation{}
	claims := []*claim.Claim{}
	input := &snapshot.Snapshot{Ingresses: []*snapshot.Ingress{parsedIngress}}
	t.Source.NewReader().Read(input, func(_ claim.Key, read *claim.Claim) {
		claims = append(claims, read)
		for _, p := range read.Problems {
			if !p.Warning {
				object.Key("spec").FailClosed("%s: %s", p.Field, p.Message)
			}
		}
	})
	hosts := t.collectHosts(claims)
	for _, h := range hosts {
		r := &framework.Route{Source: object, On: []framework.Listener{framework.HTTP()}}
		if len(hosts) > 1 {
			r.Name = object.Name + "-" + h.label()
		}
		if h.name != model.AnyHost {
			r.Hostnames = []string{string(h.name)}
		}
		if h.tlsIngress != nil {
			r.On = append(r.On, framework.HTTPS(object.Namespace, h.secret.Name))
		}
		for _, p := range h.paths {
			if rule := t.plainRule(c, object, p); rule != nil {
				r.Rules = append(r.Rules, rule)
			}
		}
		for _, p := range h.leftOut {
			fieldOfPath(object, p).Note("this path is left out, because the Ingress lists it twice; the first one is converted")
		}
		hook(c.AddRoute(r))
	}
}

func fieldOfPath(ingress *framework.Object, p path) framework.Field {
	return ingress.Get("spec.rules").Items()[p.Rule].Get("http.paths").Items()[p.Index]
}

// plainRule returns nil if no request can match the path, such as "/a//b".
func (t *translation) plainRule(c *framework.Conversion, object *framework.Object, p path) *framework.Rule {
	pathField := object.Get("spec.defaultBackend")
	backend := object.Get("spec.defaultBackend")
	if !p.IsFallback() {
		pathField = fieldOfPath(object, p)
		backend = pathField.Key("backend")
	}
	match := t.convertMatch(p)
	if unmatchable.MatchString(*match.Value) {
		pathField.Note("this path is left out, because no request can match it")
		return nil
	}
	rule := &framework.Rule{From: []framework.Field{pathField}}
	rule.Matches = []gatewayv1.HTTPRouteMatch{{Path: match}}
	if p.Backend.Invalid == "" {
		port := int(p.Backend.PortNumber)
		if port == 0 {
			port = c.Port(object.Namespace, p.Backend.Service, backend.Get("service.port.name"))
		}
		rule.BackendRefs = append(rule.BackendRefs, c.Backend(object.Namespace, p.Backend.Service, port))
	}
	return rule
}
