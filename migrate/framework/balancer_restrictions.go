package framework

import (
	"maps"
	"path"
	"slices"

	"headgate/gateway/snapshot"
)

// BalancerRestrictionAdvice is the message for a field that BalancerRestrictionsIn has returned.
const BalancerRestrictionAdvice = "this annotation makes the load balancer refuse clients in a way that is not converted; " +
	"enforce that in a policy or a firewall, remove the annotation and any source ranges from the input, and convert again"

// BalancerRestrictionsIn searches a Service or a chart's values recursively for the annotations by which Cilium turns source ranges into
// a deny list, and LoxiLB asks for client certificates. Cilium's annotation counts only if the load balancer has source ranges.
func BalancerRestrictionsIn(f Field, hasRanges bool) (all []Field) {
	texts := map[string]string{}
	for _, name := range f.Keys() {
		texts[name] = f.Key(name).peekText()
		all = append(all, BalancerRestrictionsIn(f.Key(name), hasRanges)...)
	}
	// An unknown policy may be a placeholder that becomes deny.
	if denies, isKnown := snapshot.DeniesSourceRanges(texts); hasRanges && (denies || !isKnown) {
		all = append(all, f.Key(snapshot.SourceRangesPolicy))
	}
	if name := snapshot.ClientCertificateAnnotation(texts); name != "" {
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
			for _, f := range BalancerRestrictionsIn(description, hasRanges) {
				c.CloseAll(f, BalancerRestrictionAdvice)
			}
		}
	}
}

// checkInfrastructure reports the restrictions among the annotations that a Gateway passes on to its Service.
func checkInfrastructure(g *Gateway) {
	const mayHaveRanges = true // They are in the product's own parameters.
	annotations := g.Source.Get("spec.infrastructure.annotations")
	for _, f := range BalancerRestrictionsIn(annotations, mayHaveRanges) {
		f.FailClosed(BalancerRestrictionAdvice)
	}
	ReportInternal(annotations)
}
