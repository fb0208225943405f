package gatewayapi

import (
	"net/netip"
	"slices"
	"strconv"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/foreign"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Adopted is a Gateway that is served because the configuration names it, whatever controller its class has.
type Adopted struct {
	Key snapshot.Key `json:"Key"`
	// Addresses replace all that the Gateway says about its addresses, which was written for the other controller.
	Addresses []netip.Addr `json:"Addresses"`
	// Shadow is set while the other controller still serves the Gateway, and writes its status.
	Shadow bool `json:"Shadow,omitempty"`
	// ExposesIngresses is set if the addresses also serve Ingresses, and the administrator may not expect that.
	ExposesIngresses bool `json:"ExposesIngresses,omitempty"`
}

// NoController is the controller in the status entries for a shadowed Gateway. Such entries are shown by commands, but never written.
const NoController gatewayv1.GatewayController = ""

// adopted returns nil for a Gateway that the configuration does not name.
func (s Source) adopted(key snapshot.Key) *Adopted {
	if at := slices.IndexFunc(s.Adopted, func(a Adopted) bool { return a.Key == key }); at >= 0 {
		return &s.Adopted[at]
	}
	return nil
}

// controllerOf returns the name under which headgate writes the status for a Gateway. For an adopted one that is never the name of the
// other controller, whose entries for its other Gateways must be left alone.
func (s Source) controllerOf(class *snapshot.GatewayClass, adopted *Adopted) gatewayv1.GatewayController {
	switch {
	case adopted != nil && adopted.Shadow, len(s.ControllerNames) == 0:
		return NoController
	case s.controls(class):
		return class.Spec.ControllerName
	}
	return gatewayv1.GatewayController(s.ControllerNames[0])
}

// adoptAddresses is readAddresses for an adopted Gateway.
func (g *gateway) adoptAddresses(adopted *Adopted) *claim.Addresses {
	out := &claim.Addresses{Field: "spec.addresses", Labels: g.gateway.Labels}
	out.Wanted = adopted.Addresses
	if adopted.ExposesIngresses {
		g.claim.Problems = append(g.claim.Problems, g.claim.Warning(out.Field, problem.DoubtfulInput,
			"its addresses also serve Ingresses and other Gateways, which may be private; write exclusive: true in its entry of gateways "+
				"in headgate.yaml, or add the addresses to publish.addresses to share them on purpose"))
	}
	if g.gateway.Status.Ours { // the addresses of the other controller are no lease
		out.Status = g.gateway.Status
		out.Status.Named = false
	}
	return out
}

// onlyShadowed reports whether all Gateways of a route are shadowed.
func (t *route) onlyShadowed() bool {
	return len(t.bindings) > 0 && !slices.ContainsFunc(t.bindings, func(b binding) bool { return b.controller != NoController })
}

// configuredFor lists the policies that the configuration attaches to an object as a whole. A target with a section that the object
// lacks counts for the whole object, so that renaming a rule or a listener does not remove its protection.
func (l *lookup) configuredFor(object claim.Key, sections []string) []claim.PolicyRef {
	return edgepolicy.Targeting(l.index.foreign.mappings.Entries, func(t claim.Target) bool {
		return t.Object == object && (t.Section == "" || !slices.Contains(sections, t.Section))
	})
}

// configuredForSection lists the policies that the configuration attaches to one rule or listener, under any of its names.
func (l *lookup) configuredForSection(object claim.Key, names ...string) []claim.PolicyRef {
	return edgepolicy.Targeting(l.index.foreign.mappings.Entries, func(t claim.Target) bool {
		return t.Object == object && t.Section != "" && slices.Contains(names, t.Section)
	})
}

// ruleSections lists the names and indexes by which a target can select a rule.
func (t *route) ruleSections() []string {
	names := t.ruleNames()
	for i := range len(names) {
		names = append(names, strconv.Itoa(i))
	}
	return names
}

// replaceForeign applies the mappings of the configuration.
func (l *lookup) replaceForeign(findings []foreign.Finding, at foreign.Place) ([]foreign.Finding, []claim.PolicyRef) {
	if len(findings) == 0 {
		return nil, nil
	}
	l.dependOn(foreignObjects, snapshot.Key{})
	return foreign.Mapper{Mappings: l.index.foreign.mappings, Objects: l.index.foreign.objects}.Replace(findings, at)
}

func classKey(g *snapshot.Gateway) claim.Key {
	return keyOf(KindGatewayClass, snapshot.Key{Name: string(g.Spec.GatewayClassName)})
}
