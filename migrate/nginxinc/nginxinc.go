// Package nginxinc converts the Ingresses, custom resources and ConfigMap of F5's NGINX Ingress Controller. It does no I/O.
package nginxinc

import (
	"maps"
	"slices"

	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
)

const (
	apiGroup = "k8s.nginx.org"
	// Annotations with orgPrefix work in all editions of the controller. Annotations with plusPrefix need NGINX Plus.
	orgPrefix, plusPrefix = "nginx.org/", "nginx.com/"

	kindVirtualServer       = "VirtualServer"
	kindVirtualServerRoute  = "VirtualServerRoute"
	kindTransport           = "TransportServer"
	kindPolicy              = "Policy"
	kindGlobalConfiguration = "GlobalConfiguration"

	statusMovedPermanently, statusFound = 301, 302
)

// Product tells the migration framework how to recognize the controller and convert its objects.
func Product() framework.Product {
	tuningFields := []string{"spec.gunzip", "spec.externalDNS", "spec.routes.errorPages", "spec.subroutes.errorPages", "spec.upstreams"}
	return framework.Product{
		Name: "NGINX Ingress Controller", Command: "nginx-inc",
		Kinds: []framework.Kind{
			{Group: apiGroup, Kind: kindVirtualServer, Resource: "virtualservers", DefinesRoutes: true, Harmless: tuningFields},
			{Group: apiGroup, Kind: kindVirtualServerRoute, Resource: "virtualserverroutes", DefinesRoutes: true, Harmless: tuningFields},
			{
				Group: apiGroup, Kind: kindTransport, Resource: "transportservers", DefinesRoutes: true,
				Harmless: []string{"spec.upstreams", "spec.upstreamParameters", "spec.sessionParameters"},
			},
			{Group: apiGroup, Kind: kindPolicy, Resource: "policies", Harmless: []string{"spec.cache", "spec.rateLimit", "spec.cors", "spec.hsts"}},
			{Group: apiGroup, Kind: kindGlobalConfiguration, Resource: "globalconfigurations"},
		},
		Controllers:    []string{orgPrefix + "ingress-controller"},
		Images:         []string{"nginx/nginx-ingress", "nginxinc/kubernetes-ingress", "/nginx-plus-ingress"},
		ClassNameHints: []string{defaultClass}, Charts: []string{"nginx-ingress"},
		TypicalValues: typicalValues,
		Annotations:   []string{orgPrefix, plusPrefix, "appprotect.f5.com/", "appprotectdos.f5.com/"},
		Harmless: []string{
			orgPrefix + "proxy-*", orgPrefix + "limit-req-*", orgPrefix + "hsts*", orgPrefix + "add-header*", orgPrefix + "custom-http-errors",
			orgPrefix + "use-cluster-ip", orgPrefix + "ssl-ciphers",
			orgPrefix + "ssl-prefer-server-ciphers", orgPrefix + "basic-auth-realm", plusPrefix + "health-checks*", plusPrefix + "slow-start",
			"appprotect.f5.com/app-protect-security-log*",
		},
		Convert: convert, FeatureTable: conversionTable(),
	}
}

type converter struct {
	*framework.Conversion
	// configEntriesByClass maps each controller's ingress class to the entries of its ConfigMap.
	configEntriesByClass map[string]framework.Field
	// wildcardSecretByClass holds the certificate for the hosts that turn on TLS without naming a Secret.
	wildcardSecretByClass map[string]snapshot.Key
	// classes lists the ingress classes that the input objects use.
	classes []string
	// hostOwners maps each host to the oldest Ingress or VirtualServer that has it. The controller serves the host only from that object.
	hostOwners map[gatewayHost]*framework.Object
}

func convert(conversion *framework.Conversion) {
	c := &converter{Conversion: conversion}
	c.findInstallations()
	for _, class := range slices.Sorted(maps.Keys(c.configEntriesByClass)) {
		c.convertConfigMap(c.configEntriesByClass[class])
	}
	c.assignHostOwners()
	c.convertIngresses()
	c.convertVirtualServers()
	validServers := slices.DeleteFunc(c.Objects(kindTransport), reportIfRejected)
	for _, server := range validServers {
		c.convertTransportServer(server)
	}
	c.AssignInstallations(func(r *framework.Route) string { return framework.ClassOf(r.Source) })
	c.addGatewayChecks()
}

func conversionTable() []framework.Row {
	return []framework.Row{
		{
			From: "paths, `path-regex`", To: "matches",
			Note: "A prefix `/app` also gets a pattern for `/apple`, unless it is replaced. Regular expressions keep their order",
		},
		{From: "`ingressClassName`", To: "a Gateway for each class, with the defaults of its ConfigMap"},
		{
			From: "`mergeable-ingress-type`", To: "a route for each minion, with the TLS, checks and defaults of its master",
			Note: "A minion without a master fails closed, and so does an object that has the same host as an older one",
		},
		{
			From: "`rewrites`, `rewrite-target`, `app-root`", To: "`URLRewrite`, `RequestRedirect`",
			Note: "A target with groups fails closed, unless it only replaces a prefix",
		},
		{From: "`ssl-redirect`, `redirect-to-https`, `http-redirect-code`, `listen-ports`, `listen-ports-ssl`", To: "listeners and redirects"},
		{
			From: "`hsts`, `add-header`, `proxy-set-headers`, `proxy-hide-headers`", To: "header modifiers",
			Note: "A header with a variable is removed",
		},
		{
			From: "`client-max-body-size`, `proxy-read-timeout`, `proxy-send-timeout`, `proxy-buffer-size`", To: "`proxy`",
			Note: "The default limit of 1 MiB for bodies is not added",
		},
		{From: "`ssl-services`, `grpc-services`, `websocket-services`", To: "`appProtocol`"},
		{
			From: "`lb-method`, `max-fails`, `fail-timeout`, `max-conns`, `sticky-cookie-services`",
			To:   "annotations of the Service, `sessionPersistence`", Note: "Hashing is only reported",
		},
		{From: "`proxy-next-upstream`, `proxy-next-upstream-tries`", To: "`retry`"},
		{
			From: "`basic-auth-secret`, `limit-req-*`", To: "`authenticate.basic`, `limits`",
			Note: "A limit by anything but the address is only reported",
		},
		{
			From: "`location-snippets`, `server-snippets`", To: "filters and policies",
			Note: "Only headers, sizes, timeouts and a list of `allow` before `deny all`. Any other directive fails closed",
		},
		{
			From: "Policy: `accessControl`, `rateLimit`, `basicAuth`, `apiKey`, `externalAuth`", To: "`clients`, `limits`, `authenticate`",
			Note: "API keys in the query are not read",
		},
		{
			From: "Policy: `cors`, `hsts`, `ingressMTLS`, `egressMTLS`", To: "filters, `tls.frontend`, BackendTLSPolicy",
			Note: "A revocation list fails closed. A client certificate for pods is not converted, but the report lists it",
		},
		{
			From: "Policy: `jwt`, `oidc`, `waf`; `jwt-key`; App Protect", To: "closed",
			Note: "They name no issuer; write [`jwt`](../applications/authentication.md#json-web-tokens-jwt) " +
				"or [`oidc`](../applications/single-sign-on.md) yourself",
		},
		{
			From: "Secrets of the types `nginx.org/htpasswd`, `nginx.org/apikey` and `nginx.org/ca`", To: "copies of the type Opaque",
			Note: "The plan has the commands",
		},
		{
			From: "VirtualServer, VirtualServerRoute", To: "HTTPRoutes with `pass`, `proxy`, `redirect`, `return`, `splits` and `matches`",
			Note: "Negated conditions and `routeSelector` fail closed. `errorPages` are only reported",
		},
		{From: "TransportServer, GlobalConfiguration", To: "TCPRoute, UDPRoute, TLSRoute"},
		{
			From: "the ConfigMap", To: "`headgate.yaml`, and defaults of the annotations",
			Note: "All routes fail closed if a Deployment names one that the files lack",
		},
	}
}
