package framework

import (
	"path"
	"slices"
	"strings"

	"headgate/gateway/foreign"
)

// The old gateway (the "product") may be protected outside its routes, for example by loadBalancerSourceRanges: [10.0.0.0/8] on its
// Service. This file carries such restrictions over, so that a migration does not make private routes public.

func (c *Conversion) servicesOf(workload *Object) []*Object {
	labels := workload.Get("spec.template.metadata.labels")
	return slices.DeleteFunc(c.Objects("Service"), func(s *Object) bool {
		selector := s.Get("spec.selector")
		differsFromPods := func(key string) bool { return selector.Key(key).peekText() != labels.Key(key).peekText() }
		selectsPods := s.Namespace == workload.Namespace && len(selector.Keys()) > 0 && !slices.ContainsFunc(selector.Keys(), differsFromPods)
		return !selectsPods
	})
}

// AzureRangesAnnotation has the same effect on Azure as loadBalancerSourceRanges.
const AzureRangesAnnotation = "service.beta.kubernetes.io/azure-allowed-ip-ranges"

func isSourceRanges(name string) bool {
	return containsAny(name, []string{"loadBalancerSourceRanges", "load-balancer-source-ranges", path.Base(AzureRangesAnnotation)})
}

// allSourceRangesIn searches Services or charts' values recursively for lists of loadBalancerSourceRanges that are not empty.
func allSourceRangesIn(descriptions ...Field) (all []Field) {
	for _, f := range descriptions {
		for _, name := range f.Keys() {
			if part := f.Key(name); !isSourceRanges(name) {
				all = append(all, allSourceRangesIn(part)...)
			} else if len(NetworksOf(part)) > 0 {
				all = append(all, part)
			}
		}
	}
	return all
}

// SourceRangesIn returns the lists of loadBalancerSourceRanges in Services or charts' values, except those that allow everyone.
func SourceRangesIn(descriptions ...Field) []Field {
	return slices.DeleteFunc(allSourceRangesIn(descriptions...), func(f Field) bool { return foreign.IsOpenAllowlist(NetworksOf(f)) })
}

// NetworksOf returns the sorted IP ranges in a list or a comma-separated string.
func NetworksOf(f Field) []string {
	networks := strings.Fields(strings.ReplaceAll(f.peekText(), ",", " "))
	for _, item := range f.Items() {
		networks = append(networks, strings.TrimSpace(item.peekText()))
	}
	return slices.Sorted(slices.Values(networks))
}

// balancers returns the Service or the Helm values that describe each load balancer of the product, by the name of that Service or release.
// An entry without a description stands for a load balancer that is open to everyone.
func (c *Conversion) balancers() map[string][]Field {
	descriptions := map[string][]Field{}
	for _, workload := range slices.Concat(c.Workloads(), c.proxies) {
		for _, s := range c.servicesOf(workload) {
			if s.Get("spec.type").peekText() == "LoadBalancer" {
				descriptions[s.String()] = []Field{s.Field}
			}
		}
	}
	if c.RunsInCluster() { // A live cluster has the rendered Services, so the chart's values add nothing.
		return descriptions
	}
	for _, values := range c.Values() {
		// The key omits the kind, because k3s describes one release with both a HelmChart and a HelmChartConfig.
		releaseKey := values.object.Namespace + "/" + values.object.Name
		descriptions[releaseKey] = append(descriptions[releaseKey], values)
		// A user may make the chart's Service private, and write a public Service by hand instead. That replacement is then the load balancer.
		for _, s := range c.replacementServices[releaseKey] {
			descriptions[s.String()] = []Field{s.Field}
		}
		if len(values.Get("service.additionalServices").Keys()) > 0 {
			descriptions["additional"] = nil // The chart creates further Services. Assume that one of them is open to everyone.
		}
	}
	return descriptions
}

// convertSourceRanges turns the loadBalancerSourceRanges of the old gateway into an IP allow-list on all Gateways.
//
// All routes fail closed instead in two cases:
//   - The load balancers have different ranges, or one has none. It is unknown which routes were behind which load balancer.
//   - Trusted proxies are configured, such as a CDN. The ranges have tested the address of such a proxy, but the allow-list would
//     test the client IP that the proxy forwards.
func (c *Conversion) convertSourceRanges() {
	var lists []Field
	anyUnrestricted := false
	for name, descriptions := range c.balancers() {
		ranges := SourceRangesIn(descriptions...)
		lists = append(lists, ranges...)
		// A release whose Service is replaced has no load balancer of its own.
		if len(ranges) == 0 && len(c.replacementServices[name]) == 0 {
			anyUnrestricted = true
		}
	}
	if len(lists) == 0 || len(c.gateways) == 0 {
		return
	}
	slices.SortFunc(lists, func(a, b Field) int { return strings.Compare(a.origin(), b.origin()) })
	first := lists[0]
	networks := NetworksOf(first)
	listsDiffer := slices.ContainsFunc(lists, func(f Field) bool { return !slices.Equal(NetworksOf(f), networks) })
	if anyUnrestricted || listsDiffer || c.settings["trustedProxies"] != nil {
		c.CloseAll(first, "this allowlist cannot be converted together with trusted proxies, or with a load balancer that has a different list "+
			"or none; convert one installation at a time, or enforce the list in a firewall and remove it from the input")
		return
	}
	first.Note("this allowlist applies to all Gateways; clients outside it get 403")
	policy := c.PolicyIn(c.gateways[0].Namespace, first, c.product.Command+"-clients", Map{"clients": Map{"allow": networks}})
	for _, g := range c.gateways {
		g.Policies = append(g.Policies, policy)
	}
	for _, r := range c.routes {
		if !r.IsHTTP() {
			// A policy cannot be enforced on a TCP, UDP or TLS route, so such a route must fail closed. Giving the route the policy has that effect:
			// checkRules later closes every non-HTTP route that has an access policy.
			r.Policies = append(r.Policies, policy)
		}
	}
}
