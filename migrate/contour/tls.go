package contour

import (
	"cmp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
)

func parseKey(namespace, text string) snapshot.Key {
	if other, name, qualified := strings.Cut(text, "/"); qualified {
		return snapshot.Key{Namespace: other, Name: name}
	}
	return snapshot.Key{Namespace: namespace, Name: text}
}

func (c *converter) permittedSecret(field framework.Field) snapshot.Key {
	return c.requireDelegation(field, parseKey(field.Object().Namespace, field.Text()))
}

// The result is the zero key if the Secret may not be used, so that no ReferenceGrant is generated for it.
func (c *converter) requireDelegation(field framework.Field, secret snapshot.Key) snapshot.Key {
	referringNamespace := field.Object().Namespace
	if secret.Namespace == referringNamespace {
		return secret
	}
	for _, delegation := range c.Objects(kindDelegation) {
		for _, item := range delegation.Get("spec.delegations").Items() {
			targets := item.Get("targetNamespaces").Texts()
			isForSecret := delegation.Namespace == secret.Namespace && item.Get("secretName").Text() == secret.Name
			isForNamespace := slices.Contains(targets, "*") || slices.Contains(targets, referringNamespace)
			if isForSecret && isForNamespace {
				return secret
			}
		}
	}
	field.FailClosed("no TLSCertificateDelegation in the input gives Secret %s to namespace %s; add it", secret, referringNamespace)
	return snapshot.Key{}
}

func (h *host) convertTLSListener() *framework.Listener {
	tls := h.virtualHost.Get("tls")
	if !tls.Exists() {
		return nil
	}
	listener := framework.HTTPS("", "")
	listener.Passthrough = tls.Get("passthrough").Bool()
	isTCP := h.root.Get("spec.tcpproxy").Exists()
	switch {
	case isTCP:
		listener.Protocol = gatewayv1.TLSProtocolType
	case listener.Passthrough:
		tls.FailClosed("passthrough needs a tcpproxy, so Contour does not serve the host over TLS")
		listener.Passthrough = false
	}
	if name := tls.Get("secretName"); name.Text() != "" && !listener.Passthrough {
		listener.Secret = h.permittedSecret(name)
	}
	warnAboutTLSVersions(tls.Get("minimumProtocolVersion"), tls.Get("maximumProtocolVersion"))
	if fallback := tls.Get("enableFallbackCertificate"); fallback.Bool() {
		fallback.Differs("clients that send no server name (SNI) cannot reach a listener that has a hostname")
	}
	// Client certificates cannot be converted for a tcpproxy, whose listener has the protocol TLS. In that case the field stays unread, which
	// makes the host fail closed.
	if validation := tls.Get("clientValidation"); validation.Exists() && listener.Protocol == gatewayv1.HTTPSProtocolType {
		h.verifyClients(validation)
	}
	listener.Gateway = h.gateway // set last, because verifyClients may have chosen another Gateway
	return &listener
}

func warnAboutTLSVersions(lowest, highest framework.Field) {
	const message = "all hostnames share the same TLS versions; set them with tls.protocols"
	if lowest.Text() == "1.3" {
		lowest.Differs(message)
	}
	if highest.Text() == "1.2" {
		highest.Differs(message)
	}
}

// crlSecret is not supported and stays unread, so a host that has it fails closed.
func (h *host) verifyClients(validation framework.Field) {
	validation.Get("crlOnlyVerifyLeafCert").AcceptBool() // it has no effect without crlSecret
	if validation.Get("skipClientCertValidation").Bool() || validation.Get("caSecret").Text() == "" {
		validation.FailClosed(
			"headgate verifies client certificates itself, and does not forward them; " +
				"name their CA in caSecret, and remove skipClientCertValidation")
		return
	}
	if forward := validation.Get("forwardClientCertificate"); forward.Exists() {
		forward.Differs("pods do not get the certificate, and X-Forwarded-Client-Cert is removed from requests")
	}
	mode := gatewayv1.AllowValidOnly
	if validation.Get("optionalClientCertificate").Bool() {
		mode = gatewayv1.AllowInsecureFallback
	}
	if ca := h.permittedSecret(validation.Get("caSecret")); ca.Name != "" {
		h.gateway = h.VerifyingGateway(h.gateway, ca, mode)
	}
}

func (h *host) convertTCP(tlsListener *framework.Listener) {
	if tlsListener == nil {
		h.root.Get("spec.tcpproxy").FailClosed("a tcpproxy needs tls.secretName or tls.passthrough, so Contour does not serve it")
		return
	}
	tlsRoute := &framework.Route{
		Source: h.root, Kind: "TLSRoute", Hostnames: []string{h.name}, On: []framework.Listener{*tlsListener},
		From: []framework.Field{h.virtualHost},
	}
	tcpProxy := h.followTCPIncludes(tlsRoute)
	rule := &framework.Rule{}
	services := tcpProxy.Get("services").Items()
	for _, service := range services {
		backend := h.backend(service)
		if protocol := service.Get("protocol"); protocol.Text() == "tls" {
			if service.Get("validation").Exists() {
				h.convertBackendProtocol(service, backend, "tls")
			} else {
				protocol.FailClosed(
					"headgate uses TLS to the backend of a TLSRoute only if it can verify the backend's certificate; set the field validation")
			}
		}
		backend.Weight = weightOf(service, services)
		rule.BackendRefs = append(rule.BackendRefs, backend)
	}
	h.convertLoadBalancing(rule, tcpProxy, "tcp")
	rule.From = []framework.Field{tcpProxy}
	tlsRoute.Rules = []*framework.Rule{rule}
	h.AddRoute(tlsRoute)
}

// The HTTPProxy that lists the Services becomes the source of the route, so that the route is created in their namespace. If the chain is
// broken, the route fails closed, and the result is the last tcpproxy that was reached.
func (h *host) followTCPIncludes(tlsRoute *framework.Route) framework.Field {
	var visited []*framework.Object
	current := h.root
	for {
		tlsRoute.Source = current
		tcpProxy := current.Get("spec.tcpproxy")
		if len(tcpProxy.Get("services").Items()) > 0 {
			return tcpProxy
		}
		visited = append(visited, current)
		tlsRoute.From = append(tlsRoute.From, tcpProxy)
		include := tcpProxy.Get("include")
		if !include.Exists() {
			include = tcpProxy.Get("includes") // Contour's deprecated spelling
		}
		namespace := cmp.Or(include.Get("namespace").Text(), current.Namespace)
		child := h.Find(kindProxy, namespace, include.Get("name").Text())
		if child == nil || slices.Contains(visited, child) || child.Get("spec.virtualhost").Exists() {
			tcpProxy.FailClosed("it has no services, and the HTTPProxy that it includes is missing from the input, is a root, or is part of a cycle")
			return tcpProxy
		}
		ignoreClass(child)
		h.included[child] = true // Otherwise the report would list the child as an orphan, which no root includes.
		current = child
	}
}
