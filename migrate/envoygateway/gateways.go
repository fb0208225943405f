package envoygateway

import (
	"cmp"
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
