package ipam

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// HasAutomaticPool reports whether some address pool would assign an IP address to the object without being requested by name.
// It does not check whether that pool has a free address.
//
// If the object's Namespace has not been loaded, its labels are unknown. A pool with namespace selectors is then assumed to match.
func (in *Input) Offers(c *claim.Claim) bool {
	a := &allocator{namespaces: map[string]map[string]string{}}
	at, known := slices.BinarySearchFunc(in.Namespaces, snapshot.Key{Name: c.Meta.Namespace}, (*snapshot.Namespace).Compare)
	if known {
		a.namespaces[c.Meta.Namespace] = in.Namespaces[at].Labels
	}
	return slices.ContainsFunc(in.Pools, func(p Pool) bool {
		return !p.Manual && (!known && len(p.NamespaceSelectors) > 0 || a.admits(&p, &request{Claim: c}) == nil)
	})
}
