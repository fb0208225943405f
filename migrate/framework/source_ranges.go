package framework

import (
	"slices"
	"strings"

	"headgate/migrate/report"
)

// servicesOf returns the Services that select the pods of a Deployment or DaemonSet.
func (c *Conversion) servicesOf(workload *Object) []*Object {
	labels := workload.Get("spec.template.metadata.labels")
	return slices.DeleteFunc(c.Objects("Service"), func(s *Object) bool {
		selector := s.Get("spec.selector")
		return s.Namespace != workload.Namespace || len(selector.Keys()) == 0 ||
			slices.ContainsFunc(selector.Keys(), func(key string) bool { return selector.Key(key).peekText() != labels.Key(key).peekText() })
	})
}

func isSourceRanges(name string) bool {
	return containsAny(name, []string{"loadBalancerSourceRanges", "load-balancer-source-ranges"})
}

// reportValueOverrides reports the chart settings that the migration does not read: single values set by Argo CD or k3s, and Flux's
// post-render patches. If one of them may restrict access, all routes fail closed.
func (c *Conversion) reportValueOverrides() {
	// readField names the field of the release that the migration does read, to which the user should move the value.
	reportValue := func(f Field, name, value, readField string) {
		switch {
		// GuardingValues are the product's chart values that can restrict access. The other values may make its Service private.
		case hasAnyPrefix(name, c.product.GuardingValues) || isSourceRanges(name) || strings.HasSuffix(name, ".type") && value == "ClusterIP",
			strings.HasSuffix(name, ".loadBalancerClass"), containsAny(name, []string{"service.enabled", "service.create"}) && value == "false":
			c.CloseAll(f, "this value is not read, and may restrict access; write it into %s, and convert again", readField)
		case !strings.HasPrefix(name, "global."): // k3s sets its image registry under "global.".
			f.Differs("this value is not read; write it into %s, and convert again", readField)
		}
	}
	if c.RunsInCluster() { // A live cluster has the rendered objects.
		return
	}
	for _, values := range c.Values() {
		release := values.object
		if f := release.Get("spec.postRenderers"); containsAny(report.Compact(f.value),
			strings.Fields("ClusterIP SourceRanges source-ranges loadBalancerClass middlewares")) {
			c.CloseAll(f, "these patches are not applied, and may restrict access; write them as values, or read the cluster")
		}
		for _, name := range release.Get("spec.set").Keys() {
			f := release.Get("spec.set").Key(name)
			reportValue(f, name, f.peekText(), "valuesContent")
		}
		for _, source := range append(release.Get("spec.sources").Items(), release.Get("spec.source")) {
			if !source.contains(values) { // This source of an Argo CD Application installs another chart.
				continue
			}
			for _, f := range append(source.Get("helm.parameters").Items(), source.Get("helm.fileParameters").Items()...) {
				reportValue(f, f.Key("name").peekText(), f.Key("value").peekText(), "helm.valuesObject")
			}
		}
	}
}

// SourceRangesIn finds the loadBalancerSourceRanges in a Service or in a chart's values. It skips lists that allow everyone.
func SourceRangesIn(f Field) (all []Field) {
	for _, name := range f.Keys() {
		if part := f.Key(name); !isSourceRanges(name) {
			all = append(all, SourceRangesIn(part)...)
		} else if networks := NetworksOf(part); len(networks) > 0 && !slices.Contains(networks, "0.0.0.0/0") {
			all = append(all, part)
		}
	}
	return all
}

// NetworksOf returns the sorted IP ranges in a list or a comma-separated string.
func NetworksOf(f Field) []string {
	networks := strings.Fields(strings.ReplaceAll(f.peekText(), ",", " "))
	for _, item := range f.Items() {
		networks = append(networks, strings.TrimSpace(item.peekText()))
	}
	return slices.Sorted(slices.Values(networks))
}

// sourceRangesByBalancer returns the source ranges of each load balancer of the product, by the name of its Service or release.
func (c *Conversion) sourceRangesByBalancer() map[string][]Field {
	all := map[string][]Field{}
	for _, workload := range c.Workloads() {
		for _, s := range c.servicesOf(workload) {
			if s.Get("spec.type").peekText() == "LoadBalancer" {
				all[s.String()] = SourceRangesIn(s.Field)
			}
		}
	}
	if c.RunsInCluster() { // A live cluster has the rendered Services, so the chart's values add nothing.
		return all
	}
	for _, values := range c.Values() {
		name := values.object.Namespace + "/" + values.object.Name // k3s has two objects for one release
		all[name] = append(all[name], SourceRangesIn(values)...)
		// c.replaced lists the public Services that are used instead of the chart's own private Service. The release then counts as a load
		// balancer only if it has ranges itself.
		for _, s := range c.replaced[name] {
			if all[s.String()] = SourceRangesIn(s.Field); len(all[name]) == 0 {
				delete(all, name)
			}
		}
		if len(values.Get("service.additionalServices").Keys()) > 0 {
			all["additional"] = nil // Count additional Services as a load balancer without ranges.
		}
	}
	return all
}

// convertSourceRanges turns the loadBalancerSourceRanges of the old gateway into an IP allow-list on all Gateways.
//
// All routes fail closed instead in two cases. If the load balancers have different ranges, it is unknown which routes were behind
// which. And with trusted proxies, source ranges apply to the connection, whereas the allow-list would apply to the forwarded client
// IP.
func (c *Conversion) convertSourceRanges() {
	var lists []Field
	convertible := c.settings["trustedProxies"] == nil
	for _, ranges := range c.sourceRangesByBalancer() {
		lists = append(lists, ranges...)
		convertible = convertible && len(ranges) > 0
	}
	if len(lists) == 0 || len(c.gateways) == 0 {
		return
	}
	slices.SortFunc(lists, func(a, b Field) int { return strings.Compare(a.origin(), b.origin()) })
	first, networks := lists[0], NetworksOf(lists[0])
	if !convertible || slices.ContainsFunc(lists, func(f Field) bool { return !slices.Equal(NetworksOf(f), networks) }) {
		c.CloseAll(first, "it is not converted beside trusted proxies, or a load balancer with another list or none; "+
			"convert one installation at a time, or restrict the address in a firewall and remove the list from the input")
		return
	}
	first.Note("it holds for all Gateways; other clients get 403")
	policy := c.PolicyIn(c.gateways[0].Namespace, first, c.product.Command+"-clients", Map{"clients": Map{"allow": networks}})
	for _, g := range c.gateways {
		g.Policies = append(g.Policies, policy)
	}
	for _, r := range c.routes {
		if !r.IsHTTP() {
			r.Policies = append(r.Policies, policy) // A policy cannot be enforced on TCP, UDP or TLS routes, so they fail closed.
		}
	}
}
