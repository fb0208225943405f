package config

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"headgate/gateway/redact"
)

// harmlessKeys may be shown although they hold text. Any other such key is hidden.
const harmlessKeys = `kubeconfig manifests namespaces ingressClass controllerNames annotationsPrefix pluginDir stateDir runtimeDir
	compat.ingressNginx.configMap compat.ingressNginx.tcpServices compat.ingressNginx.udpServices listeners.http listeners.https
	proxy.mode proxy.binary proxy.modules proxy.luaPath proxy.luaCPath proxy.includeDir proxy.user trustedProxies allowedResponseHeaders sharedConfigMaps
	policies errorBackend noTLSRedirectLocations defaultCertificate headers.hide headers.forwardedFor tls.protocols tls.ciphers tls.curves
	gzip.types brotli.types block.cidrs block.userAgents block.referers noAuthLocations limitScope snippets publish.addresses reservedPorts
	ingressDefaults.allowlistSourceRange ingressDefaults.denylistSourceRange ingressDefaults.customHTTPErrors ingressDefaults.clientBodyBufferSize
	ingressDefaults.proxyBufferSize ingressDefaults.proxyBuffersNumber ingressDefaults.proxyBusyBuffersSize ingressDefaults.proxyMaxTempFileSize
	ingressDefaults.proxyHTTPVersion ingressDefaults.proxyCookieDomain ingressDefaults.proxyCookiePath ingressDefaults.limitRate
	ingressDefaults.limitRateAfter ingressDefaults.upstreamHashBy ingressDefaults.upstreamHashBySubsetSize
	globalAuth.method globalAuth.signinRedirectParam globalAuth.responseHeaders globalAuth.cacheKey globalAuth.cacheDuration
	upstreams.allow upstreams.deny upstreams.loadBalance upstreams.nextUpstream reach.mode reach.podCIDRs status.leaseNamespace status.leaseName
	dns.servers metrics.listen accessLog.path accessLog.format accessLog.template accessLog.escape accessLog.skip
	tracing.headersFile tracing.caFile tracing.serviceName tracing.operationName loadBalancer.class loadBalancer.pools loadBalancer.metallbNamespace
	metrics.remote.listen metrics.remote.allow metrics.remote.certificateFile metrics.remote.keyFile metrics.remote.clientCAFile
	acme.ca acme.caFile acme.profile acme.eab.keyFile acme.challenge acme.domains acme.namespaces acme.wildcards acme.secretNamespace acme.dns.domains
	acme.dns.rfc2136.server acme.dns.rfc2136.keyName acme.dns.rfc2136.keyFile acme.dns.rfc2136.algorithm acme.dns.cloudflareTokenFile acme.dns.hook
	dashboard.listen dashboard.service webhook.listen webhook.secret webhook.clientCA gossip.group gossip.host gossip.listen gossip.members gossip.keyFile
	vip.interface vip.addresses vip.groups vip.listen vip.snat vip.metricsListen bgp.routerID bgp.peers bgp.advertisements log.level log.format`

// Harmless reports whether no value of a key can hold a secret.
func Harmless(key string) bool {
	v := reflect.ValueOf(Default().Value(key))
	return v.Kind() == reflect.Bool || v.CanInt() || v.CanUint() || v.CanFloat() || slices.Contains(strings.Fields(harmlessKeys), key)
}

// Shown is Value for people, with what may be a secret hidden.
func (c Config) Shown(key string, hide redact.Hider) any {
	value := c.Value(key)
	if Harmless(key) {
		return value
	}
	show := hide
	switch key {
	case "globalAuth.url", "globalAuth.signin", "globalAuth.requestRedirect", "tracing.endpoint", "dashboard.url",
		"ingressDefaults.appRoot", "ingressDefaults.proxyRedirectFrom", "ingressDefaults.proxyRedirectTo":
		show = hide.URL
	case "headers.request", "headers.response":
		show = hide.Header
	}
	list := reflect.ValueOf(value)
	if list.Kind() != reflect.Slice {
		return show(fmt.Sprint(value))
	}
	shown := make([]string, list.Len())
	for i := range shown {
		if shown[i] = fmt.Sprint(list.Index(i).Interface()); key != "vip.notify" || i > 0 { // the program is harmless
			shown[i] = show(shown[i])
		}
	}
	return shown
}
