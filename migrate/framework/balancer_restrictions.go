package framework

import (
	"maps"
	"slices"
	"strings"

	"headgate/gateway/snapshot"
)

// BalancerRestrictionAdvice is the message for a field that BalancerRestrictionsIn has returned.
const BalancerRestrictionAdvice = "this annotation makes the load balancer refuse clients in a way that is not converted; " +
	"enforce that in a policy or a firewall, remove the annotation and any source ranges from the input, and convert again"

// BalancerRestrictionsIn searches a Service or a chart's values recursively for the annotations by which Cilium turns source ranges into
// a deny list, and LoxiLB asks for client certificates.
func BalancerRestrictionsIn(f Field) (all []Field) {
	texts := map[string]string{}
	for _, name := range f.Keys() {
		texts[name] = f.Key(name).peekText()
		all = append(all, BalancerRestrictionsIn(f.Key(name))...)
	}
	if policy := texts[snapshot.SourceRangesPolicy]; policy != "" && !strings.EqualFold(policy, "allow") {
		all = append(all, f.Key(snapshot.SourceRangesPolicy))
	}
	if name := snapshot.ClientCertificateAnnotation(texts); name != "" {
		all = append(all, f.Key(name))
	}
	return all
}

// closeForBalancerRestrictions closes all routes, because a deny list that became an allow list would admit exactly the banned clients.
func (c *Conversion) closeForBalancerRestrictions() {
	var services []*Object
	for _, workload := range c.Workloads() {
		services = append(services, c.servicesOf(workload)...)
	}
	for _, release := range slices.Sorted(maps.Keys(c.replacementServices)) {
		services = append(services, c.replacementServices[release]...)
	}
	var places []Field
	for _, s := range services {
		places = append(places, s.Get("metadata.annotations"))
	}
	if !c.RunsInCluster() { // A live cluster has the rendered Services.
		places = append(places, c.Values()...)
	}
	for _, place := range places {
		for _, f := range BalancerRestrictionsIn(place) {
			c.CloseAll(f, BalancerRestrictionAdvice)
		}
	}
}
