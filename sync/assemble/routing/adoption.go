package routing

import (
	"net/netip"
	"slices"

	"headgate/config"
	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/foreign"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
)

func adoptedGateways(c config.Config) (list []gatewayapi.Adopted) {
	for _, g := range c.Gateways {
		list = append(list, gatewayapi.Adopted{
			Key:              parseObjectKeys(g.Name)[0],
			Addresses:        g.Addresses,
			Shadow:           g.Shadow,
			ExposesIngresses: c.ExposesIngresses(g),
		})
	}
	return list
}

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
// If an entry with "replaces" selects no routes itself, it applies to every object that references the replaced object. (In the policy list
// of an Ingress class, it would apply to the whole class instead.)
func topLevelPolicies(c config.Config) []edgepolicy.Default {
	list := defaultPolicies(c.Policies)
	for i, entry := range list {
		selectsRoutes := len(entry.Namespaces) > 0 || len(entry.Targets) > 0
		list[i].AppliesWhereReferenced = len(entry.Replaces) > 0 && !selectsRoutes
	}
	return list
}

func defaultPolicies(entries []config.DefaultPolicy) (list []edgepolicy.Default) {
	for _, entry := range entries {
		parsed := edgepolicy.Default{Policy: parseObjectKeys(entry.Use)[0], Namespaces: entry.Namespaces}
		for _, target := range entry.Targets {
			parsed.Targets = append(parsed.Targets, claim.ParseTarget(target))
		}
		for _, r := range entry.Replaces {
			object := claim.ParseTarget(r.Object).Object
			parsed.Replaces = append(parsed.Replaces, claim.Replaced{Object: object, Annotation: r.Annotation, Fingerprint: r.Fingerprint})
		}
		list = append(list, parsed)
	}
	return list
}

func foreignMappings(c config.Config) foreign.Mappings {
	entries := slices.DeleteFunc(topLevelPolicies(c), func(entry edgepolicy.Default) bool {
		return len(entry.Targets) == 0 && len(entry.Replaces) == 0
	})
	return foreign.Mappings{Entries: foreign.NewEntries(entries), ServesForeignObjects: c.Adopting(), FollowOldGateway: c.FollowOldGateway}
}

// namespacePolicies leaves out the entries that select no namespace, because each route is compared with the whole list.
func namespacePolicies(c config.Config) []edgepolicy.Default {
	return slices.DeleteFunc(topLevelPolicies(c), func(entry edgepolicy.Default) bool { return !entry.SelectsNamespaces() })
}
