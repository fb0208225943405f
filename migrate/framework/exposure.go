package framework

import (
	"cmp"
	"slices"

	"headgate/internal/lazyregexp"
)

// headgate runs on the network edge, so the routes of a private installation fail closed. An installation is private if it is reachable
// only inside the cluster or a Tailscale network, such as a Traefik with only a ClusterIP Service.

// adminService matches the names of Services for the proxy's admin API, dashboard or metrics, which carry no client traffic.
var adminService = lazyregexp.New(`-(admin|manager|portal|portalapi|dashboard|metrics|status)$`)

// PrivateServiceAmong returns a Service that shows that the old gateway's proxy is private, or nil. services are those that select the
// proxy, and podTemplate describes its pods. An external Service for the admin API does not make the proxy public, but a host port does.
func PrivateServiceAmong(services []*Object, podTemplate Field) *Object {
	servesExternalClients := func(s *Object) bool { return !isPrivateService(s) && !adminService.MatchString(s.Name) }
	at := slices.IndexFunc(services, isPrivateService)
	if at < 0 || slices.ContainsFunc(services, servesExternalClients) || listensOnNode(podTemplate) {
		return nil
	}
	return services[at]
}

func isPrivateService(s *Object) bool { return IsPrivate(s.Key("spec"), "ClusterIP") }

// ReadExposure reports the exposure of a proxy, which is a Deployment or DaemonSet. If the proxy is private, all converted routes fail
// closed. It returns the Services through which the proxy is reached from outside the cluster. If there are none, it returns all Services
// of the proxy.
func (c *Conversion) ReadExposure(proxy *Object) []*Object {
	c.proxies = append(c.proxies, proxy)
	services := c.servicesOf(proxy)
	if s := PrivateServiceAmong(services, proxy.Get("spec.template")); s != nil {
		c.closePrivate(s.Get("spec.type"))
	}
	external := slices.DeleteFunc(slices.Clone(services), isPrivateService)
	if len(external) == 0 {
		return services
	}
	return external
}

// ChartExposure reports the exposure of a proxy that the input describes only by the values of a Helm chart. If the proxy is private, all
// converted routes fail closed. service is the section of the values that describes the proxy's Service, such as {type: ClusterIP}.
func (c *Conversion) ChartExposure(values, service Field) {
	// A live cluster has the real Services. A chart's Service is assumed to be a LoadBalancer unless the values say otherwise.
	if c.RunsInCluster() || !IsPrivate(service, "LoadBalancer") {
		return
	}
	var ports []string
	for _, s := range c.FindReplacementServices(values) {
		ports = append(ports, flattenValues("", s.Get("spec.ports"))...)
	}
	// The chart's own Service is private. The proxy is still public if other Services expose both HTTP and HTTPS, or it uses host ports.
	if exposesBoth := slices.Contains(ports, "port=80") && slices.Contains(ports, "port=443"); !exposesBoth && !listensOnNode(values) {
		c.closePrivate(service.Key("type"))
	}
}

// FindReplacementServices returns the public Services in the input that select a chart's proxy, and so replace the chart's own private
// Service. It also records them, so that their loadBalancerSourceRanges are converted.
func (c *Conversion) FindReplacementServices(values Field) []*Object {
	release := releaseName(values.object)
	namespace := targetNamespace(values.object)
	names := c.product.Charts
	if override := values.Key("nameOverride").peekText(); override != "" {
		names = []string{override}
	}
	// The chart is not rendered, so the labels of the proxy's pods must be guessed from the values and from the name of the product's chart.
	// A selector matches those pods if it has the label app.kubernetes.io/name, and if each label in it has one of the values below.
	possibleValuesByLabel := map[string][]string{
		"app.kubernetes.io/name":      names,
		"app.kubernetes.io/instance":  {release, cmp.Or(values.Key("instanceLabelOverride").peekText(), release+"-"+namespace)},
		"app.kubernetes.io/component": {"app", "envoy"}, // "app" in Kong's chart, and "envoy" in Contour's
	}
	selectsProxy := func(s *Object) bool {
		selector := s.Get("spec.selector")
		hasNameLabel := selector.Key("app.kubernetes.io/name").Exists()
		differsFromPods := func(key string) bool {
			return !slices.Contains(possibleValuesByLabel[key], selector.Key(key).peekText())
		}
		return hasNameLabel && !slices.ContainsFunc(selector.Keys(), differsFromPods)
	}
	services := slices.DeleteFunc(c.Objects("Service"), func(s *Object) bool {
		exposesProxy := s.Namespace == namespace && !isPrivateService(s) && !adminService.MatchString(s.Name) && selectsProxy(s)
		return !exposesProxy || c.hasOnlyAdminPorts(s)
	})
	c.replacementServices[releaseKey(values)] = services
	return services
}

// A Flux HelmRelease can set the name in spec.releaseName, and an Argo CD Application in spec.source.helm.releaseName. The default is the
// object's name, which Flux prefixes with spec.targetNamespace.
func releaseName(release *Object) string {
	name := release.Name
	if target := release.Get("spec.targetNamespace").peekText(); target != "" && release.Kind == "HelmRelease" {
		name = target + "-" + name
	}
	return cmp.Or(release.Get("spec.releaseName").peekText(), release.Get("spec.source.helm.releaseName").peekText(), name)
}

// Argo CD has the namespace in spec.destination.namespace.
func targetNamespace(release *Object) string {
	return cmp.Or(release.Get("spec.targetNamespace").peekText(), release.Get("spec.destination.namespace").peekText(), release.Namespace)
}

// IsPrivate reports whether a Service is reachable only from the cluster or through Tailscale. It accepts a Service's spec, or the
// equivalent section of a chart's values. defaultType is the Service's type if the field "type" is missing.
func IsPrivate(service Field, defaultType string) bool {
	clusterOnly := cmp.Or(service.Key("type").peekText(), defaultType) == "ClusterIP" && len(service.Key("externalIPs").Items()) == 0
	onTailscale := service.Key("loadBalancerClass").peekText() == "tailscale"
	// value has the type any, so these comparisons are true only for an explicit false, and not for a missing key.
	disabledInChart := service.Key("enabled").value == false || service.Key("create").value == false
	return clusterOnly || onTailscale || disabledInChart
}

func (c *Conversion) closePrivate(evidence Field) {
	c.CloseAll(evidence, "%s is reachable only inside the cluster or a tailnet, but headgate would expose its routes at the edge; "+
		"in the input, give it a plain Service with type: LoadBalancer and the clients' loadBalancerSourceRanges, "+
		"and convert again", c.product.Name)
}

// ReleasesIn returns the Helm releases that install into a namespace. It returns none for a live cluster, which has the rendered objects.
func (c *Conversion) ReleasesIn(namespace string) []*Object {
	releases := slices.Concat(c.Objects("HelmRelease"), c.Objects("HelmChart"), c.Objects("Application"))
	return slices.DeleteFunc(releases, func(o *Object) bool { return c.in.IsFromCluster || targetNamespace(o) != namespace })
}

// HasHostPorts reports whether a pod spec, or the values of a chart, expose individual host ports rather than using hostNetwork.
func HasHostPorts(f Field) bool {
	return listensOnNode(f) && f.Key("hostNetwork").value != true
}

// listensOnNode reports whether the proxy accepts clients directly on its node's address, so that it can be public without a Service. f is
// a pod spec or the values of a chart.
func listensOnNode(f Field) bool { return containsHostPort(f, "") }

// fieldName is the key under which f is stored. It is "" for a list item, and for the field at which the search starts.
func containsHostPort(f Field, fieldName string) bool {
	isAdminName := func(name string) bool { return adminService.MatchString("-" + name) } // the pattern matches suffixes, as in "-metrics"
	isAdminPort := f.Key("containerPort").Exists() && isAdminName(f.Key("name").peekText())
	boundToLocalhost := f.Key("hostIP").peekText() == "127.0.0.1"
	switch {
	case isAdminName(fieldName), isAdminPort, boundToLocalhost:
		return false
	case fieldName == "hostNetwork", fieldName == "hostPort", fieldName == "useHostPort":
		return enablesHostPort(f)
	}
	return slices.ContainsFunc(f.Keys(), func(name string) bool { return containsHostPort(f.Key(name), name) }) ||
		slices.ContainsFunc(f.Items(), func(item Field) bool { return containsHostPort(item, "") })
}

// enablesHostPort interprets the value of hostNetwork, hostPort or useHostPort. Depending on the chart, that is a port number,
// a boolean, or a mapping of booleans such as {http: true}.
func enablesHostPort(f Field) bool {
	port, _ := f.value.(float64)
	if port > 0 || f.value == true {
		return true
	}
	return slices.ContainsFunc(f.Keys(), func(name string) bool { return name != "metrics" && f.Key(name).value == true })
}

// closeForParameters makes a Gateway fail closed if its parametersRef, or that of its GatewayClass, names an object that the converter
// cannot read. That object might keep the Gateway private, for example by giving it a Service of type ClusterIP.
func (c *Conversion) closeForParameters(g *Gateway) {
	check := func(ref Field, namespace string) {
		if !ref.Exists() {
			return
		}
		kind, name := ref.Key("kind").peekText(), ref.Key("name").peekText()
		at := g.Source.Get("spec.listeners")
		switch {
		case !slices.ContainsFunc(c.product.Kinds, func(k Kind) bool { return k.Kind == kind }):
			at.FailClosed("%s %s/%s is not converted, and may keep the Gateway private; "+
				"if the Gateway is public and that object has no access control, remove parametersRef from the input, "+
				"and convert again", kind, namespace, name)
		case c.Find(kind, namespace, name) == nil:
			at.FailClosed("%s %s/%s is not in the input, and may keep the Gateway private; add it", kind, namespace, name)
		}
	}
	check(g.Source.Get("spec.infrastructure.parametersRef"), g.Namespace)
	if class := c.Find("GatewayClass", "", string(g.Spec.GatewayClassName)); class != nil {
		check(class.Get("spec.parametersRef"), class.Get("spec.parametersRef.namespace").peekText())
	}
}
