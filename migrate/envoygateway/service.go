package envoygateway

import (
	"cmp"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/internal/textfile"
	"headgate/migrate/framework"
)

const (
	envoyService      = "provider.kubernetes.envoyService"
	envoyServicePath  = envoyService + "."
	defaultController = "gateway.envoyproxy.io/gatewayclass-controller"
)

// readConfigurations returns Envoy Gateway's own configurations that have a default EnvoyProxy, and reports what it cannot read of them.
func readConfigurations(c *framework.Conversion) (all []framework.Field) {
	for _, configMap := range c.Objects("ConfigMap") {
		all = append(all, configMap.Get("data").Key("envoy-gateway.yaml").YAML())
	}
	for _, values := range c.ValuesOfCharts("config.envoyGateway.envoyProxy."+envoyService, "gateway-helm", "envoy-gateway") {
		all = append(all, values.Get("config.envoyGateway"))
	}
	return slices.DeleteFunc(all, func(f framework.Field) bool { return !f.Key("envoyProxy").Exists() })
}

// envoyProxySpecsOf returns the specs of the EnvoyProxies that configure a Gateway: the one that the Gateway names, the one that its
// GatewayClass names, and the default of its controller.
func (c conversion) envoyProxySpecsOf(g *framework.Gateway) (specs policyStack) {
	add := func(ref framework.Field, namespace string) {
		if o := c.Find("EnvoyProxy", namespace, ref.Key("name").Text()); o != nil {
			specs = append(specs, o.Key("spec"))
		}
	}
	add(g.Source.Get("spec.infrastructure.parametersRef"), g.Namespace)
	class := c.Find("GatewayClass", "", string(g.Spec.GatewayClassName))
	if class != nil {
		add(class.Get("spec.parametersRef"), class.Get("spec.parametersRef.namespace").Text())
	}
	if len(specs) > 0 && !slices.ContainsFunc(specs, mergesWithNext) {
		return specs
	}
	for _, configuration := range c.configurations {
		controller := cmp.Or(configuration.Get("gateway.controllerName").Text(), defaultController)
		isPlaceholder := !strings.Contains(controller, "/") // The name of a controller is a domain with a path.
		if class == nil || isPlaceholder || class.Get("spec.controllerName").Peek() == controller {
			specs = append(specs, configuration.Key("envoyProxy"))
		}
	}
	return specs
}

// isMergeUncertain reports whether the input lacks what an EnvoyProxy merges with, or has defaults that contradict each other.
func (c conversion) isMergeUncertain(specs policyStack) bool {
	defaults := slices.DeleteFunc(slices.Clone(specs), isEnvoyProxy)
	differs := func(spec framework.Field) bool {
		return !reflect.DeepEqual(spec.Get(envoyService).Peek(), defaults[0].Get(envoyService).Peek())
	}
	lacksBase := len(specs) == 1 && isEnvoyProxy(specs[0]) && mergesWithNext(specs[0]) && !c.ReadsCluster()
	return lacksBase || slices.ContainsFunc(defaults, differs)
}

func mergesWithNext(spec framework.Field) bool {
	return cmp.Or(spec.Key("mergeType").Text(), "Replace") != "Replace"
}

// serviceMaps returns the maps that make up a field of envoyService, the most specific first. A merge keeps the keys of all of them.
func serviceMaps(specs policyStack, name string) (all []framework.Field) {
	for _, spec := range specs {
		isReplacedClassProxy := len(all) > 0 && isEnvoyProxy(spec) && !mergesWithNext(specs[0])
		if f := spec.Get(envoyServicePath + name); f.Exists() && !isReplacedClassProxy {
			all = append(all, f)
		}
	}
	return all
}

// isEnvoyProxy is false for a default, which is in a ConfigMap or a release.
func isEnvoyProxy(spec framework.Field) bool { return spec.Object().Kind == "EnvoyProxy" }

func (c conversion) convertEnvoyService(g *framework.Gateway) {
	specs := c.envoyProxySpecsOf(g)
	if len(specs) == 0 {
		return
	}
	for _, spec := range specs {
		if isEnvoyProxy(spec) { // The rest of a ConfigMap or a release does not concern the Gateway.
			spec = spec.Object().Field
		}
		g.From = append(g.From, spec)
	}
	class := specs.get(envoyServicePath + "loadBalancerClass")
	makesPrivate := func(patch framework.Field) bool { return framework.IsPrivate(patch.Get("value.spec"), "") }
	if slices.ContainsFunc(serviceMaps(specs, "patch"), makesPrivate) ||
		specs.get(envoyServicePath+"type").Text() == "ClusterIP" || class.Text() == "tailscale" {
		// Report this on the Gateway, not on the EnvoyProxy, because other Gateways may override these settings.
		g.Source.Get("spec.listeners").
			FailClosed("its EnvoyProxy makes it reachable only inside the cluster or a tailnet, but headgate would expose its copy at the edge; " +
				"keep its routes on Envoy Gateway, or change envoyService in the input to a plain LoadBalancer with the clients' " +
				"loadBalancerSourceRanges, and convert again")
	}
	if c.isMergeUncertain(specs) {
		g.Source.Get("spec.listeners").FailClosed("its EnvoyProxies cannot be merged with certainty, and may restrict its clients; " +
			"read the live cluster with --kubeconfig")
	}
	descriptions := []framework.Field{specs.get(envoyServicePath + "loadBalancerSourceRanges"), class}
	for _, patch := range serviceMaps(specs, "patch") {
		if _, isMerged := patch.Key("value").Peek().(framework.Map); !isMerged { // The operations of a JSON patch are not analyzed.
			patch.FailClosed("this patch may restrict access; set loadBalancerSourceRanges in envoyService instead")
		}
		descriptions = append(descriptions, patch.Key("value"))
	}
	annotatedIPs := ""
	var overridden []string
	for _, annotations := range serviceMaps(specs, "annotations") {
		annotations = annotations.Without(overridden)
		overridden = append(overridden, annotations.Keys()...)
		descriptions = append(descriptions, annotations)
		annotatedIPs = cmp.Or(annotatedIPs, convertServiceAnnotations(g, annotations))
	}
	c.Restrict(framework.RestrictionsOf(descriptions), cmp.Or(descriptions[0].Object(), specs[0].Object()).Name, g)
	if loadBalancerIP := specs.get(envoyServicePath + "loadBalancerIP").Text(); len(g.Spec.Addresses) == 0 {
		addGatewayAddresses(g, loadBalancerIP+","+annotatedIPs)
	}
}

func addGatewayAddresses(g *framework.Gateway, list string) {
	addresses := slices.Sorted(slices.Values(textfile.SplitList(list)))
	for _, text := range slices.Compact(addresses) {
		if _, err := netip.ParseAddr(text); err == nil {
			g.Spec.Addresses = append(g.Spec.Addresses, gatewayv1.GatewaySpecAddress{Value: text})
		}
	}
}

func convertServiceAnnotations(g *framework.Gateway, annotations framework.Field) (addresses string) {
	for _, name := range annotations.Keys() {
		switch f := annotations.Key(name); {
		case snapshot.AsksForAddress(name):
			addresses += "," + f.Text()
		case strings.HasPrefix(name, "external-dns"):
			g.Spec.Infrastructure = cmp.Or(g.Spec.Infrastructure, &gatewayv1.GatewayInfrastructure{})
			merged := map[gatewayv1.AnnotationKey]gatewayv1.AnnotationValue{gatewayv1.AnnotationKey(name): gatewayv1.AnnotationValue(f.Text())}
			maps.Copy(merged, g.Spec.Infrastructure.Annotations) // The Gateway's own annotations win.
			g.Spec.Infrastructure.Annotations = merged
		}
	}
	return addresses
}
