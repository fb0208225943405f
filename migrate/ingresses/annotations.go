package ingresses

import (
	"cmp"
	"strings"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/filter/basicauth"
	snippetfilter "headgate/gateway/filter/snippet"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
)

// convertedAnnotations matches the ingress-nginx annotations that this package converts. They are not reported as lost here, because the
// code that converts each of them reports any value that it cannot handle.
var convertedAnnotations = lazyregexp.New(
	`^(affinity|app-root|backend-protocol|canary(-.*)?|cors-.*|enable-cors|(force-)?ssl-redirect|from-to-www-redirect|` +
		`mirror-target|(permanent|temporal)-redirect(-code)?|preserve-trailing-slash|proxy-ssl-(name|secret|server-name|verify)|rewrite-target|` +
		`server-alias|session-cookie-(name|max-age|expires)|ssl-passthrough|upstream-vhost|use-regex|x-forwarded-prefix)$`)

func (t *translation) reportUntranslated(c *claim.Claim, in *snapshot.Ingress) {
	for fullName := range in.Annotations {
		switch prefix, name, _ := strings.Cut(fullName, "/"); prefix {
		case cmp.Or(t.Source.AnnotationPrefix, annotations.DefaultPrefix), annotations.ServicePrefix:
			isConverted := convertedAnnotations.MatchString(name) || t.access[c].converts(name)
			if !isConverted {
				addFinding(&t.Lost, c, "annotation %s: %s", name, adviceFor(name))
			}
		case "cert-manager.io":
			addFinding(&t.Lost, c, "cert-manager stops renewing the certificate when the Ingress is deleted; write a Certificate for its Secret")
		default: // An annotation with another prefix may belong to another Ingress controller.
			soundsLikeController := strings.Contains(prefix, "ingress") || strings.Contains(prefix, "nginx") || strings.Contains(prefix, "haproxy")
			if soundsLikeController || prefix == "konghq.com" {
				addFinding(&t.Lost, c, "annotation %s is for another controller; check that it does not control access", fullName)
			}
		}
	}
	for _, p := range c.Problems {
		if !p.Warning {
			addFinding(&t.Lost, c, "%s", problem.Text(p.Field, p.Message))
		}
	}
}

func adviceFor(name string) string {
	switch name {
	case "acme":
		return "write the same annotation on the Gateway, and give it an HTTPS listener for each host"
	case "auth-url":
		return "an ExternalAuth filter can replace it if the server supports Envoy's ext_authz"
	case "auth-tls-secret":
		return "use spec.tls.frontend of the Gateway to check client certificates; it applies to all hostnames on a port"
	case "auth-type", "auth-secret", "auth-secret-type", "auth-realm", "satisfy":
		return "only basic authentication is converted, with an htpasswd file in the same namespace and without satisfy: any"
	case "custom-headers":
		return "write the headers of the ConfigMap into a ResponseHeaderModifier"
	case "load-balance":
		return "write headgate.io/load-balance on the Service"
	case "proxy-body-size":
		return "set proxy.maxBodySize in an EdgePolicy, or httpRouteMaxBodySize in headgate.yaml for all routes"
	case "proxy-request-buffering":
		return "a route streams request bodies, unless an EdgePolicy sets proxy.bufferRequests"
	case "proxy-read-timeout", "proxy-send-timeout":
		return "this timeout limits each pause, but timeouts.backendRequest of a rule limits the whole response; " +
			"choose a value for that field yourself"
	case "proxy-next-upstream", "proxy-next-upstream-tries":
		return "set the field retry in the route's rule instead"
	}
	return "it is not converted; check whether an EdgePolicy can replace it"
}

func snippetOf(p *claim.Path) snippetfilter.Filter {
	f, _ := model.FilterOf[snippetfilter.Filter](p.Filters.List)
	return f
}

func whyRestricted(c *claim.Claim, p *claim.Path) string {
	_, authenticates := model.FilterOf[basicauth.Filter](p.Filters.List)
	switch {
	case c.InvalidReason != "":
		return "the Ingress is invalid"
	case c.FailClosedReason != "": // its access control is broken or not supported
		return "it has access control that headgate cannot serve"
	case len(c.Policies) > 0:
		return "it refers to EdgePolicies"
	case c.IPAllowList != nil:
		return "it has an IP allowlist"
	case authenticates || c.IngressTLS.ClientCertificates != nil:
		return "it needs authentication"
	case !snippetOf(p).Optional(): // A snippet is not optional if it restricts access, reroutes requests, or sets request headers.
		return "a snippet may control access"
	case c.AccessFingerprint != "" || len(p.Filters.Checks) > 0: // AccessFingerprint is non-empty for any other access control
		return "it has access control or ModSecurity"
	}
	return ""
}
