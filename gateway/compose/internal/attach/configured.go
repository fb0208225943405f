package attach

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/foreign"
	"headgate/gateway/snapshot"
)

// The configuration can attach a policy to objects that do not name it, in place of another product's access control. The sources do
// that for Ingresses, routes and Gateways. This file does it for Services, and checks the fingerprints of all replaced objects.

// takeForeignObjects has all objects settled again if a fingerprint has begun or ceased to match. That is rare.
func (st *Stage) takeForeignObjects(s *snapshot.Snapshot) {
	objects, changed := st.Inputs.Foreign.Update(s)
	st.Inputs.Foreign = objects
	if st.Options.Mappings.Following && (changed || !foreign.SameOriginals(st.Inputs.Last, s)) {
		st.followEdits(s)
	}
	if !changed || !st.Options.Mappings.Adopting {
		return
	}
	for _, service := range s.Services {
		if len(service.Foreign) > 0 { // its annotations may refer to the objects
			st.Inputs.DirtyServices[service.Key] = struct{}{}
		}
	}
	for confirmed, before := range st.policies.mismatches {
		if objects.Verify(confirmed) != before {
			st.policies.mismatches = nil
			st.unsettleAll()
			return
		}
	}
}

// followEdits looks for edits of the old gateway's objects that must close copies or adopted Ingresses.
func (st *Stage) followEdits(s *snapshot.Snapshot) {
	edits := foreign.Follow(s, st.Inputs.Foreign, st.Options.Mappings.Entries)
	if !edits.ClosesTheSame(st.edits) {
		st.unsettleAll()
	}
	st.edits = edits
	st.AllProblems.Set("old gateway", "", edits.Problems)
}

func (st *Stage) unsettleAll() {
	for _, e := range st.Inputs.Entries {
		st.Inputs.Unsettled[e] = struct{}{}
	}
}

// mismatch says why the foreign objects that a policy replaces are not what was confirmed, or returns "".
func (st *Stage) mismatch(ref claim.PolicyRef) string {
	if ref.Replaces == "" {
		return ref.Unfollowed
	}
	why, known := st.policies.mismatches[ref.Replaces]
	if !known {
		why = st.Inputs.Foreign.Verify(ref.Replaces)
		collection.Store(&st.policies.mismatches, ref.Replaces, why)
	}
	return why
}

// needsNoPolicy reports whether a reference only confirms that foreign objects can be left out, and they are still what was confirmed.
func (st *Stage) needsNoPolicy(ref claim.PolicyRef) bool {
	return ref.Key == snapshot.Key{} && ref.Invalid == "" && st.mismatch(ref) == ""
}

// policiesOfBackends returns the policies that the configuration attaches to the Services of a version, or nil if there are none.
func (st *Stage) policiesOfBackends(v *versions.Version) (byService map[snapshot.Key][]claim.PolicyRef) {
	if len(st.Options.Mappings.Entries) == 0 {
		return nil
	}
	services := backendServices(v.Claim)
	for _, s := range v.Streams {
		if s.On == claim.OnGateway {
			for _, b := range s.Backends {
				services = append(services, v.ServiceOf(b.Backend))
			}
		}
	}
	for _, service := range services {
		key := claim.Key{Kind: "Service", Key: service}
		if refs := edgepolicy.Targeting(st.Options.Mappings.Entries, func(t claim.Target) bool { return t.Object == key }); refs != nil {
			collection.Store(&byService, service, refs)
		}
	}
	return byService
}

// withBackendPolicies adds the policies of a path's Service to its filters. They come last, because they are nearest to the backend.
func (a *attacher) withBackendPolicies(p *claim.Path) *claim.Filters {
	refs := a.ofBackends[a.v.ServiceOf(p.Backend)]
	if refs == nil {
		return p.Filters
	}
	filters := *p.Filters
	filters.Policies = slices.Concat(filters.Policies, refs)
	return &filters
}

// policiesOfStream lists the policies of all Services of a stream.
func (a *attacher) policiesOfStream(s *claim.Stream) (refs []claim.PolicyRef) {
	for _, b := range s.Backends {
		refs = append(refs, a.ofBackends[a.v.ServiceOf(b.Backend)]...)
	}
	return refs
}
