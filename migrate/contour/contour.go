// Package contour converts Contour's HTTPProxies, Ingresses and configuration into Gateway API objects and EdgePolicies, for `headgate
// migrate contour`. A route whose access control cannot be converted is "closed": it rejects all requests until somebody fixes it. The
// package does no I/O.
package contour

import "headgate/migrate/framework"

const (
	group            = "projectcontour.io"
	annotationPrefix = group + "/"

	defaultClass = "contour"

	kindProxy                = "HTTPProxy"
	kindDelegation           = "TLSCertificateDelegation"
	kindExtension            = "ExtensionService"
	kindContourConfiguration = "ContourConfiguration"
	// kindContourDeployment holds Contour's configuration if the Gateway provisioner has installed Contour.
	kindContourDeployment = "ContourDeployment"

	affinityCookie = "X-Contour-Session-Affinity"

	// httpsRedirectStatus is the status with which Envoy redirects to HTTPS.
	httpsRedirectStatus = 301
)

// Product tells the migration framework how to recognize and convert a Contour installation.
func Product() framework.Product {
	return framework.Product{
		Name: "Contour", Command: "contour",
		Kinds: []framework.Kind{
			{Group: group, Kind: kindProxy, Resource: "httpproxies", DefinesRoutes: true, Harmless: tuningFields()},
			{Group: group, Kind: kindDelegation, Resource: "tlscertificatedelegations"},
			{Group: group, Kind: kindExtension, Resource: "extensionservices", Harmless: []string{
				"spec.loadBalancerPolicy", "spec.timeoutPolicy", "spec.circuitBreakerPolicy",
			}},
			{Group: group, Kind: kindContourConfiguration, Resource: "contourconfigurations", Harmless: []string{"spec"}},
			{Group: group, Kind: kindContourDeployment, Resource: "contourdeployments", Harmless: []string{"spec"}},
		},
		Controllers: []string{annotationPrefix}, ClassNameHints: []string{defaultClass},
		Images: []string{"/contour:", "/contour@"}, Charts: []string{"contour"},
		TypicalValues: typicalValues,
		Annotations:   []string{annotationPrefix},
		Harmless:      []string{annotationPrefix + "max-*", annotationPrefix + "num-retries", annotationPrefix + "per-try-timeout"},
		Convert:       convert, FeatureTable: conversionTable(),
	}
}

// tuningFields lists the fields of an HTTPProxy that cannot restrict access. If they are not converted, the route is still served.
func tuningFields() []string {
	return []string{
		"spec.virtualhost.corsPolicy", "spec.virtualhost.rateLimitPolicy", "spec.tcpproxy.loadBalancerPolicy", "spec.tcpproxy.healthCheckPolicy",
		"spec.tcpproxy.services.healthPort", "spec.routes.timeoutPolicy", "spec.routes.retryPolicy", "spec.routes.healthCheckPolicy",
		"spec.routes.loadBalancerPolicy", "spec.routes.rateLimitPolicy", "spec.routes.cookieRewritePolicies",
		"spec.routes.internalRedirectPolicy",
		"spec.routes.services.healthPort", "spec.routes.services.cookieRewritePolicies", "spec.routes.services.slowStartPolicy",
	}
}

type converter struct {
	*framework.Conversion
	settings
	included map[*framework.Object]bool
	// portsWithProtocol is the set of Service ports, as "namespace/name:port", for which an HTTPProxy sets the backend protocol. That protocol
	// overrides the Service's annotations.
	portsWithProtocol map[string]bool
}

func convert(conversion *framework.Conversion) {
	c := &converter{Conversion: conversion, included: map[*framework.Object]bool{}, portsWithProtocol: map[string]bool{}}
	c.readSettings()
	c.PassUnderscores()
	for _, delegation := range c.Objects(kindDelegation) {
		delegation.Get("spec.delegations").MarkConverted() // The framework replaces delegations by ReferenceGrants where needed.
	}
	c.addGlobalAuthToCopiedRoutes()
	hosts := c.convertProxies()
	for _, ingress := range c.Ingresses() {
		c.convertIngress(ingress)
	}
	c.convertServiceAnnotations()
	// Keep teams isolated. If a root HTTPProxy includes an HTTPProxy of the namespace blog at /blog, that namespace must still be confined to
	// /blog after the migration.
	c.delegatePaths(hosts)
	c.AssignInstallations(func(r *framework.Route) string { return classOf(r.Source) })
	if c.hasGlobalAuth() {
		for _, installation := range c.OwnInstallations() {
			// Contour applies globalExtAuth to every route, including future ones. In Gateway API, each rule needs its own ExternalAuth filter, so a
			// route that is added after the migration would lack the check. A Check without a Policy tells the framework about that gap. The
			// framework then makes the new Gateway refuse the hosts that have no route yet.
			installation.AddCheck(&framework.Check{From: c.globalAuth})
		}
	}
}

// addGlobalAuthToCopiedRoutes must run before the HTTPProxies and Ingresses are converted, while c.Routes has only the copied routes.
// Converted routes get their authorization during their conversion.
func (c *converter) addGlobalAuthToCopiedRoutes() {
	for _, r := range c.Routes() {
		for _, rule := range r.Rules {
			if r.IsHTTP() {
				c.addGlobalAuth(rule)
			}
		}
		if r.Kind == "GRPCRoute" && c.hasGlobalAuth() {
			r.Source.Get("spec.rules").FailClosed(
				"globalExtAuth applies to this route, but a GRPCRoute has no ExternalAuth filter; use an HTTPRoute instead")
		}
	}
}

func conversionTable() []framework.Row {
	return []framework.Row{
		{
			From: "HTTPProxy, `includes`",
			To:   "an HTTPRoute in each namespace, and [`delegate`](../applications/policies.md#delegate-paths-to-teams) on the Gateway",
			Note: "A cycle, or an include that is missing, makes its paths fail closed. Orphans are reported. " +
				"Header conditions of an include do not confine a team. A wildcard also matches deeper subdomains",
		},
		{From: "`ingressClassName`", To: "a Gateway for each class"},
		{
			From: "`prefix`, `exact`, `regex`", To: "path matches",
			Note: "A prefix `/app` also gets a pattern for `/apple`, unless it is replaced or delegated. `/app/` also matches `/app`, " +
				"unless that would change its access control",
		},
		{
			From: "`header`, `queryParameter`", To: "matches",
			Note: "`notpresent` and `treatMissingAsEmpty` fail closed, unless another route has the opposite condition",
		},
		{
			From: "`services`: `weight`, `mirror`, `protocol`, `validation`",
			To:   "`backendRefs`, `RequestMirror`, `appProtocol`, BackendTLSPolicy", Note: "`h2` without `validation` becomes HTTP/1.1 over TLS",
		},
		{From: "`pathRewritePolicy`, `requestRedirectPolicy`, `directResponsePolicy`", To: "`URLRewrite`, `RequestRedirect`, `respond`"},
		{
			From: "`requestHeadersPolicy`, `responseHeadersPolicy`, `corsPolicy`", To: "header modifiers, `CORS`",
			Note: "A header with a variable of Envoy is removed. An origin may have a wildcard, but no other regular expression",
		},
		{
			From: "`timeoutPolicy`, `retryPolicy`", To: "`timeouts`, `retry`, `proxy.idleTimeout`",
			Note: "Envoy's default of 15 s for a whole response is not added",
		},
		{
			From: "`healthCheckPolicy`, `loadBalancerPolicy`", To: "annotations of the Service, `sessionPersistence`",
			Note: "`RequestHash` and `healthPort` are only reported",
		},
		{
			From: "`tls`, `permitInsecure`, TLSCertificateDelegation", To: "listeners, a redirect with 301, ReferenceGrants",
			Note: "TLS versions of one host are only reported",
		},
		{
			From: "`clientValidation`", To: "`tls.frontend` of a Gateway",
			Note: "`crlSecret` and `skipClientCertValidation` fail closed. Pods do not get the certificate",
		},
		{From: "`tcpproxy`", To: "TLSRoute", Note: "With `passthrough`, or behind a listener that terminates TLS"},
		{From: "`ipAllowPolicy`, `ipDenyPolicy`", To: "`clients`"},
		{From: "`jwtProviders`", To: "`authenticate.jwt`", Note: "A provider without `issuer` fails closed"},
		{
			From: "`authorization`, `globalExtAuth`, ExtensionService", To: "`ExternalAuth` over gRPC or HTTP",
			Note: "`context` fails closed. `failOpen` is not kept",
		},
		{From: "`rateLimitPolicy`", To: "`limits`", Note: "A local limit counts for each client. Global limits are only reported"},
		{From: "`cookieRewritePolicies`, `internalRedirectPolicy`, `slowStartPolicy`", To: "listed"},
		{From: "annotations of Ingresses", To: "redirects, `timeouts`, `retry`, certificates of other namespaces"},
		{From: "annotations of Services", To: "`appProtocol`, `max-requests`, `max-requests-per-peer`"},
		{
			From: "`contour.yaml`, ContourConfiguration, ContourDeployment, `--root-namespaces`", To: "`headgate.yaml`, and filters of each rule",
			Note: "All routes fail closed if a Deployment names a configuration that the files lack",
		},
	}
}
