package gatewayapi

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// This file collects the references to EdgePolicies, headgate's resource for settings such as authentication and rate limits. A
// policy is attached by an annotation on the object, or by an entry in the configuration file headgate.yaml. The references are stored
// in the object's claim, which is its translated form, and are resolved later.

// annotatedPolicies lists the EdgePolicies that an object references in its annotation. If the reference was put into the labels or into
// spec.infrastructure by mistake, the list gets an entry that marks it as misplaced, so that it is not silently ignored.
func annotatedPolicies(key claim.Key, obj snapshot.Object) []claim.PolicyRef {
	metadata := labelsAndAnnotationsOf(obj) // the labels and annotations
	refs := edgepolicy.RefsFromAnnotations(key, metadata.Annotations)
	if metadata.Labels[snapshot.PoliciesAnnotation] != "" {
		refs = append(refs, edgepolicy.MisplacedRef(key, "metadata.labels"))
	}
	g, isGateway := obj.(*snapshot.Gateway)
	if isGateway && g.Spec.Infrastructure != nil && g.Spec.Infrastructure.Annotations[snapshot.PoliciesAnnotation] != "" {
		refs = append(refs, edgepolicy.MisplacedRef(key, "spec.infrastructure.annotations"))
	}
	return refs
}

// withDraftPolicies lists the policies of an object and of its draft. While a manifest has a mistake, its last good version is served,
// and the draft is the readable part of the new version. A policy that only the draft references must apply too.
func withDraftPolicies(key claim.Key, obj snapshot.Object) []claim.PolicyRef {
	refs := annotatedPolicies(key, obj)
	if draft := obj.Metadata().Draft; draft != nil {
		alreadyListed := func(ref claim.PolicyRef) bool { return slices.Contains(refs, ref) }
		onlyInDraft := slices.DeleteFunc(annotatedPolicies(key, draft), alreadyListed)
		return append(refs, onlyInDraft...)
	}
	return refs
}

// attachListenerPolicies sets the EdgePolicies of each listener.
// The order is: the Gateway's policies, the ListenerSet's, and the listener's own.
// Within the first two groups, policies from headgate.yaml come before policies from annotations.
// The Gateway's policies begin with those of its GatewayClass. l gives access to the configuration and to other objects.
func (g *gateway) attachListenerPolicies(l *lookup) {
	classPolicies := l.configuredPolicies(classKey(g.gatewayObject), nil) // nil, because a GatewayClass has no listener names
	g.claim.Policies = slices.Concat(classPolicies, g.policiesFromConfig(l), withDraftPolicies(g.key(), g.gatewayObject))
	// The members are the Gateway itself (g.parent) and its ListenerSets.
	for _, member := range g.members {
		refs := g.claim.Policies
		if member != g.parent {
			listenerSet := find(l.index.latestSnapshot.ListenerSets, member.key().Key)
			member.claim.Policies = slices.Concat(member.policiesFromConfig(l), withDraftPolicies(member.key(), listenerSet))
			refs = slices.Concat(refs, member.claim.Policies)
		}
		for _, lis := range member.listeners {
			lis.policies = refs
			if listenerPolicies := l.configuredSectionPolicies(member.key(), string(lis.spec.Name)); listenerPolicies != nil {
				lis.policies = slices.Concat(refs, listenerPolicies)
			}
		}
	}
}

// policiesFromConfig lists the policies that headgate.yaml attaches to all listeners of a Gateway or ListenerSet.
func (p *parent) policiesFromConfig(l *lookup) []claim.PolicyRef {
	var names []string
	for _, lis := range p.listeners {
		names = append(names, string(lis.spec.Name))
	}
	// p.replacementPolicies are the policies that stand in for annotations of other gateway products.
	return append(l.configuredPolicies(p.key(), names), p.replacementPolicies...)
}

// lacksPolicy reports whether a problem means that a route's policy is unavailable, which makes the ResolvedRefs condition false.
// These problems come from gateway/compose, which resolves the policy references after this package has run.
func lacksPolicy(p *problem.Problem) bool {
	switch p.Reason {
	case problem.PolicyNotFound, problem.PolicyNotShared, problem.PolicyNotReady, problem.InvalidPolicy, problem.PathNotDelegated,
		problem.MappingNotConfirmed:
		return true
	case problem.ClosedForProtection:
		// On a TCP, UDP or TLS route, this means that the policy needs HTTP requests, which the gateway does not see there.
		return p.Object.Kind != KindHTTPRoute && p.Object.Kind != KindGRPCRoute
	default:
		return false
	}
}
