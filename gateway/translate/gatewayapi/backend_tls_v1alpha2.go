package gatewayapi

import (
	"strings"

	"headgate/gateway/snapshot"
)

// withOriginalFieldNames translates the field names in an error to the v1alpha2 names, if the BackendTLSPolicy was written in that version.
// For example, "spec.validation" becomes "spec.tls". The user then sees the names that are in the manifest.
func withOriginalFieldNames(p *snapshot.BackendTLSPolicy, f *fault) *fault {
	if f == nil || !p.V1alpha2 {
		return f
	}
	names := strings.NewReplacer("spec.targetRefs[0]", "spec.targetRef", "spec.validation", "spec.tls",
		"caCertificateRefs", "caCertRefs", "wellKnownCACertificates", "wellKnownCACerts")
	renamed := *f
	renamed.field = names.Replace(f.field)
	renamed.message = names.Replace(f.message)
	return &renamed
}

// isCrossNamespace reports whether a policy targets a Service in another namespace. Only v1alpha2 has a field for that.
// It can also happen for a manifest that failed to parse, whose target headgate has had to guess from the text.
func isCrossNamespace(p *snapshot.BackendTLSPolicy) bool {
	return p.TargetNamespace != "" && p.TargetNamespace != p.Namespace
}

// crossNamespacePolicy returns a BackendTLSPolicy that targets the Service port from another namespace, or nil. headgate does not support
// such a policy. But its author expects TLS, so the caller must not send plain text to the Service.
//
// Only the policies of two namespaces count: that of the route that is being translated (c.meta), and that of the route's Gateway. Policies
// in any third namespace are ignored, so that they cannot break other tenants' traffic.
func (c *routeContext) crossNamespacePolicy(service snapshot.Key, port string) *snapshot.BackendTLSPolicy {
	for _, p := range c.backendTLSPolicies(service) {
		if !isCrossNamespace(p) {
			continue
		}
		const wholeService = "" // in place of a port name, this matches a policy for all ports
		if !targetsService(p, service, port) && !targetsService(p, service, wholeService) {
			continue
		}
		// A route is normally translated once for all its Gateways. The next condition reads the Gateway's namespace, so record that this
		// translation is valid only for that namespace.
		c.dependsOnGatewayNamespace = true
		if p.Namespace == c.meta.Namespace || p.Namespace == c.gateway.Namespace {
			return p
		}
	}
	return nil
}
