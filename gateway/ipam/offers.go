package ipam

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// Offers reports whether a pool would give the claim an address without being asked by name, full or not. A pool that selects by
// the labels of a namespace that has not been read may do so.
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
