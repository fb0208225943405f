package frame

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"headgate/cmd/headgate/migrate/report"
)

// onHost finds a port of the node in a pod, or in the values of a chart.
var onHost = regexp.MustCompile(`"hostNetwork":true|[hH]ostPort":([1-9]|true|\{[^}]*true)`)

// Exposure returns the Services that lead to a proxy from outside the cluster. If there is none it returns the others, and closes
// all routes unless the proxy has a port of the node.
func (c *Conversion) Exposure(proxy *Object) []*Object {
	services := c.servicesOf(proxy)
	inner := func(s *Object) bool { return isInternal(s.Key("spec"), "ClusterIP") }
	if outer := slices.DeleteFunc(slices.Clone(services), inner); len(outer) > 0 {
		return outer
	}
	if len(services) > 0 {
		c.closeInternal(services[0].Key("spec"), proxy.Get("spec.template"))
	}
	return services
}

// ChartExposure is Exposure for the values of a chart. service is the part of them that describes the proxy's Service.
func (c *Conversion) ChartExposure(values, service Field) {
	if !c.Runs() && isInternal(service, "LoadBalancer") {
		c.closeInternal(service, values)
	}
}

func isInternal(service Field, defaultType string) bool {
	return cmp.Or(service.Key("type").text(), defaultType) == "ClusterIP" && len(service.Key("externalIPs").Items()) == 0
}

func (c *Conversion) closeInternal(service, pods Field) {
	if !onHost.MatchString(report.Compact(pods.Peek())) {
		c.CloseAll(service.Key("type"), "%s is reachable only inside the cluster, and headgate is on the edge; "+
			"write type: LoadBalancer and the clients' loadBalancerSourceRanges in the input, and convert again", c.product.Name)
	}
}

// servicesOf returns the Services that select the pods of a Deployment or DaemonSet.
func (c *Conversion) servicesOf(workload *Object) []*Object {
	labels := workload.Get("spec.template.metadata.labels")
	return slices.DeleteFunc(c.Objects("Service"), func(s *Object) bool {
		selector := s.Get("spec.selector")
		return s.Namespace != workload.Namespace || len(selector.Keys()) == 0 ||
			slices.ContainsFunc(selector.Keys(), func(key string) bool { return selector.Key(key).text() != labels.Key(key).text() })
	})
}

func isSourceRanges(name string) bool {
	return hasPart(name, []string{"loadBalancerSourceRanges", "load-balancer-source-ranges"})
}

// listSingleValues lists the values of a chart that Argo CD or k3s set one by one.
func (c *Conversion) listSingleValues() {
	list := func(f Field, name, value, place string) {
		switch {
		case hasPrefix(name, c.product.GuardingValues) || isSourceRanges(name) || strings.HasSuffix(name, ".type") && value == "ClusterIP":
			c.CloseAll(f, "this value is not read, and may restrict access; write it into %s, and convert again", place)
		case !strings.HasPrefix(name, "global."): // k3s names its registry there
			f.Differs("this value is not read; write it into %s, and convert again", place)
		}
	}
	if c.Runs() {
		return
	}
	for _, values := range c.Values() {
		release := values.object
		for _, name := range release.Get("spec.set").Keys() {
			f := release.Get("spec.set").Key(name)
			list(f, name, f.text(), "valuesContent")
		}
		for _, source := range append(release.Get("spec.sources").Items(), release.Get("spec.source")) {
			if !source.contains(values) {
				continue
			}
			for _, f := range append(source.Get("helm.parameters").Items(), source.Get("helm.fileParameters").Items()...) {
				list(f, f.Key("name").text(), f.Key("value").text(), "helm.valuesObject")
			}
		}
	}
}

// sourceRangesIn finds the lists of a load balancer in a Service, or in the values of a chart.
func sourceRangesIn(f Field) (all []Field) {
	for _, name := range f.Keys() {
		if part := f.Key(name); !isSourceRanges(name) {
			all = append(all, sourceRangesIn(part)...)
		} else if networks := networksOf(part); len(networks) > 0 && !slices.Contains(networks, "0.0.0.0/0") {
			all = append(all, part)
		}
	}
	return all
}

// networksOf reads a list, or a text with commas.
func networksOf(f Field) []string {
	networks := strings.Fields(strings.ReplaceAll(f.text(), ",", " "))
	for _, item := range f.Items() {
		networks = append(networks, strings.TrimSpace(item.text()))
	}
	return slices.Sorted(slices.Values(networks))
}

// balancers returns the source ranges of each load balancer of the product, by the name of its Service or release.
func (c *Conversion) balancers() map[string][]Field {
	all := map[string][]Field{}
	for _, workload := range c.Workloads() {
		for _, s := range c.servicesOf(workload) {
			if s.Get("spec.type").text() == "LoadBalancer" {
				all[s.String()] = sourceRangesIn(s.Field)
			}
		}
	}
	if c.Runs() {
		return all
	}
	for _, values := range c.Values() {
		name := values.object.Namespace + "/" + values.object.Name // k3s has two objects for one release
		all[name] = append(all[name], sourceRangesIn(values)...)
		if len(values.Get("service.additionalServices").Keys()) > 0 {
			all["additional"] = nil
		}
	}
	return all
}

// keepSourceRanges gives all Gateways the list that all load balancers of the product have. Nothing tells which routes are behind
// which, so different lists close. So do trusted proxies: the list is about the connection, and clients about the address that they name.
func (c *Conversion) keepSourceRanges() {
	var lists []Field
	alike := c.settings["trustedProxies"] == nil
	for _, own := range c.balancers() {
		lists, alike = append(lists, own...), alike && len(own) > 0
	}
	if len(lists) == 0 || len(c.gateways) == 0 {
		return
	}
	slices.SortFunc(lists, func(a, b Field) int { return strings.Compare(a.origin(), b.origin()) })
	first, networks := lists[0], networksOf(lists[0])
	if !alike || slices.ContainsFunc(lists, func(f Field) bool { return !slices.Equal(networksOf(f), networks) }) {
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
		if !r.HTTP() {
			r.Policies = append(r.Policies, policy) // it closes them
		}
	}
}
