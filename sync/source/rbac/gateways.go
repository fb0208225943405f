package rbac

import (
	"slices"

	"headgate/gateway/snapshot"
)

// These roles are objects of their own, so that applying the others again takes nothing away.
const (
	gatewayRole         = "gateway-api"
	gatewayServicesRole = "gateway-services"
)

// Optional reports whether Ingresses are served and reported on without the rule.
func (r Rule) Optional() bool {
	kind, _ := snapshot.KindNamed(r.Kind)
	return kind.Optional() || r.role == serversRole || r.role == caRole || r.role == gatewayRole || r.role == gatewayServicesRole
}

func (o Options) gatewayRules() (rules []Rule) {
	if !o.GatewayAPI && !o.GatewayServices {
		return nil
	}
	add := func(kind snapshot.Kind, role string, r Rule) {
		r.Group = kind.Group
		r.role = role
		if !kind.Namespaced || len(o.Namespaces) == 0 {
			rules = append(rules, r)
			return
		}
		for _, r.Namespace = range o.Namespaces {
			rules = append(rules, r)
		}
	}
	for _, kind := range snapshot.Kinds() {
		if kind.ForGateways() && !slices.Contains(o.Features, kind.Feature) {
			add(kind, gatewayRole, o.read(kind))
		}
		if o.Status && kind.HasGatewayStatus() {
			add(kind, gatewayRole, Rule{Why: "The conditions of each " + kind.Name + " of ours.", Resource: kind.Resource + "/status", Verbs: []string{"patch"}})
		}
		if o.Status && o.GatewayServices && (kind.Name == "Service" || kind.Name == "EndpointSlice") {
			add(kind, gatewayServicesRole, Rule{
				Why:      "Only those that a Gateway with spec.infrastructure owns are written; RBAC cannot say so.",
				Resource: kind.Resource, Verbs: []string{"get", "create", "update", "delete"},
			})
		}
	}
	return append(rules, Rule{
		Why:   "The installed release of Gateway API, so that doctor can warn about an unsupported one.",
		Group: "apiextensions.k8s.io", Resource: "customresourcedefinitions", Names: []string{"gatewayclasses.gateway.networking.k8s.io"},
		Verbs: []string{"get"}, role: gatewayRole,
	})
}
