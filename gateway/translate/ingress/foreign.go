package ingress

import (
	"cmp"

	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/foreign"
	"headgate/gateway/snapshot"
)

// readForeign closes an Ingress whose annotations ask for access control that is not enforced. It attaches the policies that
// the configuration has for the Ingress, some of which may replace that access control.
func (in *parser) readForeign(mapper foreign.Mapper) {
	all := ingressOf(in.Claim).Annotations
	findings := in.reader.foreign.Read(in.Key(), all)
	if in.ListedClass != "" {
		foreign.CloseEntryPoints(findings)
		in.StringPrefixes = mapper.Following && all[foreign.RouterMiddlewares] != ""
	}
	findings, replacements := mapper.Replace(findings, foreign.Place{})
	in.Policies = edgepolicy.Targeting(mapper.Entries, func(t claim.Target) bool { return t.Object == in.Key() })
	in.Policies = append(in.Policies, replacements...)
	if in.IgnoresForeign = in.reader.IgnoreForeign || snapshot.IgnoresForeign(all); in.IgnoresForeign {
		foreign.Accept(findings)
	}
	for _, f := range findings {
		in.note(f.Problem(in.Claim, f.Field))
	}
	if f := foreign.Closing(findings, ""); f != nil {
		in.Withheld = cmp.Or(in.Withheld, f.Why())
	}
}

// rereadForeign parses the Ingresses with annotations of other products again, if the objects that those may name have changed.
func (r *reader) rereadForeign(s *snapshot.Snapshot, change func(claim.Key, *claim.Claim)) {
	if !r.Mappings.Adopting {
		return
	}
	var changed bool
	if r.foreignObjects, changed = r.foreignObjects.Update(s); !changed {
		return
	}
	for _, in := range s.Ingresses {
		if key := (claim.Key{Kind: Kind, Key: in.Key}); in.Draft != nil || len(r.foreign.Read(key, in.Annotations)) > 0 {
			change(key, r.parseWithDraft(in))
		}
	}
}
