package framework

import (
	"maps"
	"path"
	"slices"

	"headgate/gateway/snapshot"
)

// BalancerRestrictionAdvice is the message for a field that DenyPoliciesIn or CertificateChecksIn has returned.
const BalancerRestrictionAdvice = "this annotation makes the load balancer refuse clients in a way that is not converted; " +
	"enforce that in a policy or a firewall, remove the annotation and any source ranges from the input, and convert again"

// DenyPoliciesIn returns the annotations by which Cilium turns source ranges into a deny list. Without ranges, they refuse nobody.
func DenyPoliciesIn(f Field) []Field {
	return findAnnotations(f, func(annotations map[string]string) string {
		// An unknown policy may be a placeholder that becomes deny.
		if denies, isKnown := snapshot.DeniesSourceRanges(annotations); denies || !isKnown {
			return snapshot.SourceRangesPolicy
		}
		return ""
	})
}

// CertificateChecksIn returns the annotations by which LoxiLB asks for client certificates.
func CertificateChecksIn(f Field) []Field {
	return findAnnotations(f, snapshot.ClientCertificateAnnotation)
}

// findAnnotations searches a Service or a chart's values recursively. choose returns the name of an annotation, or "".
func findAnnotations(f Field, choose func(annotations map[string]string) string) (all []Field) {
	texts := map[string]string{}
	for _, name := range f.Keys() {
		texts[name] = f.Key(name).peekText()
		all = append(all, findAnnotations(f.Key(name), choose)...)
	}
	if name := choose(texts); name != "" {
		all = append(all, f.Key(name))
	}
	return all
}

// mentionsBalancerRestriction ignores the annotations' domains, because Helm's overrides escape the dots in them.
func mentionsBalancerRestriction(text string) bool {
	return containsAny(text, []string{path.Base(snapshot.SourceRangesPolicy), path.Base(snapshot.ClientCertificatePrefix)})
}

// closeForBalancerRestrictions closes all routes, because a deny list that became an allow list would admit exactly the banned clients.
func (c *Conversion) closeForBalancerRestrictions() {
	balancers := c.balancers()
	for _, name := range slices.Sorted(maps.Keys(balancers)) {
		hasRanges := len(allSourceRangesIn(balancers[name]...)) > 0
		for _, description := range balancers[name] {
			restrictions := CertificateChecksIn(description)
			if hasRanges {
				restrictions = append(restrictions, DenyPoliciesIn(description)...)
			}
			for _, f := range restrictions {
				c.CloseAll(f, BalancerRestrictionAdvice)
			}
		}
	}
}

// checkInfrastructure reports the restrictions among the annotations that a Gateway passes on to its Service.
func checkInfrastructure(g *Gateway) {
	annotations := g.Source.Get("spec.infrastructure.annotations")
	// A deny policy always counts, because its ranges would be in the product's own parameters.
	for _, f := range append(CertificateChecksIn(annotations), DenyPoliciesIn(annotations)...) {
		f.FailClosed(BalancerRestrictionAdvice)
	}
	ReportInternal(annotations)
}
