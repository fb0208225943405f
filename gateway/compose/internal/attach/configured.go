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

// During a migration from another gateway, the host's configuration can attach an EdgePolicy in place of that gateway's own
// ("foreign") access-control objects. The administrator confirms each replacement with a fingerprint of the foreign objects. If they
// change later, the fingerprint no longer matches, and the affected routes fail closed.
//
// This file verifies the fingerprints, and attaches such policies to Services. Policies for Ingresses, routes and Gateways are attached
// by the packages that translate those objects.
//
// Stage is the step of a configuration build that attaches policies. st.Options.Mappings has the replacements from headgate.yaml.
// An object that is added to one of the Dirty sets in st.Inputs is evaluated again. An attacher does the work for one object.

// updateForeignObjects reads the foreign objects of a snapshot. In the rare case that a fingerprint starts or stops matching, it marks
// all objects for re-evaluation.
func (st *Stage) updateForeignObjects(s *snapshot.Snapshot) {
	objects, changed := st.Inputs.Foreign.Update(s)
	st.Inputs.Foreign = objects
	// With the setting followOldGateway, look for edits whenever any object of the old gateway differs from the previous snapshot.
	if st.Options.Mappings.Following {
		oldGatewayChanged := changed || !foreign.SameOriginals(st.Inputs.LastSnapshot, s)
		if oldGatewayChanged {
			st.followEdits(s)
		}
	}
	// Adopting is set if headgate serves objects that were written for another controller.
	if !changed || !st.Options.Mappings.Adopting {
		return
	}
	for _, service := range s.Services {
		if len(service.ForeignAnnotations) > 0 { // The Service's annotations may reference the foreign objects.
			st.Inputs.DirtyServices[service.Key] = struct{}{}
		}
	}
	// mismatches caches the result of verifying each set of confirmed fingerprints. Drop the cache if any result is out of date.
	for fingerprints, cachedResult := range st.policies.mismatches {
		if objects.Verify(fingerprints) != cachedResult {
			st.policies.mismatches = nil
			st.reevaluateAllObjects()
			return
		}
	}
}

// followEdits detects edits to the old gateway's objects. Some edits make the routes converted from those objects, or the Ingresses
// taken over from that gateway, fail closed.
func (st *Stage) followEdits(s *snapshot.Snapshot) {
	edits := foreign.DetectEdits(s, st.Inputs.Foreign, st.Options.Mappings.Entries)
	if !edits.HasSameEffect(st.oldGatewayEdits) {
		st.reevaluateAllObjects()
	}
	st.oldGatewayEdits = edits
	// Problems are stored under a step and a name within that step. This step has only one list, which the call replaces.
	st.AllProblems.Set("old gateway", "", edits.Problems)
}

func (st *Stage) reevaluateAllObjects() {
	for _, e := range st.Inputs.Entries {
		st.Inputs.DirtyEntries[e] = struct{}{}
	}
}

// fingerprintMismatch explains how the foreign objects that a policy replaces differ from their confirmed state, or returns "".
func (st *Stage) fingerprintMismatch(ref claim.PolicyRef) string {
	// Replaces holds the confirmed fingerprints. Without them, the only possible mismatch is an edit to the old gateway's objects that
	// headgate cannot apply. Unfollowed describes such an edit, and is usually "".
	if ref.Replaces == "" {
		return ref.UnappliedEdit
	}
	why, known := st.policies.mismatches[ref.Replaces]
	if !known {
		why = st.Inputs.Foreign.Verify(ref.Replaces)
		collection.Store(&st.policies.mismatches, ref.Replaces, why) // sets the key, and creates the map if it is nil
	}
	return why
}

// needsNoPolicy reports whether a reference names no policy and only confirms that some foreign objects can be ignored. It returns
// false if those objects have changed since.
func (st *Stage) needsNoPolicy(ref claim.PolicyRef) bool {
	namesNoPolicy := ref.Key == snapshot.Key{}
	isValid := ref.Invalid == ""
	return namesNoPolicy && isValid && st.fingerprintMismatch(ref) == ""
}

// policiesOfBackends returns the policies that the configuration attaches to the backend Services of v, or nil if there are none. v is
// one version of an Ingress or a route.
func (st *Stage) policiesOfBackends(v *versions.Version) (byService map[snapshot.Key][]claim.PolicyRef) {
	if len(st.Options.Mappings.Entries) == 0 { // Each entry of the configuration maps target objects to a policy.
		return nil
	}
	// Collect the Services behind the object's HTTP paths, and behind its TCP and UDP streams on Gateways.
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
		targetsService := func(t claim.Target) bool { return t.Object == key }
		if refs := edgepolicy.RefsForTarget(st.Options.Mappings.Entries, targetsService); refs != nil {
			collection.Store(&byService, service, refs)
		}
	}
	return byService
}

// withBackendPolicies returns the filters of a path with the policies of its Service added. These policies come last, because they are
// nearest to the backend. a.backendPolicies is the result of policiesOfBackends.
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
