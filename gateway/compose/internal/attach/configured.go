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

// This file supports the migration from another gateway product, the "old gateway". For example:
//
//  1. A Traefik Middleware protects a route with a password. headgate cannot enforce such a foreign object.
//  2. The administrator writes an equivalent EdgePolicy, and adds a mapping to headgate.yaml (st.Options.MigrationMappings). The mapping
//     attaches the policy to the route, and contains a fingerprint of the Middleware, as confirmation of what the policy replaces.
//  3. Someone edits the Middleware. The fingerprint no longer matches, so the route fails closed until it is confirmed again.
//
// This file verifies the fingerprints. It also applies the mappings whose target is a Service. Mappings for Ingresses, routes and
// Gateways are applied by the packages that translate those objects.

// updateForeignObjects reads the foreign objects of a snapshot, and marks whatever depends on them as dirty, so that this build of the
// proxy's configuration evaluates it again.
func (st *Stage) updateForeignObjects(s *snapshot.Snapshot) {
	objects, accessRulesChanged := st.Inputs.Foreign.Update(s)
	st.Inputs.Foreign = objects
	// A migration may have converted the old gateway's routes (the "originals") into routes for headgate. With the setting followOldGateway,
	// headgate also looks for later edits to the originals.
	if st.Options.MigrationMappings.FollowOldGateway {
		oldGatewayChanged := accessRulesChanged || !foreign.SameOriginals(st.Inputs.LastSnapshot, s)
		if oldGatewayChanged {
			st.followEdits(s)
		}
	}
	// Foreign access rules matter only if headgate adopts (serves) objects that were written for the old gateway.
	if !accessRulesChanged || !st.Options.MigrationMappings.ServesForeignObjects {
		return
	}
	for _, service := range s.Services {
		if len(service.ForeignAnnotations) > 0 { // The Service's annotations may reference the foreign objects.
			st.Inputs.DirtyServices[service.Key] = struct{}{}
		}
	}
	// Verify the cached fingerprints against the new objects. In the rare case that a result has changed, drop the whole cache, and evaluate
	// all objects again.
	for fingerprints, cachedResult := range st.policies.mismatchByFingerprints {
		if objects.Verify(fingerprints) != cachedResult {
			st.policies.mismatchByFingerprints = nil
			st.reevaluateAllObjects()
			return
		}
	}
}

// followEdits detects edits to the old gateway's objects. If headgate cannot apply an edit, the affected routes may have to fail closed.
func (st *Stage) followEdits(s *snapshot.Snapshot) {
	edits := foreign.DetectEdits(s, st.Inputs.Foreign, st.Options.MigrationMappings.Entries)
	if !edits.HasSameEffect(st.oldGatewayEdits) {
		st.reevaluateAllObjects()
	}
	st.oldGatewayEdits = edits
	// Replace the problems of the category "old gateway". The empty string means that the category is not divided by object.
	st.AllProblems.Set("old gateway", "", edits.Problems)
}

func (st *Stage) reevaluateAllObjects() {
	for _, e := range st.Inputs.Entries {
		st.Inputs.DirtyEntries[e] = struct{}{}
	}
}

// fingerprintMismatch explains how the foreign objects that a policy replaces differ from their confirmed state, or returns "".
func (st *Stage) fingerprintMismatch(ref claim.PolicyRef) string {
	// ref.Replaces holds the fingerprints to verify. Two kinds of reference have none:
	//   - An ordinary reference, whose UnappliedEdit is "".
	//   - A reference that exists only to make a route fail closed, because the old gateway has an edit that headgate cannot apply.
	//     Its UnappliedEdit describes that edit.
	if ref.Replaces == "" {
		return ref.UnappliedEdit
	}
	mismatch, known := st.policies.mismatchByFingerprints[ref.Replaces]
	if !known {
		mismatch = st.Inputs.Foreign.Verify(ref.Replaces)
		collection.Store(&st.policies.mismatchByFingerprints, ref.Replaces, mismatch) // sets the key, and creates the map if it is nil
	}
	return mismatch
}

// isConfirmedWaiver reports whether a reference is a waiver that still holds. A waiver is a mapping without a policy: in the example above,
// the administrator would decide that the route needs no password at all. The waiver stops holding when the fingerprint no longer matches.
func (st *Stage) isConfirmedWaiver(ref claim.PolicyRef) bool {
	namesNoPolicy := ref.Key == snapshot.Key{}
	isValid := ref.Invalid == ""
	return namesNoPolicy && isValid && st.fingerprintMismatch(ref) == ""
}

// policiesOfBackends returns the policies that mappings attach to the backend Services of an Ingress or route, or nil if there are none.
func (st *Stage) policiesOfBackends(version *versions.Version) (byService map[snapshot.Key][]claim.PolicyRef) {
	if len(st.Options.MigrationMappings.Entries) == 0 {
		return nil
	}
	// Collect the Services behind the object's HTTP paths, and behind its TCP and UDP streams on Gateways.
	services := backendServices(version.Claim)
	for _, s := range version.Streams {
		if s.On == claim.OnGateway {
			for _, b := range s.Backends {
				services = append(services, version.ServiceOf(b.Backend))
			}
		}
	}
	for _, service := range services {
		key := claim.Key{Kind: "Service", Key: service}
		targetsService := func(t claim.Target) bool { return t.Object == key }
		if refs := edgepolicy.RefsForTarget(st.Options.MigrationMappings.Entries, targetsService); refs != nil {
			collection.Store(&byService, service, refs)
		}
	}
	return byService
}

// withBackendPolicies returns the filters of a path with the policies of its Service added. These policies come last, and so count as the
// most specific ones. a.backendPolicies is the result of policiesOfBackends for the object to which the path belongs, a.version.
func (a *attacher) withBackendPolicies(p *claim.Path) *claim.Filters {
	refs := a.backendPolicies[a.version.ServiceOf(p.Backend)]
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
		refs = append(refs, a.backendPolicies[a.version.ServiceOf(b.Backend)]...)
	}
	return refs
}
