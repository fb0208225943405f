package ingress

import (
	"cmp"

	"headgate/gateway/claim"
	"headgate/gateway/foreign"
	"headgate/gateway/snapshot"
)

// If another controller's annotation restricts access, the Ingress fails closed, because headgate cannot enforce it.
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
	findings, replacements := mapper.Replace(findings, foreign.TargetAliases{})
	in.Policies = mapper.Entries.RefsForObject(in.Key())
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

func (r *reader) rereadForeign(s *snapshot.Snapshot, change func(claim.Key, *claim.Claim)) {
	if !r.Mappings.ServesForeignObjects {
		return
	}
	var changed bool
	r.foreignObjects, changed = r.foreignObjects.Update(s)
	if !changed {
		return
	}
	for _, src := range s.Ingresses {
		key := claim.Key{Kind: Kind, Key: src.Key}
		if src.Draft != nil || len(r.foreign.Read(key, src.Annotations)) > 0 {
			change(key, r.parseWithDraft(src))
		}
	}
}
