package compose

import (
	"fmt"
	"slices"

	"headgate/gateway/snapshot"
)

// This file applies ReferenceGrants to the references that name a Service by its DNS name: spec.externalName, and URLs such as
// auth-url. The backendRefs of routes are checked in gateway/source/gatewayapi.

// keyOfGrants stands for the ReferenceGrants of a namespace among the Services that something was built from. No Service has such a key.
func keyOfGrants(namespace string) snapshot.Key {
	return snapshot.Key{Namespace: "#grants", Name: namespace}
}

// takeGrants marks the hosts, policies and upstreams that depend on a changed ReferenceGrant.
func (in *inputs) takeGrants(now []*snapshot.ReferenceGrant) {
	keyOf := func(g *snapshot.ReferenceGrant) snapshot.Key { return g.Key }
	snapshot.EachChange(in.last.ReferenceGrants, now, keyOf, func(key snapshot.Key, _, _ *snapshot.ReferenceGrant) {
		in.dirtyServices[keyOfGrants(key.Namespace)] = struct{}{}
	})
}

// referrer adds the API group to a kind and a namespace.
func referrer(kind, namespace string) snapshot.Referrer {
	from := snapshot.Referrer{Kind: kind, Namespace: namespace}
	for _, k := range snapshot.Kinds() {
		if k.Name == kind {
			from.Group = k.Group
			break
		}
	}
	return from
}

// aliasesIn is the referrer for the ExternalName Services of a namespace.
func aliasesIn(namespace string) snapshot.Referrer {
	return snapshot.Referrer{Kind: "Service", Namespace: namespace}
}

// granted reports whether a Service is in the referrer's namespace, or has been granted to it. The caller must record keyOfGrants.
func (in *inputs) granted(from snapshot.Referrer, service snapshot.Key) bool {
	return from.Namespace == service.Namespace || slices.ContainsFunc(in.last.ReferenceGrants, func(g *snapshot.ReferenceGrant) bool {
		return g.Namespace == service.Namespace && g.Permits(from, "Service", service.Name)
	})
}

// grantMissing explains a refused reference. It does not reveal whether the Service exists.
func grantMissing(service snapshot.Key) string {
	return fmt.Sprintf("Service %s is in another namespace, and upstreams.requireReferenceGrants is on", service)
}

// grantAdvice says how to get a reference permitted.
func grantAdvice(from snapshot.Referrer, service snapshot.Key) string {
	return fmt.Sprintf("create a ReferenceGrant in namespace %s from {group: %q, kind: %s, namespace: %s} to Service %s",
		service.Namespace, from.Group, from.Kind, from.Namespace, service.Name)
}

// uninvitedTarget returns the Service at the end of a chain of ExternalName Services, if the chain enters another namespace
// without a ReferenceGrant.
func (h *hostBuild) uninvitedTarget(key snapshot.Key) (target snapshot.Key, uninvited bool) {
	for range snapshot.MaxAliases {
		alias := h.inputs.services[key]
		if alias == nil || alias.Type != snapshot.ServiceExternalName {
			break
		}
		h.seenServices = append(h.seenServices, keyOfName(alias.ExternalHost()))
		next, meant := h.serviceMeantBy(alias.ExternalHost())
		if !meant {
			return key, false // the chain ends outside the cluster
		}
		h.seenServices = append(h.seenServices, next, keyOfGrants(next.Namespace))
		uninvited = uninvited || !h.inputs.granted(aliasesIn(key.Namespace), next)
		key = next
	}
	return key, uninvited
}
