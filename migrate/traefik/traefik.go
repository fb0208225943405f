// Package traefik converts the configuration of Traefik 2 and 3 for `headgate migrate`. It first builds Traefik's own model, in which
// routers are attached to entry points, and then generates Gateway API routes for each entry point. It does no I/O.
package traefik

import (
	"maps"
	"slices"
	"strings"

	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
)

const (
	annotationPrefix = "traefik.ingress.kubernetes.io/"
	readTimeoutKey   = "upstreams.readTimeout"
)

// Product tells the migration framework how to recognize Traefik and convert its objects.
func Product() framework.Product {
	return framework.Product{
		Name:           "Traefik",
		Command:        "traefik",
		Kinds:          customResourceKinds(),
		Controllers:    []string{"traefik.io/"},
		ClassNameHints: []string{"traefik"},
		Images:         []string{"traefik:", "traefik@"},
		Charts:         []string{"traefik", rke2Chart},
		ChartDefaults:  distributionDefaults,
		TypicalValues:  typicalValues,
		Annotations:    []string{annotationPrefix},
		Harmless: []string{
			annotationPrefix + "router.observability.*",
			annotationPrefix + "service.sticky.*",
			annotationPrefix + "service.n*", // service.nativelb and service.nodeportlb
		},
		ChartObjects: chartObjects,
		Convert:      convert,
		FeatureTable: conversionTable(),
	}
}

func customResourceKinds() (kinds []framework.Kind) {
	names := []string{
		"IngressRoute", "IngressRouteTCP", "IngressRouteUDP", "Middleware", "MiddlewareTCP", "TraefikService", "ServersTransport",
		"TLSOption", "TLSStore",
	}
	loadBalancingFields := []string{
		"spec.routes.services.healthCheck", "spec.routes.services.passiveHealthCheck", "spec.routes.services.terminationDelay",
	}
	for _, group := range []string{"traefik.io", "traefik.containo.us"} {
		for _, name := range names {
			kind := framework.Kind{
				Group: group, Kind: name, Resource: strings.ToLower(name) + "s", DefinesRoutes: strings.HasPrefix(name, "IngressRoute"),
				Harmless: loadBalancingFields,
			}
			if name == "ServersTransport" || name == "TLSStore" {
				kind.Harmless = []string{"spec"}
			}
			kinds = append(kinds, kind)
		}
	}
	return kinds
}

func conversionTable() []framework.Row {
	return []framework.Row{
		{
			From: "IngressRoute, Ingress", To: "HTTPRoute",
			Note: "Rules of Traefik 2 and 3. `PathPrefix` `/api` also gets a pattern for `/apis`; where it is stripped, " +
				"such paths are listed as different. Further matches keep the priorities. A negated header or host is not converted. " +
				"Pods get a path as the client has spelled it",
		},
		{
			From: "IngressRouteTCP, IngressRouteUDP", To: "TCPRoute, TLSRoute, UDPRoute",
			Note: "`ClientIP`, `ALPN` and a MiddlewareTCP fail closed",
		},
		{
			From: "`basicAuth`, `forwardAuth`, `ipAllowList`, `ClientIP`, `rateLimit`, `buffering`, `circuitBreaker`, `compress`",
			To:   "EdgePolicy", Note: "Also in chains, entry points, `ExtensionRef` filters, and mounted YAML of the file provider",
		},
		{
			From: "`ClientIP` before a router with a login", To: "`except` of the login's EdgePolicy",
			Note: "The two routers must have the same backends, and differ only in their access control. Otherwise other clients get 403",
		},
		{
			From: "`forwardedHeaders.trustedIPs`", To: "`trustedProxies`, `useForwardedHeaders`",
			Note: "Left out if lists of addresses [check the connection](../migration/from-other-gateways.md#the-client-ip-behind-a-proxy)",
		},
		{
			From: "`headers`, `retry`, redirects, and middlewares for paths", To: "filters",
			Note: "A regular expression fails closed unless it replaces whole paths or literal prefixes",
		},
		{From: "`errors`, `inFlightReq`, `grpcWeb`", To: "nothing", Note: "The route is served without them"},
		{
			From: "annotations other than `router.*` and `service.*`", To: "nothing",
			Note: "Traefik 2 and 3 ignore them. One whose name suggests access control fails closed",
		},
		{From: "plugins, `digestAuth`, `passTLSClientCert`", To: "a route that fails closed"},
		{
			From: "TraefikService, ServersTransport", To: "weights, mirrors, BackendTLSPolicy, `appProtocol`",
			Note: "`failover` and `highestRandomWeight` fail closed. A rule for the `Content-Type` of gRPC with `scheme: h2c` becomes a GRPCRoute",
		},
		{
			From: "TLSOption, TLSStore", To: "the Gateway",
			Note: "Hosts that demand client certificates get a Gateway of their own, and routes of Gateway API on such a listener fail closed. " +
				"Also from the Helm values and from files",
		},
		{
			From: "entry points, certificate resolvers", To: "listeners, `trustedProxies`, `acme`",
			Note: "From the Deployment or the Helm values, which also give the chart's Gateway and `extraObjects`. Without them, " +
				"the defaults of the chart are assumed. A file in TOML makes all routes fail closed if it may restrict them",
		},
		{
			From: "wildcards in `tls.domains` and `defaultGeneratedCert`", To: "`acme.wildcards`",
			Note: "Give a DNS provider other than Cloudflare with `--set`. Otherwise the routes are different, because their hostnames " +
				"would become public",
		},
		{
			From: "`sticky`", To: "`sessionPersistence`",
			Note: "Objects that shared a session are different, and so is a cookie with `domain` or `sameSite: none`",
		},
		{
			From: "configuration that is named, but not in the input", To: "routes that fail closed",
			Note: "All routes fail closed, since it may give an entry point middlewares: Helm values, `envFrom` of a Traefik without flags, " +
				"and a ConfigMap or Secret that is mounted where Traefik reads its configuration. " +
				"In a cluster, the running Deployment stands for the values",
		},
	}
}

type translation struct {
	*framework.Conversion
	installations []*installation
	// middlewareSteps caches the converted middlewares, by installation, namespace and name.
	middlewareSteps map[string][]*step
	certificates    []certificate // all TLS Secrets that the input references
	dnsNames        map[snapshot.Key][]string
	// pendingSettings holds keys of headgate.yaml whose values are collected from several places, such as trustedProxies.
	pendingSettings map[string]*pendingSetting
	routes          []*framework.Route // the generated routes, until addRoutes merges them and adds them to the output
	routesByOrigin  map[routeOrigin][]*framework.Route
	// objectsByName has, for each kind, the objects under both forms of a reference: NAMESPACE/NAME and NAMESPACE-NAME@kubernetescrd.
	objectsByName map[string]map[string][]*framework.Object
	// Hosts that require client certificates are moved to a Gateway of their own. mtlsGateways maps each such Gateway to the original one.
	mtlsGateways map[string]string
	// http1Ports marks the Service ports that some router reaches with plain HTTP/1.
	http1Ports map[servicePort]bool
	// tls13Fields are the input fields that require TLS 1.3. allowsOlderTLS is true if any host accepts an older version.
	tls13Fields    []framework.Field
	allowsOlderTLS bool
	// idleReasons explains, for each input object, why its routers may receive no requests.
	idleReasons map[*framework.Object][]string
	// Two routers can become one rule: one that admits certain addresses with the matcher ClientIP, and one that asks everybody else to log
	// in. mergedIntoClientIPRouter marks the input object of the second router, so that the report does not call that router unused.
	mergedIntoClientIPRouter map[*framework.Object]bool
	// trustedProxyOptions are the options that list the proxies whose X-Forwarded headers Traefik trusts.
	trustedProxyOptions []*option
	// connectionIPChecks are the IP checks that use the connection's address. checksForwardedIP is true if any check uses X-Forwarded-For.
	connectionIPChecks []framework.Field
	checksForwardedIP  bool
}

type pendingSetting struct {
	from   framework.Field // the first input field that contributed a value
	values []string
}

func (t *translation) addSettingValues(from framework.Field, key string, values ...string) {
	if t.pendingSettings[key] == nil {
		t.pendingSettings[key] = &pendingSetting{from: from}
	}
	setting := t.pendingSettings[key]
	setting.values = append(setting.values, values...)
	slices.Sort(setting.values)
	setting.values = slices.Compact(setting.values)
}

func convert(c *framework.Conversion) {
	t := &translation{
		Conversion:               c,
		routesByOrigin:           map[routeOrigin][]*framework.Route{},
		objectsByName:            map[string]map[string][]*framework.Object{},
		middlewareSteps:          map[string][]*step{},
		pendingSettings:          map[string]*pendingSetting{},
		idleReasons:              map[*framework.Object][]string{},
		mtlsGateways:             map[string]string{},
		http1Ports:               map[servicePort]bool{},
		dnsNames:                 map[snapshot.Key][]string{},
		mergedIntoClientIPRouter: map[*framework.Object]bool{},
	}
	t.readInstallations()
	c.PassUnderscores()
	for _, r := range c.Routes() {
		t.adaptGatewayRoute(r)
	}
	for _, g := range c.Gateways() {
		owner := t.gatewayAPIInstallation().frameworkRecord
		owner.Gateways = append(owner.Gateways, g)
	}
	for _, o := range slices.Concat(c.Objects("IngressRoute"), c.Objects("IngressRouteTCP"), c.Objects("IngressRouteUDP"), c.Ingresses()) {
		t.readRoutes(o)
	}
	for _, in := range t.installations {
		t.readSharedDomains(in)
		for _, e := range in.entryPoints {
			t.convertHTTPRouters(e)
			t.convertStreamRouters(e)
		}
		t.convertGlobalOptions(in)
	}
	t.chooseClientIPSource()
	t.addRoutes()
	t.registerEquivalents()
	t.reportUnusedRouters()
	t.applyMinTLSVersion()
	keepsDefaultTimeout := t.pendingSettings[readTimeoutKey] == nil
	if keepsDefaultTimeout {
		c.AddPlanStep(
			"Traefik waits for a pod's response without a time limit, but headgate waits 60s. If a pod needs longer, raise " + readTimeoutKey +
				" in headgate.yaml, or set timeouts in the route's rule.")
	}
	for _, key := range slices.Sorted(maps.Keys(t.pendingSettings)) {
		c.RequestSetting(t.pendingSettings[key].from, key, t.pendingSettings[key].values...)
	}
}
