package framework

import (
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/migrate/gateways"
)

// VerifyBackend adds a BackendTLSPolicy to the migration's output. The policy verifies that the backend's certificate has one of the
// names, and is signed by the CA in a Secret of any namespace. origin is the input field that asks for the verification. If the Secret
// or the names are missing, origin.FailClosed makes the routes that depend on that field reject all requests.
func (c *Conversion) VerifyBackend(origin Field, service snapshot.Key, port int, ca snapshot.Key, names ...string) {
	if ca.Name == "" || len(names) == 0 {
		origin.FailClosed("a backend is verified by an authority and a name; write both")
		return
	}
	if ca.Namespace != service.Namespace { // A BackendTLSPolicy can reference only its own namespace, so copy the Secret.
		// c.RequestSecret requests the new Secret and returns its name. The map says from where each of its keys gets its value.
		ca.Name = c.RequestSecret(origin, service.Namespace, ca.Name, map[string][]Value{
			"ca.crt": {{Namespace: ca.Namespace, Secret: ca.Name, Key: "ca.crt"}},
		})
	}
	c.BackendTLS(origin, service, port, gatewayv1.LocalObjectReference{Kind: "Secret", Name: gatewayv1.ObjectName(ca.Name)}, names...)
}

// VerifyingGateway creates a Gateway whose HTTPS listeners verify client certificates against a CA Secret. A separate Gateway is
// needed because Gateway API cannot verify clients for only some hosts of a port. All listeners of such a host must use it.
//
// Converters refer to generated Gateways by a label, where "" is the main Gateway. VerifyingGateway returns the new label, for
// Listener.Gateway. For example, the base label "internal" and the CA shop/clients give "internal-shop-clients".
func (c *Conversion) VerifyingGateway(base string, ca snapshot.Key, mode gatewayv1.FrontendValidationModeType) string {
	label := strings.TrimPrefix(base+"-"+ca.Namespace+"-"+ca.Name, "-")
	if mode == gatewayv1.AllowInsecureFallback {
		label += "-optional"
	}
	g := c.Gateway(label)
	ref := gatewayv1.ObjectReference{Kind: "Secret", Name: gatewayv1.ObjectName(ca.Name)}
	if ca.Namespace != g.Namespace {
		ref.Namespace = new(gatewayv1.Namespace(ca.Namespace))
		// Let the Gateway read the Secret in the other namespace. One Secret needs only one grant.
		grants := gateways.Grants([]string{"Gateway"}, g.Namespace, "Secret", []string{ca.Name})
		// Add the grant to the output, under the Secret's namespace and name. nil means that it was not made from an input object.
		c.Add(nil, gatewayAPI, "ReferenceGrant", ca.Namespace, ca.Name, Map{"spec": grants[0]})
	}
	validation := &gatewayv1.FrontendTLSValidation{CACertificateRefs: []gatewayv1.ObjectReference{ref}, Mode: mode}
	g.Spec.TLS = &gatewayv1.GatewayTLSConfig{Frontend: &gatewayv1.FrontendTLSConfig{Default: gatewayv1.TLSConfig{Validation: validation}}}
	return label
}
