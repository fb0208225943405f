package framework

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
)

// Exposure says who can reach an installation.
type Exposure int

// The exposures, from the widest to the narrowest.
const (
	// Public is also assumed if the input does not say.
	Public Exposure = iota
	// Internal is a cloud's internal load balancer.
	Internal
	// Private is reachable only inside the cluster or a tailnet.
	Private
)

// sideService finds the names of Services that lead to the proxy's own pages, and not to its routes.
var sideService = regexp.MustCompile(`-(admin|manager|portal|portalapi|dashboard|metrics|status)$`)

// ExposureOf judges a proxy by the Services that select it, and by the template of its pods. It also returns the field that decides.
func ExposureOf(services []*Object, pods Field) (Exposure, Field) {
	outer := slices.DeleteFunc(slices.Clone(services), isPrivateService)
	leadsToRoutes := slices.ContainsFunc(outer, func(s *Object) bool { return !sideService.MatchString(s.Name) })
	if at := slices.IndexFunc(services, isPrivateService); at >= 0 && !leadsToRoutes && !onHost(pods, "") {
		return Private, services[at].Get("spec.type")
	}
	for _, s := range outer {
		if asking := internalAnnotations(s.Get("metadata.annotations")); len(asking) > 0 {
			return Internal, asking[0]
		}
	}
	return Public, Field{}
}

func isPrivateService(s *Object) bool { return IsPrivate(s.Key("spec"), "ClusterIP") }

// ReadExposure returns the Services that lead to a proxy from outside the cluster, or the others if there is none. It closes all routes
// if the proxy is private.
func (c *Conversion) ReadExposure(proxy *Object) []*Object {
	services := c.servicesOf(proxy)
	if exposure, at := ExposureOf(services, proxy.Get("spec.template")); exposure == Private {
		c.closePrivate(proxy, at)
	}
	outer := slices.DeleteFunc(slices.Clone(services), isPrivateService)
	for _, s := range outer {
		c.listInternal(proxy, s.Get("metadata.annotations"))
	}
	if len(outer) == 0 {
		return services
	}
	return outer
}

// ChartExposure is ReadExposure for the values of a chart. service is the part of them that describes the proxy's Service.
func (c *Conversion) ChartExposure(values, service Field) []*Object {
	if c.Runs() {
		return nil
	}
	c.listInternal(values.object, service.Key("annotations"))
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
	if (!ports["80"] || !ports["443"]) && !onHost(values, "") {
		c.closePrivate(values.object, service.Key("type"))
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
		c.listInternal(values.object, s.Get("metadata.annotations"))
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

// internalAnnotations returns the annotations of a Service that ask a cloud for an internal load balancer.
func internalAnnotations(annotations Field) (all []Field) {
	for _, name := range annotations.Keys() {
		asks := strings.Contains(name, "internal") && !strings.HasPrefix(name, "external-dns")
		if f := annotations.Key(name); asks && f.text() != "false" || strings.EqualFold(f.text(), "internal") {
			all = append(all, f)
		}
	}
	return all
}

// ListInternal reports and returns the annotations of a Service that ask a cloud for an internal load balancer.
func ListInternal(annotations Field) []Field {
	all := internalAnnotations(annotations)
	for _, f := range all {
		f.Differs("the load balancer may have been private; give the copy an address that is as private")
	}
	return all
}

// listInternal and closePrivate take the workload or the release of a proxy.
func (c *Conversion) listInternal(proxy *Object, annotations Field) {
	if asking := ListInternal(annotations); len(asking) > 0 {
		c.unknown = append(c.unknown, asking...)
		c.exposures[proxy] = max(c.exposures[proxy], Internal)
	}
}

func (c *Conversion) closePrivate(proxy *Object, at Field) {
	c.exposures[proxy] = Private
	c.CloseAll(at, "%s is reachable only inside the cluster or a tailnet, and headgate is on the edge; give it a plain Service with "+
		"type: LoadBalancer and the clients' loadBalancerSourceRanges in the input, and convert again", c.product.Name)
}

// ReleasesIn returns the Helm releases that install into a namespace. A cluster has none to consider, because it shows their objects.
func (c *Conversion) ReleasesIn(namespace string) []*Object {
	releases := slices.Concat(c.Objects("HelmRelease"), c.Objects("HelmChart"), c.Objects("Application"))
	return slices.DeleteFunc(releases, func(o *Object) bool { return c.in.Live || targetNamespace(o) != namespace })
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

// closeForParameters closes a Gateway whose settings are in an object that the converter cannot read. That object may give the Gateway
// a Service of type ClusterIP, for example.
func (c *Conversion) closeForParameters(g *Gateway) {
	check := func(ref Field, namespace string) {
		kind, name := ref.Key("kind").text(), ref.Key("name").text()
		switch at := g.Source.Get("spec.listeners"); {
		case !ref.Exists():
		case !slices.ContainsFunc(c.product.Kinds, func(k Kind) bool { return k.Kind == kind }):
			at.Close("%s %s/%s is not converted, and may keep the Gateway private; if the Gateway is public and has no checks there, "+
				"remove parametersRef from the input, and convert again", kind, namespace, name)
		case c.Find(kind, namespace, name) == nil:
			at.Close("%s %s/%s is not in the input, and may keep the Gateway private; add it", kind, namespace, name)
		}
	}
	check(g.Source.Get("spec.infrastructure.parametersRef"), g.Namespace)
	if class := c.Find("GatewayClass", "", string(g.Spec.GatewayClassName)); class != nil {
		check(class.Get("spec.parametersRef"), class.Get("spec.parametersRef.namespace").text())
	}
}
