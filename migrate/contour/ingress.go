package contour

import (
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/textfile"
	"headgate/migrate/framework"
	"headgate/migrate/ingresses"
)

func (c *converter) convertIngress(ingress *framework.Object) {
	annotation := func(name string) framework.Field { return ingress.Annotation(annotationPrefix + name) }
	annotation("websocket-routes").AcceptText() // needs no conversion, because headgate always allows WebSockets
	warnAboutTLSVersions(annotation("tls-minimum-protocol-version"), annotation("tls-maximum-protocol-version"))
	gateway := c.gatewayOf(ingress)
	certNamespace := annotation("tls-cert-namespace")
	certNamespace.AcceptText() // marks the annotation as converted, even if no listener has a certificate
	ingresses.Convert(c.Conversion, ingress, func(r *framework.Route) {
		for i := range r.On {
			listener := &r.On[i]
			listener.Gateway = gateway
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
		if len(r.On) == 1 {
			allowHTTP.FailClosed("this annotation turns off plain HTTP, and a host of the Ingress has no TLS, so Contour does not serve it")
			return
		}
		r.On = slices.DeleteFunc(r.On, func(listener framework.Listener) bool { return listener.Protocol == gatewayv1.HTTPProtocolType })
	})
}

func (c *converter) convertPath(rule *framework.Rule, ingress *framework.Object) {
	ingressPath := rule.From[0]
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
		codes := retriedCodes(retryOn, textfile.SplitList(retryOn.Text()), nil)
		setRetries(rule, count, perTryTimeout, codes)
	}
	if c.applyHeadersToIngresses {
		editHeaders(rule, c.requestHeaders, c.responseHeaders, variablesOf(ingress.Namespace, rule.BackendRefs))
	}
	c.addGlobalAuth(rule)
}
