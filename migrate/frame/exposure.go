package frame

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
)

// sideService finds the names of Services that lead to the proxy's own pages, and not to its routes.
var sideService = regexp.MustCompile(`-(admin|manager|portal|portalapi|dashboard|metrics|status)$`)

// Exposure returns the Services that lead to a proxy from outside the cluster, or the others if there is none. If only private ones
// lead to its routes, it closes them all, unless the proxy has a port of the node.
func (c *Conversion) Exposure(proxy *Object) []*Object {
	services := c.servicesOf(proxy)
	private := func(s *Object) bool { return IsPrivate(s.Key("spec"), "ClusterIP") }
	outer := slices.DeleteFunc(slices.Clone(services), private)
	public := slices.ContainsFunc(outer, func(s *Object) bool { return !sideService.MatchString(s.Name) })
	if at := slices.IndexFunc(services, private); at >= 0 && !public {
		c.closePrivate(services[at].Key("spec"), proxy.Get("spec.template"))
	}
	for _, s := range outer {
		c.unknown = append(c.unknown, ListInternal(s.Get("metadata.annotations"))...)
	}
	if len(outer) == 0 {
		return services
	}
	return outer
}

// ChartExposure is Exposure for the values of a chart. service is the part of them that describes the proxy's Service.
func (c *Conversion) ChartExposure(values, service Field) []*Object {
	if c.Runs() {
		return nil
	}
	c.unknown = append(c.unknown, ListInternal(service.Key("annotations"))...)
	if !IsPrivate(service, "LoadBalancer") {
		return nil
	}
	services := c.ReplaceService(values)
	ports := map[string]bool{}
	for _, s := range services {
		for _, p := range s.Get("spec.ports").Items() {
			ports[p.Key("port").text()] = true
		}
	}
	if !ports["80"] || !ports["443"] {
		c.closePrivate(service, values)
	}
	return services
}

// ReplaceService is for a chart whose own Service is private. It returns the public ones of the input that select the chart's proxy,
// and makes their source ranges count.
func (c *Conversion) ReplaceService(values Field) []*Object {
	release := releaseName(values.object)
	namespace := targetNamespace(values.object)
	labels := map[string][]string{
		"app.kubernetes.io/name":      {cmp.Or(values.Key("nameOverride").text(), c.product.Charts[0])},
		"app.kubernetes.io/instance":  {release, cmp.Or(values.Key("instanceLabelOverride").text(), release+"-"+namespace)},
		"app.kubernetes.io/component": {"app", "envoy"}, // of Kong and Contour
	}
	services := slices.DeleteFunc(c.Objects("Service"), func(s *Object) bool {
		selector := s.Get("spec.selector")
		return s.Namespace != namespace || IsPrivate(s.Key("spec"), "ClusterIP") || sideService.MatchString(s.Name) || !selector.Key("app.kubernetes.io/name").Exists() ||
			slices.ContainsFunc(selector.Keys(), func(key string) bool { return !slices.Contains(labels[key], selector.Key(key).text()) })
	})
	for _, s := range services {
		c.unknown = append(c.unknown, ListInternal(s.Get("metadata.annotations"))...)
	}
	c.replaced[values.object.Namespace+"/"+values.object.Name] = services
	return services
}

func releaseName(release *Object) string {
	name := release.Name
	if target := release.Get("spec.targetNamespace").text(); target != "" && release.Kind == "HelmRelease" {
		name = target + "-" + name
	}
	return cmp.Or(release.Get("spec.releaseName").text(), release.Get("spec.source.helm.releaseName").text(), name)
}

func targetNamespace(release *Object) string {
	return cmp.Or(release.Get("spec.targetNamespace").text(), release.Get("spec.destination.namespace").text(), release.Namespace)
}

// IsPrivate reports whether only the cluster or a tailnet gets through a Service. It takes the spec, or what a chart makes that of.
func IsPrivate(service Field, defaultType string) bool {
	return cmp.Or(service.Key("type").text(), defaultType) == "ClusterIP" && len(service.Key("externalIPs").Items()) == 0 ||
		service.Key("loadBalancerClass").text() == "tailscale" || service.Key("enabled").value == false || service.Key("create").value == false
}

// ListInternal lists and returns the annotations of a Service that ask a cloud for an internal load balancer.
func ListInternal(annotations Field) (all []Field) {
	for _, name := range annotations.Keys() {
		asks := strings.Contains(name, "internal") && !strings.HasPrefix(name, "external-dns")
		if f := annotations.Key(name); asks && f.text() != "false" || strings.EqualFold(f.text(), "internal") {
			f.Differs("the load balancer may have been private; give the copy an address that is as private")
			all = append(all, f)
		}
	}
	return all
}

func (c *Conversion) closePrivate(service, pods Field) {
	if !onHost(pods, "") {
		c.CloseAll(service.Key("type"), "%s is reachable only inside the cluster or a tailnet, and headgate is on the edge; "+
			"give it a plain Service with type: LoadBalancer and the clients' loadBalancerSourceRanges in the input, and convert again", c.product.Name)
	}
}

// HasHostPorts reports whether a pod's spec, or the values of a chart, give clients some ports of the node, but not all.
func HasHostPorts(f Field) bool { return onHost(f, "") && f.Key("hostNetwork").value != true }

// onHost finds a port of the node for clients in a pod, or in the values of a chart. key is that of the field.
func onHost(f Field, key string) bool {
	switch {
	case sideService.MatchString("-" + key), sideService.MatchString("-"+f.Key("name").text()) && f.Key("containerPort").Exists(), f.Key("hostIP").text() == "127.0.0.1":
		return false
	case key == "hostNetwork", key == "hostPort", key == "useHostPort":
		port, _ := f.value.(float64)
		return port > 0 || f.value == true || slices.ContainsFunc(f.Keys(), func(name string) bool { return name != "metrics" && f.Key(name).value == true })
	}
	return slices.ContainsFunc(f.Keys(), func(name string) bool { return onHost(f.Key(name), name) }) ||
		slices.ContainsFunc(f.Items(), func(item Field) bool { return onHost(item, "") })
}
