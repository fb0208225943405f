package kong

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"headgate/internal/lazyregexp"
	"headgate/internal/textfile"
	"headgate/migrate/framework"
	"headgate/migrate/report"
)

// This file reads the settings of Kong installations from their workloads and Helm values. An installation has two parts: the ingress
// controller, which selects the objects to serve, and the Kong proxy.

// restrictingDirective matches the settings that inject an nginx directive which may reject clients.
var restrictingDirective = lazyregexp.New(
	`^nginx_(http|proxy|location|stream|sproxy)_(include|allow|deny|return|auth_|ssl_verify_client|.*_by_lua)`)

var typicalValues = lazyregexp.New(`^(ingressController\.(installCRDs|watchNamespaces|konnect)\b|proxy\.(http|tls)\.servicePort=|` +
	`env\.(trusted_ips|real_ip_header|router_flavor|nginx_(http|proxy)_\w+)=|image\.repository=(.*/)?kong(-gateway)?$)`)

// noticeableSetting matches the default certificate, and the sizes that limit the headers of requests and responses.
var noticeableSetting = lazyregexp.New(`^ssl_cert$|_large_client_header_buffers$|_proxy_buffer_size$`)

// harmlessSetting matches the settings of kong.conf that are converted, or that only tune Kong's process, connections and own headers.
var harmlessSetting = lazyregexp.New(`^(trusted_ips$|real_ip_|database$|pg_|cluster_|admin_|portal|vitals|tracing_|dns_|lua_|` +
	`license_|konnect_|upstream_keepalive|nginx_(worker|daemon|main_worker|events)|worker_|mem_cache|prefix$|role$|port_maps$|plugins$|` +
	`headers$|router_flavor$|anonymous_reports$|kic$|password$|ssl_cert)|_(listen|log)$|log_level$|buffer|timeout`)

// harmlessOption matches the controller's flags that cannot restrict access.
var harmlessOption = lazyregexp.New(`^(kong-admin|admission-webhook|election-|publish-|log-|konnect-|gateway-discovery|` +
	`gateway-api-controller-name|metrics-|health-|update-status|proxy-(sync|timeout)|apiserver-|dump-|` +
	`(feature-gates|anonymous-reports|profiling|sync-period|kubeconfig)$)`)

// A controller gets its options as flags, such as --watch-namespace, or as environment variables, such as CONTROLLER_WATCH_NAMESPACE.
func (c *converter) readControllers() {
	for _, o := range c.Workloads() {
		for _, container := range o.Get("spec.template.spec.containers").Items() {
			if strings.Contains(peekText(container.Key("image")), controllerImage) {
				c.readControllerContainer(container)
			}
		}
	}
	if len(c.Workloads()) == 0 {
		for _, values := range c.Values() {
			c.readControllerValues(values)
		}
	}
}

func flagOf(variable string) string { return strings.ReplaceAll(strings.ToLower(variable), "_", "-") }

func (c *converter) readControllerContainer(container framework.Field) {
	options := framework.Settings{}
	for _, variable := range container.Key("env").Items() {
		if name, isOption := strings.CutPrefix(peekText(variable.Key("name")), "CONTROLLER_"); isOption {
			options[flagOf(name)] = framework.Setting{Value: peekText(variable.Key("value")), From: variable}
		}
	}
	maps.Copy(options, framework.Flags(container.Key("args")))
	c.addController(container, options)
}

func (c *converter) readControllerValues(values framework.Field) {
	controller := values.Key("ingressController")
	// Kong also has a wrapper chart, "ingress". Its values have two parts: {gateway: {...}, controller: {ingressController: {...}}}.
	// For that chart, this function gets only the part "gateway". So look up the other part in the whole Helm release, values.Object().
	if wrapped := values.Object().Get("spec.values.controller.ingressController"); wrapped.Exists() {
		controller = wrapped
	}
	options := framework.Flags(controller.Key("args"))
	env := controller.Key("env")
	for _, name := range env.Keys() {
		options[flagOf(name)] = framework.Setting{Value: peekText(env.Key(name)), From: env.Key(name)}
	}
	if class := controller.Key("ingressClass"); class.Exists() {
		options["ingress-class"] = framework.Setting{Value: peekText(class), From: class}
	}
	if watched := controller.Key("watchNamespaces"); len(watched.Items()) > 0 {
		options["watch-namespace"] = framework.Setting{Value: strings.Join(watched.Texts(), ","), From: watched}
	}
	if controller.Key("enabled").Peek() != false { // Peek returns nil for a missing key, which means enabled.
		c.addController(values, options)
	}
}

func (c *converter) addController(from framework.Field, options framework.Settings) {
	c.AddInstallation(&framework.Installation{From: from, Scope: framework.Scope{
		Classes:    []string{cmp.Or(options.Take("ingress-class").Value, defaultClass)},
		Namespaces: options.Take("watch-namespace").Namespaces(),
	}})
	c.ListUnknown(from, options, harmlessOption)
}

func (c *converter) readProxies() {
	for _, o := range append(c.Objects("Deployment"), c.Objects("DaemonSet")...) {
		pod := o.Get("spec.template")
		settings := map[string]framework.Field{}
		for _, container := range pod.Get("spec.containers").Items() {
			for _, variable := range container.Key("env").Items() {
				if name, isSetting := strings.CutPrefix(peekText(variable.Key("name")), "KONG_"); isSetting {
					settings[strings.ToLower(name)] = variable.Key("value")
				}
			}
		}
		if isKongProxy(settings) {
			c.readProxySettings(pod, settings)
			c.ReadExposure(o)
		}
	}
	if c.RunsInCluster() { // the running workloads are known, so the Helm values are not needed
		return
	}
	for _, values := range c.Values() {
		settings := map[string]framework.Field{}
		for _, name := range values.Key("env").Keys() {
			settings[strings.ToLower(name)] = values.Key("env").Key(name)
		}
		c.readProxySettings(values.Key("env"), settings)
		if values.Get("deployment.kong.enabled").Peek() != false { // The proxy is enabled unless the release has only the controller.
			c.ChartExposure(values, values.Key("proxy"))
			c.AddBalancer("", values.Key("proxy"))
		}
		if values.Get("udpProxy.enabled").Peek() == true {
			c.AddBalancer("udp", values.Key("udpProxy"))
		}
		if field := values.Key("extraObjects"); strings.Contains(report.CompactJSON(field.Peek()), kindClusterPlugin) {
			c.CloseAll(field,
				"the chart creates a %s, which may restrict access to all routes; add that object to the input, or read the cluster", kindClusterPlugin)
		}
	}
}

func isKongProxy(settings map[string]framework.Field) bool {
	if listen, isSet := settings["proxy_listen"]; isSet {
		return peekText(listen) != "off"
	}
	// Without proxy_listen, Kong serves traffic on its default ports. So it is enough that the workload is Kong, as KONG_DATABASE shows.
	return settings["database"].Exists()
}

// settings maps each lower-case name, such as "trusted_ips", to the field with its value. The value is missing if the environment variable
// uses valueFrom.
func (c *converter) readProxySettings(reportAt framework.Field, settings map[string]framework.Field) {
	remaining := framework.Settings{}
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		if restrictingDirective.MatchString(name) {
			c.CloseAll(settings[name], "the directive of %s may restrict access; write an EdgePolicy in its place, and remove it from the input",
				name)
		} else if noticeableSetting.MatchString(name) {
			c.DifferAll(settings[name], "%s is not converted; headgate.yaml has the default certificate and the limits for headers", name)
		} else {
			remaining[name] = framework.Setting{} // ListUnknown needs only the name.
		}
	}
	c.ListUnknown(reportAt, remaining, harmlessSetting)
	c.convertTrustedIPs(settings)
}

func (c *converter) convertTrustedIPs(settings map[string]framework.Field) {
	trusted, isSet := settings["trusted_ips"]
	if !isSet {
		return
	}
	networks := textfile.SplitList(peekText(trusted))
	header := cmp.Or(peekText(settings["real_ip_header"]), "X-Real-IP")
	trustsEverybody := slices.ContainsFunc(networks, func(n string) bool { return strings.HasSuffix(n, "/0") })
	if len(networks) == 0 || header == "proxy_protocol" || trustsEverybody {
		trusted.Differs(
			"headgate treats a proxy in front of it as the client, unless you list the proxy's networks in trustedProxies of headgate.yaml")
		// Without the real client IP, Kong's plugin ip-restriction cannot be converted.
		c.lacksClientIP = true
		return
	}
	c.RequestSetting(trusted, "trustedProxies", networks...)
	c.RequestSetting(trusted, "useForwardedHeaders", "true")
	c.RequestSetting(trusted, "headers.forwardedFor", header)
}
