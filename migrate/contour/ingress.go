package contour

import (
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
	"headgate/migrate/ingresses"
)

// convertIngress converts an Ingress with Contour's annotations into Gateway API routes. Reading an annotation marks it as
// converted. AcceptText does the same for an annotation whose value is not needed.
func (c *converter) convertIngress(ingress *framework.Object) {
	annotation := func(name string) framework.Field { return ingress.Annotation(annotationPrefix + name) }
	annotation("websocket-routes").AcceptText() // needs no conversion, because headgate always allows WebSockets
	warnAboutTLSVersions(annotation("tls-minimum-protocol-version"), annotation("tls-maximum-protocol-version"))
	gateway := c.gatewayOf(ingress) // Each ingress class gets its own Gateway.
	certNamespace := annotation("tls-cert-namespace")
	certNamespace.AcceptText() // marks the annotation as converted, even if no listener has a certificate
	// The generic converter builds the routes, and passes each one to this callback for Contour's additions.
	ingresses.Convert(c.Conversion, ingress, func(r *framework.Route) {
		for i := range r.On { // r.On lists the route's listeners: one for HTTP, and one for HTTPS if the host has TLS.
			listener := &r.On[i]
			listener.Gateway = gateway
			// A certificate in another namespace may only be used if a TLSCertificateDelegation allows it.
			if listener.Secret.Name != "" && certNamespace.Text() != "" {
				listener.Secret = c.requireDelegation(certNamespace, parseKey(certNamespace.Text(), listener.Secret.Name))
			}
		}
		for _, rule := range r.Rules {
			c.convertPath(rule, ingress)
		}
		if ingress.Annotation("ingress.kubernetes.io/force-ssl-redirect").Text() == "true" {
			c.RedirectToHTTPS(r, httpsRedirectStatus)
			return
		}
		allowHTTP := ingress.Annotation("kubernetes.io/ingress.allow-http")
		if allowHTTP.Text() != "false" {
			return
		}
		// Plain HTTP is forbidden. If the HTTP listener is the only one, report the annotation and make the route fail closed.
		// Otherwise keep only the HTTPS listener.
		if len(r.On) == 1 {
			allowHTTP.FailClosed("a host of the Ingress has no TLS either, so Contour does not serve it")
			return
		}
		r.On = slices.DeleteFunc(r.On, func(listener framework.Listener) bool { return listener.Protocol == gatewayv1.HTTPProtocolType })
	})
}

// convertPath applies the annotations to the rule for one Ingress path.
func (c *converter) convertPath(rule *framework.Rule, ingress *framework.Object) {
	ingressPath := rule.From[0] // the entry of the Ingress's paths from which the rule was made
	pathType := ingressPath.Get("pathType").Text()
	path := ingressPath.Get("path").Text()
	// Contour treats an ImplementationSpecific path with these characters as a regular expression.
	if pathType != "Prefix" && pathType != "Exact" && strings.ContainsAny(path, "^+*[]%") {
		rule.Matches = []gatewayv1.HTTPRouteMatch{framework.Regex(path)}
	}
	setRequestTimeout(rule, ingress.Annotation(annotationPrefix+"response-timeout"))
	if retryOn := ingress.Annotation(annotationPrefix + "retry-on"); retryOn.Text() != "" {
		count := ingress.Annotation(annotationPrefix + "num-retries")
		perTryTimeout := ingress.Annotation(annotationPrefix + "per-try-timeout")
		// Translate conditions such as "gateway-error" into status codes. The nil means that there is no explicit list of further codes.
		codes := retriedCodes(retryOn, splitList(retryOn.Text()), nil)
		setRetries(rule, count, perTryTimeout, codes)
	}
	if c.applyHeadersToIngresses {
		// Apply Contour's global header policies. Their values may contain variables such as %CONTOUR_NAMESPACE%.
		editHeaders(rule, c.requestHeaders, c.responseHeaders, variablesOf(ingress.Namespace, rule.BackendRefs))
	}
	c.addGlobalAuth(rule)
}
