package framework

import (
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/migrate/gateways"
)

// VerifyBackend adds a BackendTLSPolicy to the migration's output. The policy requires the backend's certificate to have one of the given
// names, and to be signed by the CA in the Secret ca. That Secret may be in any namespace.
//
// origin is the input field that asks for the verification. If ca or the names are missing, the routes that depend on origin fail closed.
func (c *Conversion) VerifyBackend(origin Field, service snapshot.Key, port int, ca snapshot.Key, names ...string) {
	if ca.Name == "" || len(names) == 0 {
		origin.FailClosed("verifying an endpoint's certificate needs both a CA and a hostname; set both")
		return
	}
	if ca.Namespace != service.Namespace { // A BackendTLSPolicy can reference only its own namespace, so copy the Secret.
		ca.Name = c.RequestSecret(origin, service.Namespace, ca.Name, map[string][]Value{
			"ca.crt": {{Namespace: ca.Namespace, Secret: ca.Name, Key: "ca.crt"}},
		})
	}
	c.BackendTLS(origin, service, port, gatewayv1.LocalObjectReference{Kind: "Secret", Name: gatewayv1.ObjectName(ca.Name)}, names...)
}

// VerifyingGateway creates a Gateway whose HTTPS listeners verify client certificates against a CA Secret. A separate Gateway is needed
// because Gateway API cannot verify clients for only some hosts of a port. If a host requires client certificates, all of its listeners
// must be on this Gateway.
//
// Converters refer to a generated Gateway by a short label, where "" is the main Gateway. VerifyingGateway returns the label of the new
// Gateway, which the caller stores in Listener.Gateway. For example, the base label "internal" and the CA Secret shop/clients give
// "internal-shop-clients".
func (c *Conversion) VerifyingGateway(base string, ca snapshot.Key, mode gatewayv1.FrontendValidationModeType) string {
	label := strings.TrimPrefix(base+"-"+ca.Namespace+"-"+ca.Name, "-")
	if mode == gatewayv1.AllowInsecureFallback {
		label += "-optional"
	}
	g := c.Gateway(label)
	ref := gatewayv1.ObjectReference{Kind: "Secret", Name: gatewayv1.ObjectName(ca.Name)}
	if ca.Namespace != g.Namespace {
		ref.Namespace = new(gatewayv1.Namespace(ca.Namespace))
		grants := gateways.Grants([]string{"Gateway"}, g.Namespace, "Secret", []string{ca.Name})
		c.Add(nil, gatewayAPI, "ReferenceGrant", ca.Namespace, ca.Name, Map{"spec": grants[0]})
	}
	validation := &gatewayv1.FrontendTLSValidation{CACertificateRefs: []gatewayv1.ObjectReference{ref}, Mode: mode}
	g.Spec.TLS = &gatewayv1.GatewayTLSConfig{Frontend: &gatewayv1.FrontendTLSConfig{Default: gatewayv1.TLSConfig{Validation: validation}}}
	return label
}
