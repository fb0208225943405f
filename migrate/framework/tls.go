package framework

import (
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/migrate/gateways"
)

// VerifyBackend is BackendTLS with the authority in a Secret of any namespace. Without a Secret or a name, it closes.
func (c *Conversion) VerifyBackend(from Field, service snapshot.Key, port int, ca snapshot.Key, names ...string) {
	if ca.Name == "" || len(names) == 0 {
		from.Close("a backend is verified by an authority and a name; write both")
		return
	}
	if ca.Namespace != service.Namespace { // a BackendTLSPolicy cannot name it
		ca.Name = c.Secret(from, service.Namespace, ca.Name, map[string][]Value{"ca.crt": {{Namespace: ca.Namespace, Secret: ca.Name, Key: "ca.crt"}}})
	}
	c.BackendTLS(from, service, port, gatewayv1.LocalObjectReference{Kind: "Secret", Name: gatewayv1.ObjectName(ca.Name)}, names...)
}

// VerifyingGateway returns a value for Listener.Gateway: a Gateway beside base whose HTTPS listeners ask clients for a certificate of the
// authority in a Secret. Gateway API cannot ask on some hosts of a port only. All listeners of the host belong there.
func (c *Conversion) VerifyingGateway(base string, ca snapshot.Key, mode gatewayv1.FrontendValidationModeType) string {
	label := strings.TrimPrefix(base+"-"+ca.Namespace+"-"+ca.Name, "-")
	if mode == gatewayv1.AllowInsecureFallback {
		label += "-optional"
	}
	g := c.Gateway(label)
	ref := gatewayv1.ObjectReference{Kind: "Secret", Name: gatewayv1.ObjectName(ca.Name)}
	if ca.Namespace != g.Namespace {
		ref.Namespace = new(gatewayv1.Namespace(ca.Namespace))
		c.Add(nil, gatewayAPI, "ReferenceGrant", ca.Namespace, ca.Name, Map{"spec": gateways.Grants([]string{"Gateway"}, g.Namespace, "Secret", []string{ca.Name})[0]})
	}
	validation := &gatewayv1.FrontendTLSValidation{CACertificateRefs: []gatewayv1.ObjectReference{ref}, Mode: mode}
	g.Spec.TLS = &gatewayv1.GatewayTLSConfig{Frontend: &gatewayv1.FrontendTLSConfig{Default: gatewayv1.TLSConfig{Validation: validation}}}
	return label
}
