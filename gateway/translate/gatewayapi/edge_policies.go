package gatewayapi

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// policiesOn lists the policies that a version of an object names in its annotations.
func policiesOn(key claim.Key, o snapshot.Object) []claim.PolicyRef {
	marks := writtenMarks(o)
	refs := edgepolicy.Named(key, marks.Annotations)
	if marks.Labels[snapshot.PoliciesAnnotation] != "" {
		refs = append(refs, edgepolicy.Misplaced(key, "metadata.labels"))
	}
	if g, is := o.(*snapshot.Gateway); is && g.Spec.Infrastructure != nil && g.Spec.Infrastructure.Annotations[snapshot.PoliciesAnnotation] != "" {
		refs = append(refs, edgepolicy.Misplaced(key, "spec.infrastructure.annotations"))
	}
	return refs
}

// withDraftPolicies adds those that only the draft of the object names.
func withDraftPolicies(key claim.Key, o snapshot.Object) []claim.PolicyRef {
	refs := policiesOn(key, o)
	if draft := o.Metadata().Draft; draft != nil {
		return append(refs, slices.DeleteFunc(policiesOn(key, draft), func(ref claim.PolicyRef) bool { return slices.Contains(refs, ref) })...)
	}
	return refs
}

// readPolicies gives each listener the policies of the Gateway, and then those of its ListenerSet. For each of the two, those of
// the configuration come before those that the object names.
func (g *gateway) readPolicies(l *lookup) {
	g.claim.Policies = slices.Concat(l.configuredFor(classKey(g.gateway), nil), g.configured(l), withDraftPolicies(g.key(), g.gateway))
	for _, p := range g.members {
		refs := g.claim.Policies
		if p != g.parent {
			p.claim.Policies = slices.Concat(p.configured(l), withDraftPolicies(p.key(), find(l.index.last.ListenerSets, p.key().Key)))
			refs = slices.Concat(refs, p.claim.Policies)
		}
		for _, one := range p.listeners {
			one.policies = refs
			if own := l.configuredForSection(p.key(), string(one.spec.Name)); own != nil {
				one.policies = slices.Concat(refs, own)
			}
		}
	}
}

// configured lists the policies that the configuration attaches to all listeners of a Gateway or ListenerSet.
func (p *parent) configured(l *lookup) []claim.PolicyRef {
	var names []string
	for _, one := range p.listeners {
		names = append(names, string(one.spec.Name))
	}
	return append(l.configuredFor(p.key(), names), p.replacements...)
}

// lacksPolicy reports whether a problem of a route makes ResolvedRefs false. gateway/compose looks policies up.
func lacksPolicy(p *problem.Problem) bool {
	switch p.Reason {
	case problem.PolicyNotFound, problem.PolicyNotShared, problem.PolicyNotReady, problem.InvalidPolicy, problem.PathNotDelegated,
		problem.MappingNotConfirmed:
		return true
	case problem.ClosedForProtection:
		return p.Object.Kind != KindHTTPRoute && p.Object.Kind != KindGRPCRoute
	default:
		return false
	}
}
