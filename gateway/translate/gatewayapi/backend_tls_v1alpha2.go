package gatewayapi

import (
	"strings"

	"headgate/gateway/snapshot"
)

// asWritten returns a fault with the names that the fields have in the version of the policy.
func asWritten(p *snapshot.BackendTLSPolicy, f *fault) *fault {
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

// isForeign reports whether a policy names a Service of another namespace, which only v1alpha2 and unreadable manifests can.
func isForeign(p *snapshot.BackendTLSPolicy) bool {
	return p.TargetNamespace != "" && p.TargetNamespace != p.Namespace
}

// foreignPolicy returns a policy of the route's or the Gateway's namespace for a port of a Service elsewhere, or nil. Such a policy
// is not supported, but its author expects TLS. It must have no effect on the traffic of other namespaces.
func (c *routeContext) foreignPolicy(service snapshot.Key, port string) *snapshot.BackendTLSPolicy {
	for _, p := range c.policies(service) {
		if !isForeign(p) || !targets(p, service, port) && !targets(p, service, "") {
			continue
		}
		if c.byNamespace = true; p.Namespace == c.meta.Namespace || p.Namespace == c.gateway.Namespace {
			return p
		}
	}
	return nil
}
