package attach

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/edgepolicy"
)

// identityHeadersOfPath returns the headers in which the path's authentication tells the backend who the user is. It includes policies
// that are currently invalid, because the backend still trusts their headers.
func (st *Stage) identityHeadersOfPath(p *claim.Path) []core.IdentityHeader {
	all := routing.IdentityHeadersOf(p.Filters.List)
	for _, key := range p.Filters.AttachedPolicies().Policies {
		versions := []*edgepolicy.Policy{st.lastGoodPolicies[key]}
		if resolved := st.policies.byKey[key]; resolved != nil {
			versions = append(versions, resolved.newest)
		}
		for _, policy := range slices.Compact(versions) {
			if policy == nil {
				continue
			}
			for _, block := range policy.Blocks {
				all = append(all, routing.IdentityHeadersOf(block.Filters)...)
			}
		}
	}
	return all
}

// TrustedHeaders returns the identity headers that an object sends to each of its backends.
func (st *Stage) TrustedHeaders(e *core.Entry) (all map[core.TrustedHeader]struct{}) {
	if len(e.Protected) == 0 { // None of the object's paths has access control.
		return nil
	}
	// Visit the served version and the newest version. They differ while the newest one is invalid.
	for _, v := range slices.Compact([]*versions.Version{e.Served, e.Newest}) {
		// Add the headers of the configuration's globalAuth for Gateway API routes. An Ingress already has globalAuth among its filters.
		var global []core.IdentityHeader
		if v.HasRules() {
			global = routing.IdentityHeadersOf(st.Restrictions.Checks)
		}
		v.EachBackendPath(func(p *claim.Path) {
			for _, header := range append(st.identityHeadersOfPath(p), global...) {
				collection.Store(&all, core.TrustedHeader{Service: v.ServiceOf(p.Backend), IdentityHeader: header}, struct{}{})
			}
		})
	}
	return all
}
