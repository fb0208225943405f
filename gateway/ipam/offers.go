package ipam

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// HasAutomaticPool reports whether some address pool would assign an IP address to the object without being requested by name. The function
// does not check whether that pool has a free address.
//
// If the object's Namespace has not been loaded, its labels are unknown. A pool with namespace selectors is then assumed to match.
func (in *Input) HasAutomaticPool(object *claim.Claim) bool {
	return in.hasPoolFor(object, func(p *Pool) bool { return !p.Manual })
}

// HasRestrictedPool is like HasAutomaticPool, for the pools that select only some objects.
func (in *Input) HasRestrictedPool(object *claim.Claim) bool {
	return in.hasPoolFor(object, func(p *Pool) bool { return !p.Manual && p.isRestricted() })
}

func (in *Input) hasPoolFor(object *claim.Claim, counts func(*Pool) bool) bool {
	// checkPoolAccess reads only namespaceLabels, so an otherwise empty allocator is enough.
	a := &allocator{namespaceLabels: map[string]map[string]string{}}
	index, labelsKnown := slices.BinarySearchFunc(in.Namespaces, snapshot.Key{Name: object.Meta.Namespace}, (*snapshot.Namespace).Compare)
	if labelsKnown {
		a.namespaceLabels[object.Meta.Namespace] = in.Namespaces[index].Labels
	}
	return slices.ContainsFunc(in.Pools, func(p Pool) bool {
		if !counts(&p) {
			return false
		}
		if !labelsKnown && len(p.NamespaceSelectors) > 0 {
			return true
		}
		return a.checkPoolAccess(&p, &request{Claim: object}) == nil
	})
}
