package snapshot

import (
	"encoding/json"
	"slices"
	"strings"
)

// Product describes another gateway or ingress controller, and the annotations and resources with which its users restrict access.
// headgate cannot enforce these. It recognizes them in order to fail closed, instead of exposing a protected route after a migration.
type Product struct {
	Name string
	// AnnotationPrefixes are the prefixes of the product's annotations. The lists below omit them: with the prefix "konghq.com/",
	// the entry "plugins" stands for the annotation "konghq.com/plugins".
	AnnotationPrefixes []string
	// Annotations lists the annotations that restrict access, or reference something that may. A trailing "*" is a wildcard.
	Annotations []string
	// SnippetAnnotations lists the annotations that contain nginx directives, which may or may not restrict access.
	SnippetAnnotations []string
	// WarningAnnotations lists the annotations that hide a route without checking clients, for example by putting it on an internal
	// load balancer or by redirecting all requests. headgate serves such a route, and only warns about it.
	WarningAnnotations []string
	// ServiceAnnotations lists the annotations that restrict access when they are set on a backend's Service.
	ServiceAnnotations []string
	// Policies are the custom resources that select their targets themselves, for example with targetRefs.
	Policies []PolicyKind
	// Filters are the custom resources that an Ingress or a route selects by name, such as Traefik's Middleware.
	Filters []PolicyKind
}

// PolicyKind describes a custom resource of another product: either a policy, which selects its targets, or a filter, which a route names.
type PolicyKind struct {
	// APIVersion is the most common version. Any other version of the group is read too.
	APIVersion, Kind, Resource string
	// restricts reports whether an object with this spec may keep clients out. The fields that select its targets, such as targetRefs,
	// have been removed from the spec.
	restricts func(spec map[string]any) bool
	// enforcedForServices is set if the product's gateway enforces a policy that targets a Service, so that replacing the gateway loses the
	// protection. Otherwise such a policy is enforced by a service mesh, which stays in place, and headgate ignores it.
	enforcedForServices bool
	mayTargetIngress    bool
	clusterWide         bool
}

// IngressNginx is the name of the product ingress-nginx. headgate implements its annotations, but only on Ingresses and under the
// configured prefix. Anywhere else, for example on an HTTPRoute, headgate treats them like those of any other product.
const IngressNginx = "ingress-nginx"

// Products lists all known products. The watches, the RBAC roles, the manifest parser and the reference page are derived from it.
func Products() []Product { return append(ingressControllers(), gatewayControllers()...) }

func ingressControllers() []Product {
	words := strings.Fields
	haproxyIngressAnnotations := words(
		"allowlist-source-range whitelist-source-range denylist-source-range auth-secret auth-url auth-tls-secret oauth waf config-backend")
	return []Product{{
		Name: IngressNginx, AnnotationPrefixes: words("nginx.ingress.kubernetes.io/ ingress.kubernetes.io/"),
		Annotations: words("allowlist-source-range whitelist-source-range denylist-source-range auth-type auth-secret auth-url " +
			"auth-tls-secret auth-tls-match-cn enable-modsecurity modsecurity-snippet"),
		WarningAnnotations: words("permanent-redirect temporal-redirect"),
		SnippetAnnotations: words("configuration-snippet server-snippet"),
	}, {
		Name: "Kong", AnnotationPrefixes: words("konghq.com/"),
		Annotations: words("plugins methods headers.* override"), ServiceAnnotations: words("plugins"), Filters: kongFilters(),
	}, {
		Name: "Kong, early releases", AnnotationPrefixes: []string{""}, // these annotations have no prefix
		Annotations: words("plugins.konghq.com configuration.konghq.com"), ServiceAnnotations: words("plugins.konghq.com"),
	}, {
		Name: "Traefik", AnnotationPrefixes: words("traefik.ingress.kubernetes.io/"),
		Annotations:        words("router.middlewares router.tls.options whitelist-source-range auth-type auth-secret auth-url"),
		ServiceAnnotations: words("service.middlewares"),
		WarningAnnotations: words("router.entrypoints frontend-entry-points"), Filters: traefikFilters(),
	}, {
		Name: "NGINX Ingress Controller", AnnotationPrefixes: words("nginx.org/ nginx.com/ appprotect.f5.com/"),
		Annotations:        words("policies basic-auth-secret jwt-key app-protect-enable"),
		SnippetAnnotations: words("location-snippets server-snippets"),
		Filters: []PolicyKind{
			{APIVersion: "k8s.nginx.org/v1", Kind: KindNginxPolicy, Resource: "policies", restricts: hasFieldsOtherThan("cache cors rateLimit")},
		},
	}, {
		Name: "HAProxy Kubernetes Ingress Controller", AnnotationPrefixes: words("haproxy.org/ haproxy.com/ ingress.kubernetes.io/"),
		Annotations:        words("allow-list whitelist deny-list blacklist auth-type auth-secret backend-config-snippet"),
		ServiceAnnotations: words("backend-config-snippet"),
	}, {
		Name: "HAProxy Ingress", AnnotationPrefixes: words("haproxy-ingress.github.io/ ingress.kubernetes.io/"),
		Annotations: haproxyIngressAnnotations, ServiceAnnotations: haproxyIngressAnnotations,
	}, {
		Name: "OpenShift", AnnotationPrefixes: words("haproxy.router.openshift.io/"), Annotations: words("ip_allowlist ip_whitelist"),
	}, {
		Name: "APISIX", AnnotationPrefixes: words("k8s.apisix.apache.org/"),
		Annotations: words(
			"allowlist-source-range blocklist-source-range auth-type auth-uri plugin-config-name http-allow-methods http-block-methods"),
	}, {
		Name: "Pomerium", AnnotationPrefixes: words("ingress.pomerium.io/"), Annotations: words("policy allowed_* allow_any_authenticated_user"),
	}, {
		Name: "Skipper", AnnotationPrefixes: words("zalando.org/"), Annotations: words("skipper-filter skipper-predicate"),
	}, {
		Name: "Kubernetes", AnnotationPrefixes: words("service.beta.kubernetes.io/"), Annotations: words("load-balancer-source-ranges"),
	}, {
		Name: "Higress", AnnotationPrefixes: words("higress.io/"),
		Annotations: words("whitelist-source-range blacklist-source-range auth-type auth-secret auth-tls-secret"),
	}, {
		Name: "Azure Application Gateway", AnnotationPrefixes: words("appgw.ingress.kubernetes.io/"),
		Annotations: words("waf-policy-for-path"), WarningAnnotations: words("use-private-ip"),
	}}
}

func gatewayControllers() []Product {
	const (
		envoy    = "gateway.envoyproxy.io/v1alpha1"
		istio    = "security.istio.io/v1"
		kgateway = "gateway.kgateway.dev/v1alpha1"
		fabric   = "gateway.nginx.org/v1alpha1"
	)
	newKind := func(apiVersion, name, resource string, restricts func(map[string]any) bool) PolicyKind {
		return PolicyKind{APIVersion: apiVersion, Kind: name, Resource: resource, restricts: restricts}
	}
	alwaysRestricts := func(map[string]any) bool { return true }
	neverRestricts := func(map[string]any) bool { return false }
	mentionsEnvoyAccessFilter := mentions(
		"rbac ext_authz ext_proc _auth jwt oauth lua wasm golang dynamic_module client_certificate direct_response")
	mentionsGlooAccessOption := mentions("extauth extproc jwt rbac waf")
	return []Product{{
		Name: "Envoy Gateway", Policies: []PolicyKind{
			newKind(envoy, "SecurityPolicy", "securitypolicies", hasFieldsOtherThan("cors mergeType")),
			newKind(envoy, "EnvoyExtensionPolicy", "envoyextensionpolicies", hasFieldsOtherThan("mergeType")),
			newKind(envoy, "EnvoyPatchPolicy", "envoypatchpolicies", mentionsEnvoyAccessFilter),
			newKind(envoy, "ClientTrafficPolicy", "clienttrafficpolicies", mentions("clientvalidation")),
			newKind(envoy, "BackendTrafficPolicy", "backendtrafficpolicies", neverRestricts),
		},
		Filters: []PolicyKind{newKind(envoy, "HTTPRouteFilter", "httproutefilters", alwaysRestricts)},
	}, {
		Name: "Istio", AnnotationPrefixes: []string{"networking.istio.io/"}, WarningAnnotations: []string{"service-type"},
		Policies: []PolicyKind{
			newKind(istio, "AuthorizationPolicy", "authorizationpolicies", func(spec map[string]any) bool { return spec["action"] != "AUDIT" }),
			newKind(istio, "RequestAuthentication", "requestauthentications", alwaysRestricts),
			newKind("extensions.istio.io/v1alpha1", "WasmPlugin", "wasmplugins", alwaysRestricts),
			newKind("networking.istio.io/v1alpha3", "EnvoyFilter", "envoyfilters", mentionsEnvoyAccessFilter),
		},
	}, {
		Name: "kgateway", Policies: []PolicyKind{
			newKind(kgateway, "TrafficPolicy", "trafficpolicies", hasFieldsOtherThan(
				"autoHostRewrite buffer compression cors faultInjection headerModifiers rateLimit retry timeouts tracing transformation urlRewrite")),
			newKind(kgateway, "ListenerPolicy", "listenerpolicies", mentions("clientcertificatevalidation rbac")),
			newKind("agentgateway.dev/v1alpha1", "AgentgatewayPolicy", "agentgatewaypolicies",
				mentions("authentication authorization csrf extauth extproc directresponse")),
		},
	}, {
		Name: "Gloo Gateway", Policies: []PolicyKind{
			newKind("gateway.solo.io/v1", "RouteOption", "routeoptions", mentionsGlooAccessOption),
			newKind("gateway.solo.io/v1", "VirtualHostOption", "virtualhostoptions", mentionsGlooAccessOption),
		},
	}, {
		Name: "NGINX Gateway Fabric", Policies: []PolicyKind{
			newKind(fabric, "AccessPolicy", "accesspolicies", alwaysRestricts),
			newKind(fabric, "SnippetsPolicy", "snippetspolicies", alwaysRestricts),
			newKind(fabric, "WAFPolicy", "wafpolicies", alwaysRestricts),
			newKind(fabric, "ClientSettingsPolicy", "clientsettingspolicies", neverRestricts),
			newKind(fabric, "ProxySettingsPolicy", "proxysettingspolicies", neverRestricts),
			newKind(fabric, "RateLimitPolicy", "ratelimitpolicies", neverRestricts),
		},
		Filters: []PolicyKind{
			newKind(fabric, "AuthenticationFilter", "authenticationfilters", alwaysRestricts),
			newKind(fabric, "SnippetsFilter", "snippetsfilters", alwaysRestricts),
		},
	}, {
		Name: "Kuadrant", Policies: []PolicyKind{
			newKind("kuadrant.io/v1", "AuthPolicy", "authpolicies", alwaysRestricts),
			newKind("extensions.kuadrant.io/v1alpha1", "OIDCPolicy", "oidcpolicies", alwaysRestricts),
			newKind("kuadrant.io/v1", "RateLimitPolicy", "ratelimitpolicies", neverRestricts),
		},
	}, {
		Name: "GKE", AnnotationPrefixes: strings.Fields("cloud.google.com/ beta.cloud.google.com/ networking.gke.io/"),
		ServiceAnnotations: []string{"backend-config"},
		Policies: []PolicyKind{
			{
				APIVersion: "networking.gke.io/v1", Kind: "GCPBackendPolicy", Resource: "gcpbackendpolicies",
				// The quotes around "iap" (Identity-Aware Proxy) keep it from matching inside a longer word of the JSON.
				restricts: mentions(`"iap" securitypolicy`), enforcedForServices: true,
			},
			newKind("networking.gke.io/v1", "GCPAuthzPolicy", "gcpauthzpolicies", alwaysRestricts),
			newKind("networking.gke.io/v1", "GCPTrafficExtension", "gcptrafficextensions", alwaysRestricts),
		},
	}, {
		Name: "AWS", AnnotationPrefixes: []string{"alb.ingress.kubernetes.io/"},
		Annotations:        strings.Fields("auth-type inbound-cidrs mutual-authentication security-groups wafv2-acl-arn"),
		ServiceAnnotations: []string{"auth-type"},
		WarningAnnotations: []string{"scheme"},
		Policies:           []PolicyKind{newKind("application-networking.k8s.aws/v1alpha1", "IAMAuthPolicy", "iamauthpolicies", alwaysRestricts)},
	}, {
		Name:     "Gateway API, experimental",
		Policies: []PolicyKind{newKind("gateway.networking.x-k8s.io/v1alpha1", "XTelemetryPolicy", "xtelemetrypolicies", neverRestricts)},
	}}
}

// Even a new or misspelt field counts (fail closed). The exception is a field that only turns something off, as in extAuth: {disable: {}}.
func hasFieldsOtherThan(harmless string) func(map[string]any) bool {
	return func(spec map[string]any) bool {
		for field, value := range spec {
			settings, _ := value.(map[string]any)
			onlyDisables := len(settings) == 1 && settings["disable"] != nil
			if value != nil && !onlyDisables && !slices.Contains(strings.Fields(harmless), field) {
				return true
			}
		}
		return false
	}
}

// mentions suits kinds that are mostly harmless, but can have a restriction at any depth. The words are in lower case.
func mentions(words string) func(map[string]any) bool {
	return func(spec map[string]any) bool {
		raw, err := json.Marshal(spec)
		if err != nil {
			return true // fail closed
		}
		text := strings.ToLower(string(raw))
		return slices.ContainsFunc(strings.Fields(words), func(word string) bool { return strings.Contains(text, word) })
	}
}

func (p *Product) ListsAnnotation(list []string, annotation string) bool {
	for _, prefix := range p.AnnotationPrefixes {
		name, found := strings.CutPrefix(annotation, prefix)
		if !found {
			continue
		}
		for _, pattern := range list {
			if matchesAnnotationPattern(pattern, name) {
				return true
			}
		}
	}
	return false
}

func matchesAnnotationPattern(pattern, name string) bool {
	if start, isWildcard := strings.CutSuffix(pattern, "*"); isWildcard {
		return strings.HasPrefix(name, start)
	}
	return name == pattern
}

func foreignAnnotations(in map[string]string) (out map[string]string) {
	if len(in) == 0 {
		return nil
	}
	for _, p := range Products() {
		for name, value := range in {
			if p.ListsAnnotation(p.ServiceAnnotations, name) {
				if out == nil {
					out = map[string]string{}
				}
				out[intern(name)] = value
			}
		}
	}
	return out
}
