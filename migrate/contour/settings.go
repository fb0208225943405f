package contour

import (
	"cmp"
	"reflect"
	"slices"
	"strings"

	"headgate/internal/lazyregexp"
	"headgate/internal/textfile"
	"headgate/migrate/framework"
)

var typicalValues = lazyregexp.New(`^(configInline\.(globalExtAuth|disablePermitInsecure|timeouts|policy)\b|` +
	`contour\.(ingressClass|extraArgs|manageCRDs)\b|envoy\.service\.loadBalancerSourceRanges=)`)

type settings struct {
	isBehindProxy bool // Envoy takes the client IP from a load balancer
	// hasConfiguration is set if the input has Contour's configuration, without which servesExternalNames is unknown.
	hasConfiguration, servesExternalNames bool
	disablePermitInsecure                 bool     // routes cannot opt out of the redirect to HTTPS
	rootNamespaces                        []string // the only namespaces that may have root HTTPProxies; nil allows all
	// globalAuth is the setting globalExtAuth: the authorization server for all hosts that do not name their own.
	globalAuth                      framework.Field
	requestHeaders, responseHeaders framework.Field
	applyHeadersToIngresses         bool
}

func (c *converter) readSettings() {
	files := c.collectConfigFiles()
	for _, file := range files {
		c.readContourYAML(file)
	}
	specs := c.collectConfigResources()
	for _, spec := range specs {
		c.readConfigResource(spec)
	}
	c.readCommandLines(len(files) + len(specs))
}

func (c *converter) collectConfigFiles() (files []framework.Field) {
	for _, configMap := range c.Objects("ConfigMap") {
		if file := configMap.Get("data").Key("contour.yaml"); file.Exists() {
			files = append(files, file.YAML())
		}
	}
	for _, helmValues := range c.Values() {
		// The chart may take contour.yaml from an existing ConfigMap. If the input lacks that file, a global access check may be missing.
		existingConfigMap := helmValues.Get("existingConfigMap")
		lacksNamedConfigMap := existingConfigMap.Text() != "" && files == nil
		if lacksNamedConfigMap && c.inputMayBeIncomplete() {
			c.CloseAll(existingConfigMap, "this ConfigMap is not in the input, and its globalExtAuth may restrict access; add it")
		}
		files = append(files, helmValues.Get("configInline"))
		c.ChartExposure(helmValues, helmValues.Get("envoy.service"))
		c.AddBalancer("", helmValues.Get("envoy.service"))
		c.AddBalancer("", helmValues.Get("commonAnnotations"))
		if len(c.Workloads()) == 0 {
			c.addRelease(helmValues)
		}
	}
	return files
}

// The input is known to be complete only if it was read from a live cluster that runs Contour.
func (c *converter) inputMayBeIncomplete() bool { return !c.RunsInCluster() }

func (c *converter) readContourYAML(file framework.Field) {
	c.readConfiguration(file, func(keyInFile, _ string) framework.Field { return file.Get(keyInFile) })
	for _, key := range file.Keys() {
		if key == "policy" || key == "globalExtAuth" {
			continue // These are still unread, because they are converted later, together with each rule. They must not be reported here.
		}
		for _, field := range file.Key(key).Unread() {
			field.Differs("it is not converted")
		}
	}
}

func (c *converter) collectConfigResources() (specs []framework.Field) {
	for _, resource := range c.Objects(kindContourConfiguration) {
		specs = append(specs, resource.Get("spec"))
	}
	for _, resource := range c.Objects(kindContourDeployment) {
		specs = append(specs, resource.Get("spec.runtimeSettings"))
		c.ReportPassedOn(resource.Get("spec.envoy.networkPublishing.serviceAnnotations"))
		if f := resource.Get("spec.envoy.networkPublishing.type"); f.Peek() == "ClusterIPService" {
			c.CloseAll(f,
				"Contour is reachable only inside the cluster, but headgate would expose its routes at the edge; "+
					"remove this object and its Gateways from the input")
		}
	}
	return specs
}

func (c *converter) readConfigResource(spec framework.Field) {
	c.readConfiguration(spec, func(_, keyInResource string) framework.Field { return spec.Get(keyInResource) })
	c.rootNamespaces = append(c.rootNamespaces, spec.Get("httpproxy.rootNamespaces").Texts()...)
	if proxyProtocol := spec.Get("envoy.listener.useProxyProtocol"); proxyProtocol.Bool() {
		c.warnBehindLoadBalancer(proxyProtocol, "listeners.proxyProtocol")
	}
}

func (c *converter) readCommandLines(configurationsFound int) {
	for _, workload := range c.Workloads() {
		for _, container := range workload.Get("spec.template.spec.containers").Items() {
			if strings.Contains(container.Get("image").Text(), "envoy") { // Envoy carries the traffic, so its Service shows how Contour is exposed.
				c.ReadExposure(workload)
			}
			args := container.Get("args")
			if slices.Contains(args.Texts(), "serve") { // "contour serve" is the controller.
				c.addInstallation(container, framework.Flags(args))
			}
			c.readFlags(args)
			configurationMayBeMissing := configurationsFound == 0 && c.inputMayBeIncomplete()
			if configurationMayBeMissing && slices.ContainsFunc(args.Texts(), isConfigFlag) {
				c.CloseAll(args,
					"these arguments name a configuration that is not in the input, and its globalExtAuth may restrict access; add it to the input")
			}
		}
	}
}

// harmlessFlag matches the flags of "contour serve" that are converted, or that cannot restrict access. The first line lists prefixes
// of names, and the second line lists whole names.
var harmlessFlag = lazyregexp.New(`^(xds-|contour-|envoy-|leader-election-|kubernetes-|debug|health-|http-|stats-|accesslog-|log-|` +
	`(c|config-path|incluster|insecure|kubeconfig|root-namespaces|use-proxy-protocol|ingress-status-address|disable-leader-election)$)`)

func (c *converter) addInstallation(from framework.Field, flags framework.Settings) {
	c.AddInstallation(&framework.Installation{From: from, Scope: framework.Scope{
		Classes:    textfile.SplitList(cmp.Or(flags.Take("ingress-class-name").Value, defaultClass)),
		Namespaces: flags.Take("watch-namespaces").Namespaces(),
	}})
	c.ListUnknown(from, flags, harmlessFlag)
}

// addRelease records an installation that is known only from its Helm values.
func (c *converter) addRelease(helmValues framework.Field) {
	flags := framework.Flags(helmValues.Get("contour.extraArgs"))
	if name := helmValues.Get("contour.ingressClass.name"); name.Text() != "" {
		flags["ingress-class-name"] = framework.Setting{Value: name.Text(), From: name}
	}
	c.addInstallation(helmValues, flags)
}

func isConfigFlag(arg string) bool {
	name, _, _ := strings.Cut(arg, "=")
	return name == "-c" || name == "--config-path" || name == "--contour-config-name"
}

func (c *converter) readFlags(field framework.Field) {
	args := field.Texts()
	for i, arg := range args {
		name, value, hasEqualsSign := strings.Cut(arg, "=")
		switch name {
		case "--root-namespaces":
			if !hasEqualsSign && i+1 < len(args) {
				value = args[i+1]
			}
			c.rootNamespaces = append(c.rootNamespaces, textfile.SplitList(value)...)
		case "--use-proxy-protocol":
			c.warnBehindLoadBalancer(field, "listeners.proxyProtocol")
		}
	}
}

func (c *converter) warnBehindLoadBalancer(field framework.Field, key string) {
	c.isBehindProxy = true
	field.Differs(
		"Envoy runs behind a load balancer; if headgate will too, set trustedProxies and %s, "+
			"or IP allowlists will check the load balancer's address", key)
}

// Only one global authorization server can be converted, so a second one must equal the first.
func (c *converter) setGlobalAuth(auth framework.Field) {
	first := c.globalAuth
	if !first.Exists() {
		c.globalAuth = auth
		return
	}
	auth.MarkConverted() // It equals the first, which is converted, or else all routes fail closed.
	if !reflect.DeepEqual(first.Peek(), auth.Peek()) {
		c.CloseAll(auth,
			"%s names a different authorization server, and it is unknown which routes use which server; convert one installation at a time",
			first.Object())
	}
}

// readConfiguration converts one configuration, which is either a contour.yaml or a custom resource. The two spell most keys differently,
// so get takes both spellings, and reads the one that fits config.
func (c *converter) readConfiguration(config framework.Field, get func(inFile, inResource string) framework.Field) {
	if get("disablePermitInsecure", "httpproxy.disablePermitInsecure").Bool() {
		c.disablePermitInsecure = true
	}
	c.hasConfiguration = c.hasConfiguration || config.Exists()
	c.servesExternalNames = c.servesExternalNames || config.Get("enableExternalNameService").Bool()
	if auth := config.Get("globalExtAuth"); len(auth.Keys()) > 0 {
		c.setGlobalAuth(auth)
	}
	if config.Get("policy").Exists() {
		c.requestHeaders = get("policy.request-headers", "policy.requestHeaders")
		c.responseHeaders = get("policy.response-headers", "policy.responseHeaders")
		c.applyHeadersToIngresses = config.Get("policy.applyToIngress").Bool()
	}
	if version := get("tls.minimum-protocol-version", "envoy.listener.tls.minimumProtocolVersion"); version.Text() == "1.3" {
		c.RequestSetting(version, "tls.protocols", "TLSv1.3")
	}
	if secret := get("tls.fallback-certificate", "httpproxy.fallbackCertificate"); secret.Get("name").Text() != "" {
		c.RequestSetting(secret, "defaultCertificate", secret.Get("namespace").Text()+"/"+secret.Get("name").Text())
	}
	if hops := get("network.num-trusted-hops", "envoy.network.numTrustedHops"); hops.Int() > 0 {
		c.warnBehindLoadBalancer(hops, "useForwardedHeaders")
	}
	for _, keys := range []struct{ inFile, inResource, inHeadgate string }{
		{inFile: "connect-timeout", inResource: "connectTimeout", inHeadgate: "upstreams.connectTimeout"},
		{inFile: "stream-idle-timeout", inResource: "streamIdleTimeout", inHeadgate: "upstreams.readTimeout"},
		{inFile: "connection-idle-timeout", inResource: "connectionIdleTimeout", inHeadgate: "http.keepAliveTimeout"},
	} {
		field := get("timeouts."+keys.inFile, "envoy.timeouts."+keys.inResource)
		if d, set := parseTimeout(field); set {
			c.RequestSetting(field, keys.inHeadgate, finiteTimeout(d))
		}
	}
	// These keys, and those for the access log, affect no response. They only get a note in the report.
	controllerOnlyKeys := []string{
		"incluster", "kubeconfig", "kubernetesClientQPS", "kubernetesClientBurst", "server", "xdsServer", "gateway", "leaderelection",
		"debug", "health", "metrics",
		"envoy-service-name", "envoy-service-namespace", "ingress-status-address", "ingress", "featureFlags",
	}
	for _, key := range config.Keys() {
		isAccessLogKey := strings.HasPrefix(key, "accesslog-") || key == "json-fields"
		if slices.Contains(controllerOnlyKeys, key) || isAccessLogKey {
			config.Key(key).Note("this setting does not affect responses, and is left out")
		}
	}
}
