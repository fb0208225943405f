package attach

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/versions"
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
// It also applies the mappings whose target is a Service.

func (st *Stage) updateForeignObjects(s *snapshot.Snapshot) {
	objects, accessRulesChanged := st.Inputs.Foreign.Update(s)
	st.Inputs.Foreign = objects
	// A migration may have copied the old gateway's routes (the "originals") into new routes for headgate. Someone may still edit an original,
	// for example to add a login. With the setting followOldGateway, headgate watches for such edits.
	if st.Options.MigrationMappings.FollowOldGateway {
		oldGatewayChanged := accessRulesChanged || !foreign.SameOriginals(st.Inputs.LastSnapshot, s)
		if oldGatewayChanged {
			st.followEdits(s)
		}
	}
	// The code below handles changed access rules. They matter only if headgate serves Ingresses or routes that were written for the old
	// gateway, because only those can reference such rules.
	if !accessRulesChanged || !st.Options.MigrationMappings.ServesForeignObjects {
		return
	}
	for _, service := range s.Services {
		if len(service.ForeignAnnotations) > 0 {
			st.Inputs.DirtyServices[service.Key] = struct{}{}
		}
	}
	// Verify compares fingerprints with the foreign objects, and its results are cached. Check that each cached result still holds for the new
	// objects. In the rare case that one does not, drop the whole cache, and evaluate all Ingresses and routes again.
	for fingerprints, cachedResult := range st.policies.mismatchByFingerprints {
		if objects.Verify(fingerprints) != cachedResult {
			st.policies.mismatchByFingerprints = nil
			st.reevaluateAllObjects()
			return
		}
	}
}

func (st *Stage) followEdits(s *snapshot.Snapshot) {
	edits := foreign.DetectEdits(s, st.Inputs.Foreign, st.Options.MigrationMappings.Entries.All())
	if !edits.HasSameEffect(st.oldGatewayEdits) {
		st.reevaluateAllObjects()
	}
	st.oldGatewayEdits = edits
	// Replace the problems that the previous call has reported. They are all stored under one key.
	const category, wholeCategory = "old gateway", ""
	st.AllProblems.Replace(category, wholeCategory, edits.Problems)
}

func (st *Stage) reevaluateAllObjects() {
	for _, e := range st.Inputs.Entries {
		st.Inputs.DirtyEntries[e] = struct{}{}
	}
}

// fingerprintMismatch explains how the old gateway has changed so that a route with this policy reference must fail closed. It returns ""
// if there is no such change. A reference from a mapping has that mapping's fingerprints in ref.Replaces.
func (st *Stage) fingerprintMismatch(ref claim.PolicyRef) string {
	if hasFingerprints := ref.Replaces != ""; !hasFingerprints {
		// A copied route whose original was edited fails closed through an artificial reference, whose UnappliedEdit describes the edit. In an
		// ordinary reference, that field is "".
		return ref.UnappliedEdit
	}
	mismatch, known := st.policies.mismatchByFingerprints[ref.Replaces]
	if !known {
		mismatch = st.Inputs.Foreign.Verify(ref.Replaces)
		collection.InitAndPut(&st.policies.mismatchByFingerprints, ref.Replaces, mismatch)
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

func (st *Stage) policiesOfBackends(version *versions.Version) (byService map[snapshot.Key][]claim.PolicyRef) {
	if len(st.Options.MigrationMappings.Entries.All()) == 0 {
		return nil
	}
	services := backendServices(version.Claim)
	for _, s := range version.Streams {
		if s.On == claim.OnGateway {
			for _, b := range s.Backends {
				services = append(services, version.ServiceOf(b.Backend))
			}
		}
	}
	for _, service := range services {
		if refs := st.Options.MigrationMappings.Entries.RefsForObject(claim.Key{Kind: "Service", Key: service}); refs != nil {
			collection.InitAndPut(&byService, service, refs)
		}
	}
	return byService
}

// withBackendPolicyRefs returns the filters of a path with the policies of its Service added. These policies come last, and so count as the
// most specific ones.
func (a *attacher) withBackendPolicyRefs(p *claim.Path) *claim.Filters {
	refs := a.backendPolicies[a.version.ServiceOf(p.Backend)]
	if refs == nil {
		return p.Filters
	}
	filters := *p.Filters
	filters.Policies = slices.Concat(filters.Policies, refs)
	return &filters
}

func (a *attacher) policiesOfStream(s *claim.Stream) (refs []claim.PolicyRef) {
	for _, b := range s.Backends {
		refs = append(refs, a.backendPolicies[a.version.ServiceOf(b.Backend)]...)
	}
	return refs
}
