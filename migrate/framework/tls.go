package framework

import (
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/migrate/gateways"
)

// VerifyBackend adds a BackendTLSPolicy that verifies a backend against a CA Secret, which may be in any namespace. If the Secret or
// the expected names are missing, the routes that depend on the input field from fail closed.
func (c *Conversion) VerifyBackend(from Field, service snapshot.Key, port int, ca snapshot.Key, names ...string) {
	if ca.Name == "" || len(names) == 0 {
		from.Close("a backend is verified by an authority and a name; write both")
		return
	}
	if ca.Namespace != service.Namespace { // A BackendTLSPolicy can reference only its own namespace, so copy the Secret.
		ca.Name = c.Secret(from, service.Namespace, ca.Name, map[string][]Value{
			"ca.crt": {{Namespace: ca.Namespace, Secret: ca.Name, Key: "ca.crt"}},
		})
	}
	c.BackendTLS(from, service, port, gatewayv1.LocalObjectReference{Kind: "Secret", Name: gatewayv1.ObjectName(ca.Name)}, names...)
}

// VerifyingGateway creates a variant of the Gateway labelled base, whose HTTPS listeners verify client certificates against a CA
// Secret. It returns the new label, for Listener.Gateway. A separate Gateway is needed because Gateway API cannot verify clients for
// only some hosts of a port. All listeners of such a host must use it.
func (c *Conversion) VerifyingGateway(base string, ca snapshot.Key, mode gatewayv1.FrontendValidationModeType) string {
	label := strings.TrimPrefix(base+"-"+ca.Namespace+"-"+ca.Name, "-")
	if mode == gatewayv1.AllowInsecureFallback {
		label += "-optional"
	}
	g := c.Gateway(label)
	ref := gatewayv1.ObjectReference{Kind: "Secret", Name: gatewayv1.ObjectName(ca.Name)}
	if ca.Namespace != g.Namespace {
		ref.Namespace = new(gatewayv1.Namespace(ca.Namespace))
		c.Add(nil, gatewayAPI, "ReferenceGrant", ca.Namespace, ca.Name, Map{
			"spec": gateways.Grants([]string{"Gateway"}, g.Namespace, "Secret", []string{ca.Name})[0],
		})
	}
	validation := &gatewayv1.FrontendTLSValidation{CACertificateRefs: []gatewayv1.ObjectReference{ref}, Mode: mode}
	g.Spec.TLS = &gatewayv1.GatewayTLSConfig{Frontend: &gatewayv1.FrontendTLSConfig{Default: gatewayv1.TLSConfig{Validation: validation}}}
	return label
}
