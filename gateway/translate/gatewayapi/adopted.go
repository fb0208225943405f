package gatewayapi

import (
	"net/netip"
	"slices"
	"strconv"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/foreign"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Adopted describes a Gateway that headgate serves because headgate.yaml lists it, even if its GatewayClass belongs to another
// controller. That lets an administrator migrate from another gateway product without editing the cluster's objects.
type Adopted struct {
	Key snapshot.Key `json:"Key"`
	// Addresses replace the Gateway's own address settings, which were written for the other controller.
	Addresses []netip.Addr `json:"Addresses"`
	// Shadow is true while the other controller still serves the Gateway and writes its status. headgate then writes no status for it.
	Shadow bool `json:"Shadow,omitempty"`
	// ExposesIngresses causes a warning. It is set if clients can also reach the Ingresses at one of Addresses. That may be unintended,
	// because the status of the Ingresses does not list that address.
	ExposesIngresses bool `json:"ExposesIngresses,omitempty"`
}

// NoController is the controller name in the status entries for a Gateway with Shadow set. Commands show such entries, but the daemon never
// writes them to the cluster.
const NoController gatewayv1.GatewayController = ""

func (settings Source) findAdopted(key snapshot.Key) *Adopted {
	if at := slices.IndexFunc(settings.Adopted, func(a Adopted) bool { return a.Key == key }); at >= 0 {
		return &settings.Adopted[at]
	}
	return nil
}

// adopted is nil for an ordinary Gateway.
//
// The result is never the name of another product's controller. That controller may still serve other Gateways, and headgate must not
// touch the status entries that it writes for them.
func (settings Source) controllerOf(class *snapshot.GatewayClass, adopted *Adopted) gatewayv1.GatewayController {
	switch {
	case adopted != nil && adopted.Shadow, len(settings.ControllerNames) == 0:
		return NoController
	case settings.controls(class):
		return class.Spec.ControllerName
	}
	return gatewayv1.GatewayController(settings.ControllerNames[0])
}

func (g *gateway) adoptAddresses(adopted *Adopted) *claim.Addresses {
	out := &claim.Addresses{Field: "spec.addresses", Labels: g.gatewayObject.Labels}
	out.AddressWish.Wanted = adopted.Addresses
	if adopted.ExposesIngresses {
		g.claim.Problems = append(g.claim.Problems, g.claim.Warning(out.Field, problem.DoubtfulInput,
			"its addresses also serve Ingresses and other Gateways, which may be private; write exclusive: true in its entry of gateways "+
				"in headgate.yaml, or add the addresses to publish.addresses to share them on purpose"))
	}
	// The Gateway may keep the addresses in its status, but only if headgate has assigned them.
	if g.gatewayObject.Status.WrittenByHeadgate {
		out.Status = g.gatewayObject.Status
		out.Status.HasHostname = false
	}
	return out
}

func (r *route) onlyShadowed() bool {
	for _, b := range r.bindings {
		if b.controller != NoController {
			return false
		}
	}
	return len(r.bindings) > 0
}

// configuredPolicies lists the EdgePolicies that headgate.yaml attaches to a whole object.
//
// A policy can also target one "section", which is a rule or a listener. sections has the names of the object's sections. If a policy
// targets any other name, it applies to the whole object. So renaming the rule "admin" does not remove that rule's protection.
func (l *lookup) configuredPolicies(object claim.Key, sections []string) []claim.PolicyRef {
	return l.index.foreign.mappings.Entries.RefsForSections(object, func(section string) bool {
		return section == "" || !slices.Contains(sections, section)
	})
}

func (l *lookup) configuredSectionPolicies(object claim.Key, names ...string) []claim.PolicyRef {
	return l.index.foreign.mappings.Entries.RefsForSections(object, func(section string) bool {
		return section != "" && slices.Contains(names, section)
	})
}

func (r *route) ruleNamesAndIndexes() []string {
	names := r.ruleNames()
	ruleCount := len(names)
	for i := range ruleCount {
		names = append(names, strconv.Itoa(i))
	}
	return names
}

func (l *lookup) replaceForeign(findings []foreign.Finding, aliases foreign.TargetAliases) ([]foreign.Finding, []claim.PolicyRef) {
	if len(findings) == 0 {
		return nil, nil
	}
	l.dependOn(queryForeignObjects, snapshot.Key{})
	return foreign.Mapper{Mappings: l.index.foreign.mappings, Objects: l.index.foreign.objects}.Replace(findings, aliases)
}

func classKey(g *snapshot.Gateway) claim.Key {
	return keyOf(KindGatewayClass, snapshot.Key{Name: string(g.Spec.GatewayClassName)})
}
