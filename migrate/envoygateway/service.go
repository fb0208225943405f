package envoygateway

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/foreign"
	"headgate/migrate/framework"
)

const (
	envoyServicePath  = "provider.kubernetes.envoyService."
	defaultController = "gateway.envoyproxy.io/gatewayclass-controller"
)

// readConfigurations returns Envoy Gateway's own configurations that have a default EnvoyProxy, and reports what it cannot read of them.
func readConfigurations(c *framework.Conversion) (all []framework.Field) {
	for _, configMap := range c.Objects("ConfigMap") {
		all = append(all, configMap.Get("data").Key("envoy-gateway.yaml").YAML())
	}
	for _, values := range c.ValuesOfChart("gateway-helm") {
		all = append(all, values.Get("config.envoyGateway"))
		c.ReportOverridesBelow(values, "config.envoyGateway.envoyProxy."+envoyServicePath, mayRestrictService)
	}
	return slices.DeleteFunc(all, func(f framework.Field) bool { return !f.Key("envoyProxy").Exists() })
}

// mayRestrictService judges a single value below envoyService.
func mayRestrictService(name, value string) bool {
	mayBePrivate := name == "type" && value != "LoadBalancer" && value != "NodePort"
	return mayBePrivate || strings.HasPrefix(name, "patch") || strings.HasSuffix(name, "source-ranges")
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
	if hasPrivateService(specs) { // Do not publish such a Gateway.
		// Report this on the Gateway, not on the EnvoyProxy, because other Gateways may override these settings.
		g.Source.Get("spec.listeners").
			FailClosed("its EnvoyProxy makes it reachable only inside the cluster or a tailnet, but headgate would expose its copy at the edge; " +
				"keep its routes on Envoy Gateway, or change envoyService in the input to a plain LoadBalancer with the clients' " +
				"loadBalancerSourceRanges, and convert again")
	}
	ranges := specs.get(envoyServicePath + "loadBalancerSourceRanges")
	if len(ranges.Items()) > 0 && !foreign.IsOpenAllowlist(framework.NetworksOf(ranges)) {
		c.convertSourceRanges(ranges, g)
	}
	for _, patch := range serviceMaps(specs, "patch") {
		// A JSON patch, which is a list of operations, is not analyzed, so assume that it restricts the clients.
		isJSONPatch := len(patch.Key("value").Items()) > 0
		if patch.Get("value.spec.loadBalancerSourceRanges").Exists() || isJSONPatch {
			patch.FailClosed("this patch may restrict access; set loadBalancerSourceRanges in envoyService instead")
		}
		framework.ReportRestrictions(patch.Get("value.metadata.annotations"), ranges.Items())
	}
	annotatedIPs := ""
	var overridden []string
	for _, annotations := range serviceMaps(specs, "annotations") {
		annotations = annotations.Without(overridden)
		overridden = append(overridden, annotations.Keys()...)
		framework.ReportRestrictions(annotations, ranges.Items())
		annotatedIPs = cmp.Or(annotatedIPs, convertServiceAnnotations(g, annotations))
	}
	loadBalancerIP := specs.get(envoyServicePath + "loadBalancerIP").Text()
	if len(g.Spec.Addresses) == 0 {
		addGatewayAddresses(g, loadBalancerIP+","+annotatedIPs)
	}
}

func hasPrivateService(specs policyStack) bool {
	const noDefaultType = "" // a patch without a type leaves the Service's type unchanged
	makesPrivate := func(patch framework.Field) bool { return framework.IsPrivate(patch.Get("value.spec"), noDefaultType) }
	return slices.ContainsFunc(serviceMaps(specs, "patch"), makesPrivate) ||
		specs.get(envoyServicePath+"type").Text() == "ClusterIP" ||
		specs.get(envoyServicePath+"loadBalancerClass").Text() == "tailscale"
}

func addGatewayAddresses(g *framework.Gateway, list string) {
	addresses := strings.Fields(strings.ReplaceAll(list, ",", " "))
	slices.Sort(addresses)
	for _, text := range slices.Compact(addresses) {
		if _, err := netip.ParseAddr(text); err == nil {
			g.Spec.Addresses = append(g.Spec.Addresses, gatewayv1.GatewaySpecAddress{Value: text})
		}
	}
}

func convertServiceAnnotations(g *framework.Gateway, annotations framework.Field) (addresses string) {
	for _, name := range annotations.Keys() {
		switch f := annotations.Key(name); {
		case framework.AsksForAddress(name):
			addresses += "," + f.Text()
		case strings.HasPrefix(name, "external-dns"):
			infrastructure := cmp.Or(g.Spec.Infrastructure, &gatewayv1.GatewayInfrastructure{})
			g.Spec.Infrastructure = infrastructure
			if infrastructure.Annotations == nil {
				infrastructure.Annotations = map[gatewayv1.AnnotationKey]gatewayv1.AnnotationValue{}
			}
			key := gatewayv1.AnnotationKey(name)
			infrastructure.Annotations[key] = cmp.Or(infrastructure.Annotations[key], gatewayv1.AnnotationValue(f.Text()))
		}
	}
	return addresses
}

// With trusted proxies, loadBalancerSourceRanges and a `clients` policy are not equivalent: the ranges check the connection's source, but
// the policy checks the forwarded client IP.
func (c conversion) convertSourceRanges(f framework.Field, g *framework.Gateway) {
	if c.trustedProxyCIDRs != nil { // headgate.yaml will have trustedProxies
		f.FailClosed("with trusted proxies, headgate would check the forwarded client IP instead of the connection's source address; " +
			"restrict access in a firewall instead")
		return
	}
	policy := c.PolicyIn(g.Namespace, f, f.Object().Name, framework.Map{"clients": framework.Map{"allow": f.Texts()}})
	g.Policies = append(g.Policies, policy)
	// In Envoy Gateway, the ranges also protect the Gateway's TCP, UDP and TLS routes. headgate cannot apply a policy to those routes, so they
	// must fail closed. Attaching the policy to them makes the framework do that.
	for _, r := range c.Routes() {
		if !r.IsHTTP() && slices.Contains(r.Gateways, g) {
			r.Policies = append(r.Policies, policy)
		}
	}
}
