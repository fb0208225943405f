// Package kong converts the plugins, consumers and annotations of the Kong Ingress Controller into Gateway API objects and
// EdgePolicies, for `headgate migrate kong`. A route whose access control cannot be converted is "closed": it rejects all requests
// until somebody fixes it. The package does no I/O.
package kong

import (
	"cmp"
	"slices"
	"strings"

	"headgate/migrate/framework"
	"headgate/migrate/ingresses"
)

const (
	kongAPIGroup     = "configuration.konghq.com"
	annotationPrefix = "konghq.com/"
	defaultClass     = "kong"

	controllerImage = "kong/kubernetes-ingress-controller"

	kindPlugin        = "KongPlugin"
	kindClusterPlugin = "KongClusterPlugin"
	kindConsumer      = "KongConsumer"
	kindGroup         = "KongConsumerGroup"

	// These are space-separated lists of annotation names, without annotationPrefix. Kong reads routeAnnotations only on Ingresses and routes,
	// and serviceAnnotations only on Services.
	routeAnnotations = "strip-path preserve-host protocols https-redirect-status-code methods snis host-aliases regex-priority " +
		"regex-prefix rewrite request-buffering"
	serviceAnnotations = "path protocol host-header client-cert connect-timeout read-timeout write-timeout retries upstream-policy"
)

// Product tells the migration framework how to recognize and convert Kong.
func Product() framework.Product {
	return framework.Product{
		Name: "Kong", Command: "kong",
		Kinds: []framework.Kind{
			{Group: kongAPIGroup, Kind: kindPlugin, Resource: "kongplugins"},
			{Group: kongAPIGroup, Kind: kindClusterPlugin, Resource: "kongclusterplugins", ClusterScoped: true},
			{Group: kongAPIGroup, Kind: kindConsumer, Resource: "kongconsumers"},
			{Group: kongAPIGroup, Kind: kindGroup, Resource: "kongconsumergroups"},
			{Group: kongAPIGroup, Kind: "TCPIngress", Resource: "tcpingresses", DefinesRoutes: true},
			{Group: kongAPIGroup, Kind: "UDPIngress", Resource: "udpingresses", DefinesRoutes: true},
		},
		// Kong's controller names contain the same domain as its annotations.
		Controllers:            []string{"ingress-controllers.konghq.com/", annotationPrefix},
		ClassNameHints:         []string{defaultClass},
		Images:                 []string{controllerImage},
		Charts:                 []string{"kong"},
		ValuesKeyByParentChart: map[string]string{"ingress": "gateway"},
		TypicalValues:          typicalValues,
		AdminPorts:             strings.Fields("8001 8002 8003 8004 8005 8006 8100 8444 8445 8446 8447 admin admin-tls manager manager-tls"),
		Annotations:            []string{annotationPrefix, "plugins.konghq.com", kongAPIGroup},
		Harmless: []string{
			annotationPrefix + "connect-timeout", annotationPrefix + "upstream-policy", annotationPrefix + "path-handling",
		},
		Convert:      convert,
		FeatureTable: conversionTable(),
	}
}

type converter struct {
	*framework.Conversion
	// referencedPluginsByClass lists, for each ingress class, the plugins that any route or Service references.
	referencedPluginsByClass map[string][]*framework.Object
	consumers                map[string][]*consumer
	// firstRouteByCounter maps each of Kong's rate limit counters to the first route that uses it.
	firstRouteByCounter map[rateLimitCounter]*framework.Object
	classes             []string
	// lacksClientIP is set if Kong trusts a proxy in front of it, but the setting could not be converted. headgate then sees the proxy's IP
	// instead of the client's.
	lacksClientIP bool
}

type rateLimitCounter struct {
	plugin  *framework.Object
	service *framework.Object // the Service that references the plugin; nil for a global plugin
}

func convert(conversion *framework.Conversion) {
	c := &converter{
		Conversion: conversion, referencedPluginsByClass: map[string][]*framework.Object{}, consumers: map[string][]*consumer{},
		firstRouteByCounter: map[rateLimitCounter]*framework.Object{},
	}
	for _, g := range c.Gateways() {
		// The controller writes these annotations itself, so just mark them as converted.
		for _, name := range []string{"gateway-unmanaged", "publish-service"} {
			g.Source.Annotation(annotationPrefix + name).AcceptText()
		}
	}
	for _, o := range c.Ingresses() {
		ingresses.Convert(c.Conversion, o, convertIngressMatches)
	}
	c.PassUnderscores()
	c.readControllers()
	c.readProxies()
	c.findClasses()
	// Create all rules before converting any. Whether a consumer's plugin applies to a rule depends on the plugins that all routes reference.
	routes := c.Routes()
	var rules []*rule
	for _, r := range routes {
		c.prepareRoute(r)
		rules = append(rules, c.rulesOf(r)...)
	}
	for _, r := range rules {
		r.convert()
	}
	keepPrecedence(rules)
	shareTLS(routes)
	for _, r := range routes {
		c.requireHTTPS(r)
	}
	c.AssignInstallations(c.classOf)
	c.addGatewayWideChecks(rules)
}

func (c *converter) findClasses() {
	for _, o := range c.Objects("IngressClass") {
		if strings.Contains(peekText(o.Get("spec.controller")), annotationPrefix) {
			c.classes = append(c.classes, o.Name)
		}
	}
	if len(c.classes) == 0 {
		c.classes = ingressClassesOf(c.Ingresses())
	}
	if len(c.classes) == 0 {
		c.classes = ingressClassesOf(c.Objects(kindConsumer))
	}
}

func ingressClassesOf(objects []*framework.Object) (classes []string) {
	for _, o := range objects {
		if class := framework.ClassOf(o); class != "" && !slices.Contains(classes, class) {
			classes = append(classes, class)
		}
	}
	return classes
}

// classOf returns a route's ingress class. A route that names no class, such as any Gateway API route, gets Kong's only class. If Kong has
// several classes, the route's class is unknown, and the result is "".
func (c *converter) classOf(r *framework.Route) string {
	if class := framework.ClassOf(r.Source); class != "" {
		return class
	}
	switch len(c.classes) {
	case 0:
		return defaultClass
	case 1:
		return cmp.Or(c.classes[0], defaultClass)
	}
	return ""
}

func (c *converter) prepareRoute(r *framework.Route) {
	class := c.classOf(r)
	// Each ingress class gets its own Gateway, because one of the classes may be private.
	gatewaySuffix := ""
	if len(c.classes) > 1 && class != defaultClass {
		gatewaySuffix = cmp.Or(class, "default")
	}
	for i := range r.On {
		r.On[i].Gateway = c.SeparateGateway(r.Source, class, gatewaySuffix)
	}
	if r.Source.Kind == "HTTPRoute" {
		widenPatterns(r)
	}
	if r.IsHTTP() {
		addAliases(r)
	}
	noteIgnored(r.Source, serviceAnnotations)
	if field := r.Source.Annotation(annotationPrefix + "response-buffering"); field.Exists() {
		field.Note("this annotation is left out; headgate forwards responses as they arrive")
	}
}

func noteIgnored(o *framework.Object, names string) {
	o.Annotation(annotationPrefix + "tags").MarkConverted() // tags only label entities in Kong's admin API
	for name := range strings.FieldsSeq(names) {
		if field := o.Annotation(annotationPrefix + name); field.Exists() {
			field.Note("this annotation is left out, because Kong ignores it on this kind of object")
		}
	}
}

func conversionTable() []framework.Row {
	return []framework.Row{
		{
			From: "`plugins` on Ingresses, routes and Services; `ExtensionRef` filters; global KongClusterPlugins",
			To:   "an EdgePolicy and filters for each rule",
			Note: "Of each type the most specific plugin counts. One that is missing or unknown, that Kong may not load, " +
				"or that has `configFrom`, `configPatches` or `ordering` fails closed",
		},
		{
			From: "`key-auth`, `basic-auth`, KongConsumer", To: "`authenticate`, with a Secret in the namespace of `--gateway`",
			Note: "Keys in the query are not read. Passwords need `--with-secrets`. A consumer with a Secret that the input lacks is left out. " +
				"`anonymous`, `consumerGroups` and several methods on one route fail closed",
		},
		{
			From: "`jwt`", To: "`authenticate`, with a method for each credential",
			Note: "At most 16. The `key` of a credential is written into the policy, which needs `--with-secrets`. " +
				"Tokens in the query are not read. A secret has at least 32 bytes. " +
				"`key_claim_name`, `secret_is_base64` and `maximum_expiration` fail closed",
		},
		{From: "`acl`, `ip-restriction`", To: "`allow`, `clients`", Note: "Groups become the names of their consumers"},
		{
			From: "`rate-limiting`", To: "`limits`",
			Note: "A consumer's own limit applies beside that of the route. A consumer's plugin that may restrict access fails closed",
		},
		{
			From: "`cors`, `redirect`, `request-transformer`, `response-transformer`", To: "filters",
			Note: "Only headers are transformed. Templates, `rename`, and changes of the query or the body fail closed",
		},
		{From: "`request-termination`, `request-size-limiting`, `proxy-cache`", To: "`respond`, `proxy`, `cache`"},
		{From: "plugins for logs, metrics, traces and request IDs", To: "listed"},
		{From: "`openid-connect` and all other plugins", To: "closed"},
		{
			From: "paths, `host-aliases`; `regex-prefix`, `methods`, `headers.*` of Ingresses", To: "matches, hostnames",
			Note: "A rule fails closed if it would get requests that Kong gives to one with other access control, " +
				"by `regex-priority` or otherwise. `snis`, `rewrite` and `override` fail closed",
		},
		{From: "several classes of Ingresses", To: "a Gateway for each"},
		{From: "an Ingress without `tls`", To: "a route for HTTP only", Note: "It is different, because Kong also serves it over HTTPS"},
		{
			From: "a Service that the files lack", To: "a route without the Service's plugins",
			Note: "It fails closed if a Helm release in that namespace names plugins. " +
				"It is different if the input has a plugin that restricts access",
		},
		{From: "GatewayConfiguration of Kong Operator", To: "closed", Note: "It may keep the Gateway private"},
		{
			From: "`trusted_ips`, `real_ip_header`; the proxy's `loadBalancerSourceRanges`", To: "headgate.yaml; `clients`",
			Note: "Trust in all addresses or in the PROXY protocol makes `ip-restriction` fail closed. " +
				"A proxy of type ClusterIP, and nginx directives that may refuse clients, make all routes fail closed",
		},
		{
			From: "`strip-path`, `path`, `preserve-host`, `host-header`", To: "`URLRewrite`",
			Note: "Rewriting the path of a regular expression fails closed",
		},
		{From: "`protocols`, `https-redirect-status-code`", To: "listeners, and a redirect or 426"},
		{
			From: "`protocol`, `read-timeout`, `write-timeout`, `retries`, `request-buffering`", To: "`appProtocol`, `proxy`, `retry`",
			Note: "The Services of one rule must have the same annotations",
		},
		{From: "TCPIngress, UDPIngress, `upstream-policy`, `connect-timeout`", To: "listed"},
	}
}
