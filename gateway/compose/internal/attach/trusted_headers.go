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

// identityHeadersOfPath also counts policies that are broken at the moment, because the backend still trusts their headers.
func (st *Stage) identityHeadersOfPath(p *claim.Path) []core.IdentityHeader {
	all := routing.IdentityHeadersOf(p.Filters.List)
	for _, key := range p.Filters.OfPolicies().Policies {
		versions := []*edgepolicy.Policy{st.lastPolicies[key]}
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
	if len(e.Protected) == 0 {
		return nil
	}
	for _, v := range slices.Compact([]*versions.Version{e.Served, e.Newest}) {
		var global []core.IdentityHeader // an Ingress has globalAuth among its own filters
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
