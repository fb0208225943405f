package gatewayapi

import (
	"maps"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
)

// maxAncestors is Gateway API's limit for status.ancestors of a policy. The ancestors of a BackendTLSPolicy are the Gateways that use it.
const maxAncestors = 16

// serviceUse says that a route leads from a Gateway to a Service.
type serviceUse struct {
	service, gateway snapshot.Key
}

// updateServiceUses counts references from a Gateway's routes to a Service. delta is 1 to add the uses, or -1 to remove them. The status of
// a BackendTLSPolicy lists the Gateways that use its Services, so the function also marks those statuses as stale.
func (r *reader) updateServiceUses(uses []serviceUse, delta int) {
	for _, use := range uses {
		if r.gatewayRefsByService[use.service] == nil {
			r.gatewayRefsByService[use.service] = map[snapshot.Key]int{}
		}
		counts := r.gatewayRefsByService[use.service]
		counts[use.gateway] += delta
		if counts[use.gateway] == 0 {
			delete(counts, use.gateway)
		}
		if len(counts) == 0 {
			delete(r.gatewayRefsByService, use.service)
		}
		// Invalidate whatever depends on "the Gateways that use this Service".
		r.markChanged(queryGatewaysOfService, use.service)
	}
}

// updateBackendTLSPolicyStatus computes the status of a BackendTLSPolicy. The status has one entry for each headgate Gateway that routes
// to one of the policy's Services. A policy without such a Gateway gets no status.
func (r *reader) updateBackendTLSPolicyStatus(key snapshot.Key) {
	// deps records what this function reads, so that the function runs again when any of that changes. deps.dependent is the policy's key.
	deps := r.newLookup(keyOf(KindBackendTLSPolicy, key))
	policy := find(r.latestSnapshot.BackendTLSPolicies, key) // from the latest snapshot of the cluster; nil if the policy was deleted
	ancestors := map[snapshot.Key]int{}                      // used as a set of Gateways; the counts do not matter here
	for _, service := range targetedServices(policy) {
		deps.dependOn(queryGatewaysOfService, service)
		maps.Copy(ancestors, r.gatewayRefsByService[service])
	}
	// The policy is unused or deleted, so withdraw its problems and its status.
	if len(ancestors) == 0 {
		r.publish(deps.dependent, nil)
		r.statuses.policies.set(key, nil)
		return
	}
	conditions, problems := policyConditions(deps, policy)
	for i := range conditions {
		conditions[i].ObservedGeneration = policy.Generation
	}
	status := &Status[gatewayv1.PolicyStatus]{Meta: &policy.Meta}
	gateways := slices.SortedFunc(maps.Keys(ancestors), snapshot.Key.Compare)
	for _, gateway := range gateways[:min(len(gateways), maxAncestors)] {
		status.Status.Ancestors = append(status.Status.Ancestors, gatewayv1.PolicyAncestorStatus{
			AncestorRef: refToGateway(gateway), ControllerName: r.gateways[gateway].controller, Conditions: conditions,
		})
	}
	// The claim (the translated form of an object) carries the policy's problems. During a migration, another controller may still write the
	// status of a Gateway, and the Gateway's entry then has the name NoController. If that is true of all entries, the claim is marked as
	// Shadow, so that headgate writes nothing about the policy to the cluster.
	policyClaim := newClaim(KindBackendTLSPolicy, &policy.Meta)
	policyClaim.Problems = problems
	isControlledByHeadgate := func(a gatewayv1.PolicyAncestorStatus) bool { return a.ControllerName != NoController }
	policyClaim.Shadow = !slices.ContainsFunc(status.Status.Ancestors, isControlledByHeadgate)
	r.publish(deps.dependent, policyClaim)
	r.statuses.policies.set(key, status)
}
