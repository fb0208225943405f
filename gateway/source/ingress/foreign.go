package ingress

import (
	"cmp"

	"headgate/gateway/foreign"
	"headgate/gateway/snapshot"
)

// readForeign closes an Ingress whose annotations ask for access control that is not enforced.
func (in *parser) readForeign() {
	all := ingressOf(in.Claim).Annotations
	findings := in.reader.foreign.Read(in.Key(), all)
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
