package rbac

import (
	"slices"

	"headgate/gateway/snapshot"
)

// The permissions for Gateway API have separate roles, so that applying the default roles again does not revoke them.
const (
	gatewayRole         = "gateway-api"
	gatewayServicesRole = "gateway-services"
)

// Optional reports whether headgate can serve Ingresses and write their status without this rule.
func (r Rule) Optional() bool {
	kind, _ := snapshot.KindNamed(r.Kind)
	optionalRoles := []string{apiServersRole, caRole, gatewayRole, gatewayServicesRole}
	return kind.Optional() || slices.Contains(optionalRoles, r.roleSuffix)
}

func (o Options) gatewayRules() (rules []Rule) {
	if !o.GatewayAPI && !o.GatewayServices {
		return nil
	}
	add := func(kind snapshot.Kind, role string, r Rule) {
		r.Group = kind.Group
		r.roleSuffix = role
		if !kind.Namespaced || len(o.Namespaces) == 0 {
			rules = append(rules, r)
			return
		}
		for _, namespace := range o.Namespaces {
			r.Namespace = namespace
			rules = append(rules, r)
		}
	}
	for _, kind := range snapshot.Kinds() {
		// Skip a kind whose feature is in o.Features, because the default roles already have a rule for it.
		if kind.IsNeededForGateways() && !slices.Contains(o.Features, kind.Feature) {
			add(kind, gatewayRole, o.watchRule(kind))
		}
		if o.WritesStatus && kind.HasGatewayStatus() {
			add(kind, gatewayRole, Rule{
				Why: "The conditions of each " + kind.Name + " that headgate handles.", Resource: kind.Resource + "/status", Verbs: []string{"patch"},
			})
		}
		createdForGateways := kind.Name == "Service" || kind.Name == "EndpointSlice"
		if o.WritesStatus && o.GatewayServices && createdForGateways {
			add(kind, gatewayServicesRole, Rule{
				Why:      "These are written only for Gateways with spec.infrastructure. RBAC cannot express that limit.",
				Resource: kind.Resource, Verbs: []string{"get", "create", "update", "delete"},
			})
		}
	}
	return append(rules, Rule{
		Why:   "The installed release of Gateway API, so that doctor can warn about an unsupported one.",
		Group: "apiextensions.k8s.io", Resource: "customresourcedefinitions", Names: []string{"gatewayclasses.gateway.networking.k8s.io"},
		Verbs: []string{"get"}, roleSuffix: gatewayRole,
	})
}
