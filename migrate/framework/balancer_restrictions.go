package framework

import (
	"maps"
	"path"
	"slices"
	"strings"

	"headgate/gateway/snapshot"
)

const balancerRestrictionAdvice = "this annotation makes the load balancer refuse clients in a way that is not converted; " +
	"enforce that in a policy or a firewall, remove the annotation and any source ranges from the input, and convert again"

// balancerRestrictionsIn returns the annotations by which LoxiLB asks for client certificates, and by which Cilium turns source ranges into
// a deny list. ranges are those of the same load balancer. Without any, a deny list refuses nobody.
func balancerRestrictionsIn(f Field, ranges []Field) []Field {
	restrictions := findAnnotations(f, snapshot.ClientCertificateAnnotation)
	if len(ranges) == 0 {
		return restrictions
	}
	return append(restrictions, findAnnotations(f, denyPolicy)...)
}

// denyPolicy also counts an unknown policy, which may be a placeholder that becomes deny.
func denyPolicy(annotations map[string]string) string {
	if denies, isKnown := snapshot.DeniesSourceRanges(annotations); denies || !isKnown {
		return snapshot.SourceRangesPolicy
	}
	return ""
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
		ranges := allSourceRangesIn(balancers[name]...)
		for _, description := range balancers[name] {
			for _, f := range balancerRestrictionsIn(description, ranges) {
				c.CloseAll(f, balancerRestrictionAdvice)
			}
		}
	}
}

// ReportRestrictions reports and returns the annotations that limit the clients of a Service which the old gateway creates itself. ranges
// are that Service's loadBalancerSourceRanges.
func ReportRestrictions(annotations Field, ranges []Field) []Field {
	restrictions := balancerRestrictionsIn(annotations, append(allSourceRangesIn(annotations), ranges...))
	for _, name := range annotations.Keys() {
		// Ranges under an unknown name may be a deny list, so they count even if they cover everyone.
		if strings.HasSuffix(name, "source-ranges") && !isSourceRanges(name) {
			restrictions = append(restrictions, annotations.Key(name))
		}
	}
	restrictions = append(restrictions, SourceRangesIn(annotations)...)
	for _, f := range restrictions {
		f.FailClosed(balancerRestrictionAdvice)
	}
	return append(restrictions, reportInternal(annotations)...)
}

// ReportRestrictionsOfAll is ReportRestrictions for a Service that may carry any route of the product.
func (c *Conversion) ReportRestrictionsOfAll(annotations Field) {
	c.affectsAllRoutes = append(c.affectsAllRoutes, ReportRestrictions(annotations, nil)...)
}

// checkInfrastructure reports the restrictions among the annotations that a Gateway passes on to its Service.
func checkInfrastructure(g *Gateway) {
	// The product's own parameters may hold ranges, so a deny policy always counts.
	possibleRanges := []Field{g.Source.Get("spec.infrastructure.parametersRef")}
	ReportRestrictions(g.Source.Get("spec.infrastructure.annotations"), possibleRanges)
}
