package envoygateway

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
)

func (c conversion) convertClientValidation(clientValidation framework.Field, target framework.Target) {
	validation := &gatewayv1.FrontendTLSValidation{}
	acceptIfValue(clientValidation.Key("mode"), "RequireAndVerify")
	if clientValidation.Key("optional").Bool() {
		validation.Mode = gatewayv1.AllowInsecureFallback
	}
	for _, ref := range clientValidation.Key("caCertificateRefs").Items() {
		kind := cmp.Or(ref.Key("kind").Text(), "Secret")
		name := ref.Key("name").Text()
		namespace, granted := c.checkGrant(ref, kind)
		if !granted { // checkGrant has reported the missing ReferenceGrant
			return
		}
		if namespace != target.Gateway.Namespace {
			if kind != "Secret" {
				ref.FailClosed("copy this %s into the namespace of the Gateway", kind)
				return
			}
			// The CA is in a Secret of another namespace. A ReferenceGrant for that Secret would also expose its private key. So request a new
			// Secret in the Gateway's namespace, which copies only the key ca.crt.
			keys := map[string][]framework.Value{"ca.crt": c.secretKey(ref, "ca.crt")}
			name = c.RequestSecret(ref, target.Gateway.Namespace, name, keys)
		}
		validation.CACertificateRefs = append(validation.CACertificateRefs, gatewayv1.ObjectReference{
			Kind: gatewayv1.Kind(kind), Name: gatewayv1.ObjectName(name),
		})
	}
	setFrontendValidation(clientValidation, target, validation)
}

func setFrontendValidation(clientValidation framework.Field, target framework.Target, validation *gatewayv1.FrontendTLSValidation) {
	spec := &target.Gateway.Spec
	spec.TLS = cmp.Or(spec.TLS, &gatewayv1.GatewayTLSConfig{})
	listenerIndex := slices.IndexFunc(spec.Listeners, func(l gatewayv1.Listener) bool { return string(l.Name) == target.Section })
	coversWholeGateway := listenerIndex < 0
	coversTLSListener := slices.ContainsFunc(spec.Listeners, func(l gatewayv1.Listener) bool {
		covered := coversWholeGateway || string(l.Name) == target.Section
		return covered && l.Protocol == gatewayv1.TLSProtocolType
	})
	lacksCA := len(validation.CACertificateRefs) == 0
	alreadyHasValidation := spec.TLS.Frontend != nil
	switch {
	case lacksCA, alreadyHasValidation:
		clientValidation.FailClosed("only one clientValidation of a Gateway is converted, and it needs caCertificateRefs")
	case coversTLSListener:
		clientValidation.FailClosed("Gateway API supports client certificates only on HTTPS listeners; move the TLS listeners to another Gateway")
	case coversWholeGateway:
		spec.TLS.Frontend = &gatewayv1.FrontendTLSConfig{Default: gatewayv1.TLSConfig{Validation: validation}}
	default:
		// Gateway API can limit the validation to a port, but not to one listener.
		port := spec.Listeners[listenerIndex].Port
		spec.TLS.Frontend = &gatewayv1.FrontendTLSConfig{
			PerPort: []gatewayv1.TLSPortConfig{{Port: port, TLS: gatewayv1.TLSConfig{Validation: validation}}},
		}
		if slices.ContainsFunc(spec.Listeners, func(l gatewayv1.Listener) bool { return l.Port == port && string(l.Name) != target.Section }) {
			clientValidation.Differs("in headgate, all listeners on port %d request a client certificate", port)
		}
	}
}

// These fields configure Envoy's pods, or choose who balances the requests. The last four only prepare features that a policy must turn on,
// and such a policy fails closed.
func skipDeploymentFields(spec framework.Field) {
	for name := range strings.FieldsSeq(`provider logging telemetry concurrency shutdown routingType mergeBackends mergeType
		lua luaValidation dynamicModules geoIP`) {
		if spec.Key(name).Exists() {
			spec.Key(name).MarkConverted()
			// Attach the note to the object's name, because it concerns the whole object.
			spec.Object().Get("metadata.name").Note("the settings for Envoy's pods, logs and telemetry are left out")
		}
	}
	spec.Key("preserveRouteOrder").AcceptBool() // marks it as converted; convertPreserveRouteOrder does the work
	if f := spec.Key("mergeGateways"); f.Bool() {
		f.Note("these Gateways share one address in Envoy Gateway, but in headgate each gets its own address")
	}
	if f := spec.Key("filterOrder"); f.Exists() {
		f.Differs("it is not converted")
	}
}

// envoyProxySpecsOf returns the specs of the EnvoyProxies that configure a Gateway: first the one that the Gateway names, then the one that
// its GatewayClass names.
func (c conversion) envoyProxySpecsOf(g *framework.Gateway) (specs policyStack) {
	add := func(ref framework.Field, namespace string) {
		if o := c.Find("EnvoyProxy", namespace, ref.Key("name").Text()); o != nil {
			specs = append(specs, o.Key("spec"))
		}
	}
	add(g.Source.Get("spec.infrastructure.parametersRef"), g.Namespace)
	if class := c.Find("GatewayClass", "", string(g.Spec.GatewayClassName)); class != nil {
		add(class.Get("spec.parametersRef"), class.Get("spec.parametersRef.namespace").Text())
	}
	return specs
}

const envoyServicePath = "provider.kubernetes.envoyService."

func (c conversion) convertEnvoyService(g *framework.Gateway) {
	specs := c.envoyProxySpecsOf(g)
	if len(specs) == 0 {
		return
	}
	for _, spec := range specs {
		g.From = append(g.From, spec.Object().Field)
	}
	if hasPrivateService(specs) { // Do not publish such a Gateway.
		// Report this on the Gateway, not on the EnvoyProxy, because other Gateways may override these settings.
		g.Source.Get("spec.listeners").
			FailClosed("its EnvoyProxy makes it reachable only inside the cluster or a tailnet, but headgate would expose its copy at the edge; " +
				"keep its routes on Envoy Gateway, or change envoyService in the input to a plain LoadBalancer with the clients' " +
				"loadBalancerSourceRanges, and convert again")
	}
	// A JSON patch, which is a list of operations, is not analyzed, so assume that it restricts the clients.
	patch := specs.get(envoyServicePath + "patch")
	isJSONPatch := len(patch.Key("value").Items()) > 0
	if patch.Get("value.spec.loadBalancerSourceRanges").Exists() || isJSONPatch {
		patch.FailClosed("this patch may restrict access; set loadBalancerSourceRanges in envoyService instead")
	}
	ranges := specs.get(envoyServicePath + "loadBalancerSourceRanges")
	if len(ranges.Items()) > 0 {
		c.convertSourceRanges(ranges, g)
	}
	annotations := specs.get(envoyServicePath + "annotations")
	for _, place := range []framework.Field{annotations, patch.Get("value.metadata.annotations")} {
		readRestrictingAnnotations(place, ranges)
	}
	loadBalancerIP := specs.get(envoyServicePath + "loadBalancerIP").Text()
	annotatedIPs := convertServiceAnnotations(g, annotations)
	if len(g.Spec.Addresses) == 0 {
		addGatewayAddresses(g, loadBalancerIP+","+annotatedIPs)
	}
}

func readRestrictingAnnotations(annotations, ranges framework.Field) {
	for _, f := range framework.BalancerRestrictionsIn(annotations, ranges.Items()) {
		f.FailClosed(framework.BalancerRestrictionAdvice)
	}
	for _, name := range annotations.Keys() {
		if strings.HasSuffix(name, "source-ranges") {
			annotations.Key(name).FailClosed("this setting restricts access; set loadBalancerSourceRanges in envoyService instead")
		}
	}
	framework.ReportInternal(annotations)
}

func hasPrivateService(specs policyStack) bool {
	const noDefaultType = "" // a patch without a type leaves the Service's type unchanged
	return framework.IsPrivate(specs.get(envoyServicePath+"patch").Get("value.spec"), noDefaultType) ||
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
