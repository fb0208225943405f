package ingresses

import (
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/migrate/gateways"
)

func (h *host) label() string { return gateways.Label(string(h.name)) }

func namespacesOf(hosts ...*host) (all []string) {
	for _, h := range hosts {
		for _, p := range h.paths {
			all = append(all, p.of.Meta.Namespace)
		}
	}
	return slices.Compact(all)
}

// addListeners makes one listener for HTTP, and one for each host with TLS. A host without TLS may get the one of a wildcard, whose
// rules would otherwise serve it there.
func (t *translation) addListeners(hosts []*host) {
	t.layout = gateways.Layout{Key: t.Gateway}
	t.layout.Listen(80, gatewayv1.HTTPProtocolType, "", nil)
	t.plain = *t.layout.Attach(80, gatewayv1.HTTPProtocolType, "", namespacesOf(hosts...)...)
	for _, h := range hosts {
		if h.passed != nil {
			t.layout.Listen(443, gatewayv1.TLSProtocolType, string(h.name), gateways.Passthrough())
		} else if h.tls != nil {
			t.layout.Listen(443, gatewayv1.HTTPSProtocolType, string(h.name), t.termination(h))
		}
	}
	for _, h := range hosts {
		h.listener = t.layout.Attach(443, "", string(h.name), namespacesOf(h)...)
	}
}

func (t *translation) termination(h *host) *gatewayv1.ListenerTLSConfig {
	if h.secret.Name == "" {
		h.secret = snapshot.Key{Namespace: t.Gateway.Namespace, Name: "default-certificate"}
		report(&t.Lost, h.tls, "a listener has no default certificate; create Secret %s", h.secret)
	}
	t.Notes = append(t.Notes, "routes send no Strict-Transport-Security header; a ResponseHeaderModifier can set it")
	return gateways.Terminate(h.secret)
}

func (t *translation) writeGateway() {
	t.Notes = append(t.Notes, "to try the routes, give the Gateway an address of its own: on an address of the Ingresses, they go first until they are deleted")
	t.layout.Write(gatewayv1.GatewaySpec{GatewayClassName: gatewayv1.ObjectName(t.GatewayClass)}, t.add)
}
