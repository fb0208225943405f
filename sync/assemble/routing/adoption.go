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
// Each entry attaches a policy to routes, which it selects by "namespaces" or "targets". With "replaces", the policy stands in for another
// product's access control, such as a Traefik Middleware. If such an entry selects no routes itself, it applies to every object that
// references that Middleware. (In the policy list of an Ingress class, it would apply to the whole class instead.)
func topLevelPolicies(c config.Config) []edgepolicy.Default {
	list := defaultPolicies(c.Policies)
	for i, entry := range list {
		selectsRoutes := len(entry.Namespaces) > 0 || len(entry.Targets) > 0
		list[i].AppliesWhereReferenced = len(entry.Replaces) > 0 && !selectsRoutes
	}
	return list
}

// defaultPolicies parses policy entries of the configuration. Each entry attaches an EdgePolicy to routes without editing the routes.
// EdgePolicy is headgate's custom resource for access control.
func defaultPolicies(entries []config.DefaultPolicy) (list []edgepolicy.Default) {
	for _, entry := range entries {
		// Use is the "namespace/name" of the EdgePolicy.
		parsed := edgepolicy.Default{Policy: parseObjectKeys(entry.Use)[0], Namespaces: entry.Namespaces}
		for _, target := range entry.Targets {
			parsed.Targets = append(parsed.Targets, claim.ParseTarget(target))
		}
		// Each item names an object or annotation of the other product. The fingerprint identifies the version of its rules that the
		// administrator has confirmed.
		for _, r := range entry.Replaces {
			object := claim.ParseTarget(r.Object).Object
			parsed.Replaces = append(parsed.Replaces, claim.Replaced{Object: object, Annotation: r.Annotation, Fingerprint: r.Fingerprint})
		}
		list = append(list, parsed)
	}
	return list
}

// foreignMappings collects the policy entries that can stand in for another product's access control: entries with "targets" or
// "replaces".
func foreignMappings(c config.Config) foreign.Mappings {
	m := foreign.Mappings{
		ServesForeignObjects: c.Adopting(),
		// With this setting, routes fail closed if somebody edits the other product's access rules in a way that headgate cannot apply.
		FollowOldGateway: c.FollowOldGateway,
	}
	for _, entry := range topLevelPolicies(c) {
		if len(entry.Targets) > 0 || len(entry.Replaces) > 0 {
			m.Entries = append(m.Entries, entry)
		}
	}
	return m
}
