package routing

import (
	"net/netip"

	"headgate/config"
	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/foreign"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
)

// adoptedGateways converts the "gateways" list of the configuration. That list names Gateways that were written for another controller, and
// that headgate serves ("adopts") without changing them.
func adoptedGateways(c config.Config) (list []gatewayapi.Adopted) {
	for _, g := range c.Gateways {
		list = append(list, gatewayapi.Adopted{
			Key:       parseObjectKeys(g.Name)[0], // parseObjectKeys returns one key for each "namespace/name" that it is given
			Addresses: g.Addresses,
			// Shadow means that the other controller still serves the Gateway too.
			Shadow: g.Shadow,
			// ExposesIngresses means that an address of this Gateway also serves the Ingresses, although their status does not list that address.
			ExposesIngresses: c.ExposesIngresses(g),
		})
	}
	return list
}

// exclusiveAddresses returns the Gateways that own each exclusive address, or nil if there is no such address. Ingresses and other
// Gateways are not served on an exclusive address.
func exclusiveAddresses(c config.Config) map[netip.Addr][]snapshot.Key {
	owners := map[netip.Addr][]snapshot.Key{}
	for _, g := range c.Gateways {
		if !g.Exclusive {
			continue
		}
		for _, address := range g.Addresses {
			owners[address] = append(owners[address], parseObjectKeys(g.Name)...)
		}
	}
	if len(owners) == 0 {
		return nil
	}
	return owners
}

// AdoptedGatewayKeys returns the namespace and name of each Gateway that the configuration adopts from another product.
func AdoptedGatewayKeys(c config.Config) (keys []snapshot.Key) {
	for _, g := range adoptedGateways(c) {
		keys = append(keys, g.Key)
	}
	return keys
}

// topLevelPolicies converts the top-level "policies" list of the configuration.
//
// An entry can replace another product's access control, such as a Traefik Middleware. If the entry has neither namespaces nor targets, it
// applies to every object that references that Middleware (AppliesWhereReferenced). This rule holds only for the top-level list. In the
// policy list of an Ingress class, such an entry applies to the whole class.
func topLevelPolicies(c config.Config) []edgepolicy.Default {
	list := defaultPolicies(c.Policies)
	for i, d := range list {
		list[i].AppliesWhereReferenced = len(d.Replaces) > 0 && len(d.Namespaces) == 0 && len(d.Targets) == 0
	}
	return list
}

// defaultPolicies parses policy entries of the configuration. Each entry attaches an EdgePolicy to routes without editing the routes.
// EdgePolicy is headgate's custom resource for access control.
func defaultPolicies(entries []config.DefaultPolicy) (list []edgepolicy.Default) {
	for _, p := range entries {
		// Use is the "namespace/name" of the EdgePolicy.
		d := edgepolicy.Default{Policy: parseObjectKeys(p.Use)[0], Namespaces: p.Namespaces}
		for _, target := range p.Targets {
			d.Targets = append(d.Targets, claim.ParseTarget(target))
		}
		// Each item names an object or annotation of the other product. The fingerprint identifies the version of its rules that the
		// administrator has confirmed.
		for _, r := range p.Replaces {
			object := claim.ParseTarget(r.Object).Object
			d.Replaces = append(d.Replaces, claim.Replaced{Object: object, Annotation: r.Annotation, Fingerprint: r.Fingerprint})
		}
		list = append(list, d)
	}
	return list
}

// foreignMappings collects the policy entries that can stand in for another product's access control: entries with "targets" or
// "replaces".
func foreignMappings(c config.Config) foreign.Mappings {
	// Adopting reports whether headgate serves objects that were written for another controller. With FollowOldGateway, routes fail closed if
	// somebody edits the old gateway's access rules in a way that headgate cannot apply.
	m := foreign.Mappings{ServesForeignObjects: c.Adopting(), FollowOldGateway: c.FollowOldGateway}
	for _, d := range topLevelPolicies(c) {
		if len(d.Targets) > 0 || len(d.Replaces) > 0 {
			m.Entries = append(m.Entries, d)
		}
	}
	return m
}
