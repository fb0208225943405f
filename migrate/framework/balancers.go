package framework

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/foreign"
	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/migrate/report"
)

// The old gateway may be protected outside its routes, by its load balancer. This file converts source ranges, and closes the routes for
// anything else that may restrict clients, so that a migration does not make private routes public.

// Both patterns match the path of a Field.
var (
	sourceRangesPath = lazyregexp.New(`(loadBalancerSourceRanges|kubernetes\.io/(load-balancer-source|azure-allowed-ip)-ranges\])$`)
	annotationsPath  = lazyregexp.New(`(?i)annotations\w*$`)
)

// Restrictions are the fields by which the load balancers of a gateway may limit its clients.
type Restrictions struct {
	// Ranges are the lists of source ranges. RangesDiffer is set unless all load balancers have the same list.
	Ranges       []Field
	RangesDiffer bool
	// Unknown are the annotations that may refuse clients, and Networks those that choose where the address is reachable.
	Unknown, Networks []Field
}

// RestrictionsOf takes the descriptions of each load balancer: a Service, or sections of a chart's values.
func RestrictionsOf(balancers ...[]Field) (r Restrictions) {
	isOpen := func(list Field) bool { return foreign.IsOpenAllowlist(NetworksOf(list)) }
	anyOpen := false
	for _, descriptions := range balancers {
		var own Restrictions
		for _, f := range descriptions {
			own.collect(f)
		}
		if !slices.ContainsFunc(own.Unknown, IsRangesPolicy) { // As a deny list, 0.0.0.0/0 is not open.
			own.Ranges = slices.DeleteFunc(own.Ranges, isOpen)
		}
		anyOpen = anyOpen || len(own.Ranges) == 0
		r.Ranges, r.Unknown, r.Networks = append(r.Ranges, own.Ranges...), append(r.Unknown, own.Unknown...), append(r.Networks, own.Networks...)
	}
	differs := func(list Field) bool { return anyOpen || !slices.Equal(NetworksOf(list), NetworksOf(r.Ranges[0])) }
	r.RangesDiffer = slices.ContainsFunc(r.Ranges, differs)
	return r
}

func (r *Restrictions) collect(f Field) {
	switch text := f.peekText(); {
	case sourceRangesPath.MatchString(f.path) && len(NetworksOf(f)) > 0:
		r.Ranges = append(r.Ranges, f)
	case annotationsPath.MatchString(f.path) && text != "": // such as a variable that is substituted later
		r.Unknown = append(r.Unknown, f)
	case strings.HasSuffix(f.path, "loadBalancerClass") && containsAny(text, []string{"internal", "private"}):
		r.Networks = append(r.Networks, f)
	}
	for _, name := range f.Keys() {
		switch part := f.Key(name); {
		case sourceRangesPath.MatchString(part.path) || !annotationsPath.MatchString(f.path):
			r.collect(part)
		case part.value == nil || part.value == "":
		case snapshot.MayChooseNetwork(name, part.peekText()):
			r.Networks = append(r.Networks, part)
		case snapshot.MayRestrictClients(name, part.peekText()):
			r.Unknown = append(r.Unknown, part)
		}
	}
}

// IsRangesPolicy reports whether a field is the annotation by which Cilium makes source ranges a deny list.
func IsRangesPolicy(f Field) bool {
	return strings.HasSuffix(f.path, "["+snapshot.SourceRangesPolicy+"]")
}

// NetworksOf returns the sorted IP ranges in a list or a comma-separated string.
func NetworksOf(f Field) []string {
	networks := strings.Fields(strings.ReplaceAll(f.peekText(), ",", " "))
	for _, item := range f.Items() {
		networks = append(networks, strings.TrimSpace(item.peekText()))
	}
	return slices.Sorted(slices.Values(networks))
}

// report returns the fields that have got a finding.
func (r Restrictions) report() []Field {
	for _, f := range r.Unknown {
		f.FailClosed("this annotation is not converted, and may make the load balancer refuse clients; if it does, " +
			"enforce that in a policy or a firewall, remove the annotation and any source ranges from the input, and convert again")
	}
	for _, f := range r.Networks {
		f.Differs("the old load balancer may be an internal one; if so, give the new Gateway a private address too")
	}
	return slices.Concat(r.Unknown, r.Networks)
}

// reportPassedOn is for annotations that the old gateway passes on to a Service. The rest of that Service is unknown, so source ranges
// among them are not converted.
func reportPassedOn(annotations Field) []Field {
	r := RestrictionsOf([]Field{annotations})
	r.Unknown = append(r.Unknown, r.Ranges...)
	return r.report()
}

// ReportPassedOn reviews annotations that the product passes on to a Service which may carry any of its routes.
func (c *Conversion) ReportPassedOn(annotations Field) {
	c.affectsAllRoutes = append(c.affectsAllRoutes, reportPassedOn(annotations)...)
}

// Restrict turns source ranges into a policy of the Gateways, and reports all other restrictions. It returns the fields whose findings
// concern the routes.
//
// If the lists differ, it is unknown which routes were behind which. Behind a trusted proxy, the ranges have tested the address of that
// proxy, but a policy would test the client IP that it forwards.
func (c *Conversion) Restrict(r Restrictions, policyName string, gateways ...*Gateway) []Field {
	if len(r.Ranges) == 0 || len(gateways) == 0 {
		return r.report()
	}
	first := r.Ranges[0]
	if r.RangesDiffer || c.settings["trustedProxies"] != nil {
		first.FailClosed("this allowlist cannot be converted together with trusted proxies, or with a load balancer that has a different list " +
			"or none; convert one installation at a time, or enforce the list in a firewall and remove it from the input")
		return append(r.report(), first)
	}
	first.Note("this allowlist becomes a policy of the Gateways behind it; clients outside it get 403")
	policy := c.PolicyIn(gateways[0].Namespace, first, policyName, Map{"clients": Map{"allow": NetworksOf(first)}})
	for _, g := range gateways {
		g.Policies = append(g.Policies, policy)
	}
	for _, route := range c.routes {
		// A policy cannot be enforced on a TCP, UDP or TLS route, so checkRules closes such a route if it has one.
		if !route.IsHTTP() && slices.ContainsFunc(route.Gateways, func(g *Gateway) bool { return slices.Contains(gateways, g) }) {
			route.Policies = append(route.Policies, policy)
		}
	}
	return r.report()
}

// AddBalancer records the section of a chart's values that describes a load balancer. label is "" for the chart's main Service.
func (c *Conversion) AddBalancer(label string, section Field) {
	if !c.RunsInCluster() { // A live cluster has the rendered Services.
		key := releaseKey(section) + label
		c.balancers[key] = append(c.balancers[key], section)
	}
}

// The key omits the kind, because k3s describes one release with both a HelmChart and a HelmChartConfig.
func releaseKey(values Field) string { return values.object.Namespace + "/" + values.object.Name + "/" }

// CountsAsBalancer leaves out an unrestricted NodePort Service, such as one for metrics, so that it does not contradict the source ranges.
func CountsAsBalancer(s *Object) bool {
	return s.Get("spec.type").peekText() == "LoadBalancer" || !isPrivateService(s) && RestrictionsOf([]Field{s.Field}).exist()
}

func (r Restrictions) exist() bool { return len(r.Ranges)+len(r.Unknown)+len(r.Networks) > 0 }

func (c *Conversion) servicesOf(workload *Object) []*Object {
	labels := workload.Get("spec.template.metadata.labels")
	return slices.DeleteFunc(c.Objects("Service"), func(s *Object) bool {
		selector := s.Get("spec.selector")
		differsFromPods := func(key string) bool { return selector.Key(key).peekText() != labels.Key(key).peekText() }
		selectsPods := s.Namespace == workload.Namespace && len(selector.Keys()) > 0 && !slices.ContainsFunc(selector.Keys(), differsFromPods)
		return !selectsPods || c.hasOnlyAdminPorts(s)
	})
}

func isWebPort(port Field) bool {
	return slices.Contains([]string{"80", "443"}, port.Key("port").peekText())
}

func (c *Conversion) hasOnlyAdminPorts(s *Object) bool {
	ports := s.Get("spec.ports").Items()
	return len(ports) > 0 && !slices.ContainsFunc(ports, func(port Field) bool {
		return isWebPort(port) || !slices.Contains(c.product.AdminPorts, cmp.Or(port.Key("targetPort").peekText(), port.Key("port").peekText()))
	})
}

func (c *Conversion) reviewBalancers() {
	for _, workload := range slices.Concat(c.Workloads(), c.proxies) {
		for _, s := range slices.DeleteFunc(c.servicesOf(workload), func(s *Object) bool { return !CountsAsBalancer(s) }) {
			c.balancers[s.String()] = []Field{s.Field}
		}
	}
	for key, services := range c.replacementServices {
		for _, s := range services {
			delete(c.balancers, key)
			c.balancers[s.String()] = []Field{s.Field}
		}
	}
	var balancers [][]Field
	for _, key := range slices.Sorted(maps.Keys(c.balancers)) {
		balancers = append(balancers, c.balancers[key])
	}
	c.affectsAllRoutes = append(c.affectsAllRoutes, c.Restrict(RestrictionsOf(balancers...), c.product.Command+"-clients", c.gateways...)...)
	for _, s := range c.Objects("Service") {
		r := RestrictionsOf([]Field{s.Field})
		if isPrivateService(s) && len(c.proxies)+len(c.balancers) == 0 {
			r.Unknown = append(r.Unknown, s.Get("spec.type"))
		}
		if r.exist() && c.mayLeadToMissingProxy(s) {
			for _, f := range append(r.Ranges, r.Unknown...) {
				c.CloseAll(f, "this Service may restrict clients, and may lead to %s; add the workload that it selects to the input", c.product.Name)
			}
			c.affectsAllRoutes = append(c.affectsAllRoutes, Restrictions{Networks: r.Networks}.report()...)
		}
	}
}

// mayLeadToMissingProxy reports whether a load balancer's pods are not in the input, and may be the product's. That is assumed if its
// selector names the product. With a web port, it is also assumed if its names resemble the product's, or the input shows no proxy.
func (c *Conversion) mayLeadToMissingProxy(s *Object) bool {
	if c.ReadsCluster() || s.Get("spec.type").peekText() != "LoadBalancer" || c.balancers[s.String()] != nil || c.hasOnlyAdminPorts(s) {
		return false
	}
	selector := s.Get("spec.selector")
	isSelected := func(workload *Object) bool { return slices.Contains(c.servicesOf(workload), s) }
	labels := report.CompactJSON(selector.value)
	selects := func(name string) bool { return strings.Contains(labels, `:"`+name+`"`) }
	word, _, _ := strings.Cut(c.product.Command, "-")
	showsProxy := (len(c.proxies)+len(c.balancers) > 0 || c.hasRelease) && !strings.Contains(s.Name+labels, word)
	isOfOtherRelease := slices.ContainsFunc(c.ReleasesIn(s.Namespace), func(release *Object) bool { return selects(releaseName(release)) })
	mayBeProxy := selects(c.product.Command) || slices.ContainsFunc(c.product.Charts, selects) ||
		!showsProxy && !isOfOtherRelease && selector.Exists() && slices.ContainsFunc(s.Get("spec.ports").Items(), isWebPort)
	return mayBeProxy && !slices.ContainsFunc(append(c.Objects("Deployment"), c.Objects("DaemonSet")...), isSelected)
}
