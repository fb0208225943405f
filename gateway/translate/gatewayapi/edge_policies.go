package gatewayapi

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// policiesOn lists the EdgePolicies that an object references in its annotation. If the reference was put into the labels or into
// spec.infrastructure by mistake, the list gets an entry that marks it as misplaced, so that it is not silently ignored.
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

// withDraftPolicies lists the policies of an object and of its draft. While a manifest has a mistake, its last good version is served,
// and the draft is the readable part of the new version. A policy that only the draft references must apply too.
func withDraftPolicies(key claim.Key, o snapshot.Object) []claim.PolicyRef {
	refs := policiesOn(key, o)
	if draft := o.Metadata().Draft; draft != nil {
		return append(refs, slices.DeleteFunc(policiesOn(key, draft), func(ref claim.PolicyRef) bool { return slices.Contains(refs, ref) })...)
	}
	return refs
}

// readPolicies sets the EdgePolicies of each listener. The order is: the Gateway's policies, the ListenerSet's, and the listener's own.
// Within the first two groups, policies from headgate.yaml come before policies from annotations.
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

// configured lists the policies that headgate.yaml attaches to all listeners of a Gateway or ListenerSet.
func (p *parent) configured(l *lookup) []claim.PolicyRef {
	var names []string
	for _, one := range p.listeners {
		names = append(names, string(one.spec.Name))
	}
	return append(l.configuredFor(p.key(), names), p.replacements...)
}

// lacksPolicy reports whether a problem means that a route's policy is unavailable, which makes the ResolvedRefs condition false.
// These problems come from gateway/compose, which resolves the policy references after this package has run.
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
