package ingress

import (
	"cmp"

	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/foreign"
	"headgate/gateway/snapshot"
)

// readForeign handles "foreign" annotations, which were written for other ingress controllers such as Kong or Traefik. If one of them
// restricts access, the Ingress fails closed (FailClosedReason is set), because headgate cannot enforce it.
//
// The function also attaches the policies that headgate.yaml defines for the Ingress (mapper.Entries), which may replace such annotations.
// For example, an Ingress that references a Traefik BasicAuth Middleware responds with 503 until one of those policies declares that it
// replaces the Middleware.
//
// A "finding" describes one foreign annotation. The results go into in.Claim, the parsed form of the Ingress.
func (in *parser) readForeign(mapper foreign.Mapper) {
	allAnnotations := ingressOf(in.Claim).Annotations
	findings := in.reader.foreign.Read(in.Key(), allAnnotations)
	if in.ListedClass != "" { // the class is listed in headgate.yaml, so it may come from another controller
		// An Ingress for a private Traefik entry point must fail closed, instead of becoming public.
		foreign.FailClosedOnPrivateEntryPoints(findings)
		// In Traefik, the prefix /admin also matches /admin.php. With the setting followOldGateway, the checks must cover such paths too.
		followsOldGateway := mapper.FollowOldGateway
		in.AssumesStringPrefixes = followsOldGateway && allAnnotations[foreign.RouterMiddlewares] != ""
	}
	// Replace returns the findings that no policy replaces, and the policies that replace the others. An Ingress needs no TargetAliases, which
	// let a policy target an object indirectly, such as a Gateway through its class.
	findings, replacements := mapper.Replace(findings, foreign.TargetAliases{})
	// Attach the policies that target this Ingress, and the replacements.
	in.Policies = edgepolicy.RefsForTarget(mapper.Entries, func(t claim.Target) bool { return t.Object == in.Key() })
	in.Policies = append(in.Policies, replacements...)
	// The administrator or the author of the Ingress may accept that the remaining annotations are not enforced.
	in.IgnoresForeignPolicies = in.reader.IgnoreForeign || snapshot.IgnoresForeign(allAnnotations)
	if in.IgnoresForeignPolicies {
		foreign.AcceptRisk(findings)
	}
	for _, f := range findings {
		in.addProblem(f.Problem(in.Claim, f.Field))
	}
	const wholeObject = "" // an Ingress has no named listeners or rules to which a finding could be limited
	if f := foreign.FirstFailClosed(findings, wholeObject); f != nil {
		in.FailClosedReason = cmp.Or(in.FailClosedReason, f.Why())
	}
}

// rereadForeign parses the Ingresses with foreign annotations again if an object that such annotations can refer to has changed,
// for example a Traefik Middleware. It passes each new result to change.
func (r *reader) rereadForeign(s *snapshot.Snapshot, change func(claim.Key, *claim.Claim)) {
	if !r.Mappings.ServesForeignObjects { // headgate serves no objects that were written for another controller.
		return
	}
	var changed bool
	r.foreignObjects, changed = r.foreignObjects.Update(s)
	if !changed {
		return
	}
	for _, src := range s.Ingresses {
		key := claim.Key{Kind: Kind, Key: src.Key}
		// A draft is a newer version with a mistake. It may have foreign annotations too.
		if src.Draft != nil || len(r.foreign.Read(key, src.Annotations)) > 0 {
			change(key, r.parseWithDraft(src))
		}
	}
}
