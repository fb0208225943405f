package configmap

import (
	"slices"
	"strings"

	"headgate/config"
)

// These ConfigMap keys have constants because other files of the package refer to them.
const (
	addHeaders        = "add-headers"
	proxySetHeaders   = "proxy-set-headers"
	proxyRealIPCIDR   = "proxy-real-ip-cidr"
	globalAuthURL     = "global-auth-url"
	logFormatUpstream = "log-format-upstream"
	collectorHost     = "otlp-collector-host"
	collectorPort     = "otlp-collector-port"
	otelSampler       = "otel-sampler"
	otelRatio         = "otel-sampler-ratio"
)

// Keys lists every ConfigMap key that ingress-nginx v1.15 accepts or documents, sorted by name.
// Each key either maps to settings of headgate.yaml, or has a note that explains why it has no effect.
func Keys() []Key {
	all := slices.Concat(accessKeys(), clientKeys(), headerKeys(), tlsKeys(), backendKeys(), logKeys(), idleKeys())
	slices.SortFunc(all, func(a, b Key) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// mapKey maps the ConfigMap key name to settings, a space-separated list of settings in headgate.yaml. convert translates the value.
func sets(name, settings string, convert converter) Key {
	return Key{Name: name, Settings: strings.Fields(settings), convert: convert}
}

// withNote documents how headgate's behaviour differs from ingress-nginx.
func (k Key) but(difference string) Key {
	k.Note = difference
	return k
}

// restricts marks a key that restricts access, so that an invalid value is not simply ignored.
func (k Key) guards(g guard) Key {
	k.guard = g
	return k
}

func (k Key) orEmpty() Key {
	k.mayBeEmpty = true
	return k
}

// testedBy records the name of the test that covers the keys.
func provedBy(test string, keys ...Key) []Key {
	for i := range keys {
		keys[i].Test = test
	}
	return keys
}

// These two tests cover the keys that have no test of their behaviour. settingTest checks that a key changes its setting.
// directiveTest checks that a key reaches the nginx.conf of a running proxy.
const (
	settingTest   = "TestKeysReachTheirSettings"
	directiveTest = "TestConfigMapDirectives"
)

func accessKeys() []Key {
	const translated = "Translated like the snippets of an Ingress, never pasted."
	return slices.Concat(provedBy("TestConfigMapRestrictions",
		sets("whitelist-source-range", "ingressDefaults.allowlistSourceRange", networks).guards(allowList),
		sets("denylist-source-range", "ingressDefaults.denylistSourceRange", networks).guards(denyList),
		sets("block-cidrs", "block.cidrs", networks).guards(denyList).but("Also applies to paths with an allow-list of their own."),
		sets("block-user-agents", "block.userAgents", patterns).guards(patternList),
		sets("block-referers", "block.referers", patterns).guards(patternList),
		sets(globalAuthURL, "globalAuth.url", verbatim).guards(authentication),
		sets("global-auth-method", "globalAuth.method", verbatim).guards(authentication),
		sets("global-auth-response-headers", "globalAuth.responseHeaders", list).guards(authentication),
		sets("global-auth-snippet", "globalAuth.snippet", verbatim).guards(authentication).but("Translated like auth-snippet."),
		sets("no-auth-locations", "noAuthLocations", list).orEmpty(),
	), provedBy(settingTest,
		sets("global-auth-request-redirect", "globalAuth.requestRedirect", verbatim).guards(authentication),
		sets("global-auth-signin", "globalAuth.signin", verbatim),
		sets("global-auth-signin-redirect-param", "globalAuth.signinRedirectParam", verbatim),
		sets("global-auth-cache-key", "globalAuth.cacheKey", verbatim),
		sets("global-auth-cache-duration", "globalAuth.cacheDuration", verbatim),
		sets("strict-validate-path-type", "webhook.strictPathTypes", boolean).but("Applies to the admission webhook and to headgate lint."),
		sets("global-auth-always-set-cookie", "globalAuth.alwaysSetCookie", boolean),
		sets("limit-req-status-code", "limitReqStatusCode", verbatim),
		sets("limit-conn-status-code", "limitConnStatusCode", verbatim),
		sets("enable-modsecurity", "ingressDefaults.enableModSecurity", boolean).but("Needs the module's package. It only logs, unless modsecurity.block is on."),
		sets("enable-owasp-modsecurity-crs", "ingressDefaults.enableOWASPCoreRules", boolean),
		sets("modsecurity-snippet", "modsecurity.block", ruleEngine).but("Only SecRuleEngine is read; put rules into /etc/modsecurity/crs on the edge hosts."),
		sets("allow-snippet-annotations", "snippets", either("translate", "ignore")).
			but(`Without the key, snippets are translated. With "false", an Ingress is served without its snippets, or closed if they restrict access.`),
		sets("http-snippet", "globalSnippets.http", verbatim).but(translated),
		sets("server-snippet", "globalSnippets.server", verbatim).but(translated),
		sets("location-snippet", "globalSnippets.location", verbatim).but(translated),
	))
}

func clientKeys() []Key {
	return slices.Concat(provedBy("TestConfigMapClientAddress",
		sets("use-proxy-protocol", "listeners.proxyProtocol", boolean).but("The PROXY header names the client even with use-forwarded-headers."),
		sets("use-forwarded-headers", "useForwardedHeaders", boolean).but("Scheme, host and port are believed only from proxy-real-ip-cidr, too."),
		sets(proxyRealIPCIDR, "trustedProxies", networks).guards(allowList),
		sets("enable-real-ip", "headers.realIP", boolean),
		sets("forwarded-for-header", "headers.forwardedFor", verbatim),
		sets("compute-full-forwarded-for", "headers.fullForwardedFor", boolean).but("Only the list of a trusted proxy is continued, and only for backends."),
	), provedBy("TestConfigMapCompression",
		sets("use-gzip", "gzip.enabled", boolean),
		sets("gzip-level", "gzip.level", verbatim),
		sets("gzip-min-length", "gzip.minLength", size),
		sets("gzip-types", "gzip.types", list),
		sets("enable-brotli", "brotli.enabled", boolean).but("Needs the package libnginx-mod-http-brotli-filter."),
		sets("brotli-level", "brotli.level", verbatim),
		sets("brotli-min-length", "brotli.minLength", size),
		sets("brotli-types", "brotli.types", list),
	), provedBy(directiveTest,
		sets("client-header-buffer-size", "http.headerBufferSize", size),
		sets("client-header-timeout", "http.headerTimeout", duration),
		sets("client-body-buffer-size", "ingressDefaults.clientBodyBufferSize", size),
		sets("client-body-timeout", "clientBodyTimeout", duration),
		sets("keep-alive", "http.keepAliveTimeout", duration),
		sets("keep-alive-requests", "http.keepAliveRequests", verbatim),
		sets("http2-max-concurrent-streams", "http.maxConcurrentStreams", verbatim),
		sets("max-worker-connections", "proxy.workerConnections", unless("0")).but("0 means 16384."),
	), provedBy(settingTest,
		sets("use-http2", "listeners.http2", boolean),
		sets("worker-processes", "proxy.workerProcesses", unless("auto")),
	))
}

func headerKeys() []Key {
	const lookalikes = "Look-alikes of trusted headers, such as X_Forwarded_For, are still dropped."
	return slices.Concat(provedBy("TestConfigMapHeaders",
		sets("large-client-header-buffers", "http.largeHeaderBuffers http.largeHeaderBufferSize", numberAndSize),
		sets("enable-underscores-in-headers", "headers.underscores", boolean).but(lookalikes),
		sets(addHeaders, "headers.response", lines).but("The named ConfigMap is watched, too."),
		sets(proxySetHeaders, "headers.request", lines).but("The named ConfigMap is watched, too. A header that headgate sets itself is replaced, not sent twice."),
		sets("hide-headers", "headers.hide", list),
		sets("global-allowed-response-headers", "allowedResponseHeaders", list),
		sets("proxy-add-original-uri-header", "headers.originalURI", boolean),
		sets("generate-request-id", "headers.generateRequestID", boolean).but("The access log has an ID in any case."),
	), provedBy(directiveTest,
		sets("ignore-invalid-headers", "headers.ignoreInvalid", boolean).but(lookalikes),
		sets("server-tokens", "headers.serverTokens", boolean).but(`"false" leaves "Server: nginx"; add Server to hide-headers to remove it.`),
		sets("allow-backend-server-header", "headers.backendServer", boolean),
	))
}

func tlsKeys() []Key {
	return slices.Concat(provedBy("TestConfigMapTLS",
		sets("ssl-protocols", "tls.protocols", protocols),
		sets("ssl-ciphers", "tls.ciphers", ciphers),
		sets("ssl-reject-handshake", "tls.rejectUnknownNames", boolean).but("The alert is another one."),
		sets("hsts-max-age", "hsts.maxAge", duration),
		sets("hsts-include-subdomains", "hsts.includeSubdomains", boolean),
		sets("hsts-preload", "hsts.preload", boolean),
		sets("http-redirect-code", "http.redirectCode", verbatim),
	), provedBy(directiveTest,
		sets("ssl-ecdh-curve", "tls.curves", verbatim),
		sets("ssl-session-cache-size", "tls.sessionCacheSize", size),
		sets("ssl-session-timeout", "tls.sessionTimeout", duration),
		sets("ssl-session-tickets", "tls.sessionTickets", boolean).but("Tickets stay off while any host asks for client certificates."),
		sets("ssl-buffer-size", "tls.bufferSize", size),
	), provedBy(settingTest,
		sets("ssl-session-cache", "tls.sessionCache", boolean),
		sets("hsts", "hsts.enabled", boolean),
		sets("ssl-redirect", "sslRedirect", boolean),
		sets("force-ssl-redirect", "ingressDefaults.forceSSLRedirect", boolean),
		sets("no-tls-redirect-locations", "noTLSRedirectLocations", list).orEmpty(),
		sets("preserve-trailing-slash", "ingressDefaults.preserveTrailingSlash", boolean),
		sets("use-port-in-redirects", "ingressDefaults.usePortInRedirects", boolean),
		sets("relative-redirects", "ingressDefaults.relativeRedirects", boolean),
	))
}

func backendKeys() []Key {
	return slices.Concat(provedBy("TestConfigMapDefaults",
		sets("proxy-body-size", "maxBodySize", size),
		sets("proxy-buffer-size", "ingressDefaults.proxyBufferSize", size),
		sets("proxy-cookie-path", "ingressDefaults.proxyCookiePath", unless("off")),
		sets("app-root", "ingressDefaults.appRoot", verbatim),
		sets("custom-http-errors", "ingressDefaults.customHTTPErrors", list).
			but("Statuses from 400 on, for requests that match an Ingress. errorBackend takes the place of --default-backend-service."),
	), provedBy(directiveTest,
		sets("proxy-buffering", "ingressDefaults.proxyBuffering", boolean),
		sets("proxy-request-buffering", "ingressDefaults.proxyRequestBuffering", boolean),
		sets("proxy-buffers-number", "ingressDefaults.proxyBuffersNumber", verbatim),
		sets("proxy-busy-buffers-size", "ingressDefaults.proxyBusyBuffersSize", size),
		sets("proxy-max-temp-file-size", "ingressDefaults.proxyMaxTempFileSize", size),
		sets("proxy-http-version", "ingressDefaults.proxyHTTPVersion", verbatim),
		sets("proxy-next-upstream", "upstreams.nextUpstream", verbatim),
		sets("retry-non-idempotent", "upstreams.retryNonIdempotent", boolean).but("Not for an Ingress with its own proxy-next-upstream."),
		sets("upstream-keepalive-connections", "upstreamKeepAlive.connections",
			atMost(config.Highest("upstreamKeepAlive.connections"))).
			but("Counts for each of 64 pools, up to 2048."),
		sets("upstream-keepalive-requests", "upstreamKeepAlive.requests", verbatim),
		sets("upstream-keepalive-time", "upstreamKeepAlive.time", duration),
		sets("upstream-keepalive-timeout", "upstreamKeepAlive.timeout", duration),
	), provedBy(settingTest,
		sets("proxy-connect-timeout", "upstreams.connectTimeout", duration),
		sets("proxy-read-timeout", "upstreams.readTimeout", duration),
		sets("proxy-send-timeout", "upstreams.sendTimeout", duration),
		sets("proxy-next-upstream-timeout", "upstreams.nextUpstreamTimeout", duration),
		sets("proxy-next-upstream-tries", "upstreams.nextUpstreamTries", verbatim),
		sets("proxy-cookie-domain", "ingressDefaults.proxyCookieDomain", unless("off")),
		sets("proxy-redirect-from", "ingressDefaults.proxyRedirectFrom", unless("off")),
		sets("proxy-redirect-to", "ingressDefaults.proxyRedirectTo", unless("off")),
		sets("disable-proxy-intercept-errors", "ingressDefaults.disableProxyInterceptErrors", boolean),
		sets("load-balance", "upstreams.loadBalance", verbatim),
		sets("service-upstream", "upstreams.serviceUpstream", boolean).but("The edge host needs a route to the addresses of Services."),
		sets("upstream-hash-by", "ingressDefaults.upstreamHashBy", verbatim),
		sets("upstream-hash-by-subset", "ingressDefaults.upstreamHashBySubset", boolean),
		sets("upstream-hash-by-subset-size", "ingressDefaults.upstreamHashBySubsetSize", verbatim),
		sets("limit-rate", "ingressDefaults.limitRate", verbatim),
		sets("limit-rate-after", "ingressDefaults.limitRateAfter", verbatim),
	))
}

func logKeys() []Key {
	return slices.Concat(provedBy("TestConfigMapAccessLog",
		sets(logFormatUpstream, "accessLog.template", logFormat).but(`Needs accessLog.path. Credentials, bodies and GeoIP variables are logged as "-".`),
		sets("log-format-escape-json", "accessLog.escape", either("json", "")),
		sets("skip-access-log-urls", "accessLog.skip", patterns),
	), provedBy(settingTest,
		sets("log-format-escape-none", "accessLog.escape", either("none", "")),
		sets("disable-access-log", "accessLog.disabled", either("true", "")),
		sets("disable-http-access-log", "accessLog.disabled", either("true", "")),
		sets("enable-opentelemetry", "tracing.allRoutes", boolean),
		sets("opentelemetry-trust-incoming-span", "tracing.trustIncoming", boolean),
		sets("opentelemetry-operation-name", "tracing.operationName", verbatim),
		sets(collectorHost, "tracing.endpoint", collector).but("The edge host must be able to resolve and reach it."),
		sets(collectorPort, "tracing.endpoint", collector).but("Spans are sent over OTLP/HTTP, not gRPC: 4317 becomes 4318."),
		sets("otel-service-name", "tracing.serviceName", verbatim).but("The default is headgate."),
		sets(otelSampler, "tracing.share", sampler).but("tracing.maxPerSecond bounds the spans."),
		sets(otelRatio, "tracing.share", sampler),
		sets("otel-sampler-parent-based", "tracing.parentBased", boolean),
		sets("otel-max-queuesize", "tracing.queueSize", verbatim),
		sets("otel-max-export-batch-size", "tracing.batchSize", verbatim),
		sets("otel-schedule-delay-millis", "tracing.interval", milliseconds),
	))
}

// ignoredKeys returns the keys that have no effect in headgate. Each row has space-separated key names, and a reason that completes
// the warning "KEY has no effect because …".
func idleKeys() []Key {
	var keys []Key
	for _, group := range []struct{ names, reason string }{
		{"access-log-path http-access-log-path stream-access-log-path access-log-params", "the cluster may not choose files of the edge host; set accessLog.path in headgate.yaml"},
		{"error-log-path error-log-level debug-connections", "the proxy logs its errors to the journal of its unit, at level notice"},
		{"enable-syslog syslog-host syslog-port", "logs stay on the edge host; have its syslog daemon forward the journal and accessLog.path"},
		{"enable-access-log-for-default-backend", "requests that match no Ingress are always logged"},
		{"enable-auth-access-log", "requests to authentication servers are never logged"},
		{"allow-cross-namespace-resources", "Secrets never cross namespaces; list ConfigMaps that may in sharedConfigMaps in headgate.yaml"},
		{"annotations-risk-level annotation-value-word-blocklist", "annotations and paths are parsed and never pasted into nginx.conf; forbid unwanted ones with an admission policy"},
		{"bind-address bind-address-ipv4 bind-address-ipv6 disable-ipv6", "addresses belong to each edge host; set listeners in headgate.yaml"},
		{"disable-ipv6-dns", "the daemon resolves names, not nginx"},
		{"default-type", "the proxy serves no files, and leaves the Content-Type of backends alone"},
		{"enable-aio-write enable-multi-accept reuse-port", "headgate chooses how workers accept connections and write files"},
		{"enable-serial-reloads worker-shutdown-timeout", "headgate paces reloads and retires old workers itself"},
		{"max-worker-open-files", "the limit follows from max-worker-connections"},
		{"worker-cpu-affinity", "the cores belong to each edge host; set CPUAffinity in a drop-in of headgate-proxy.service"},
		{"lua-shared-dicts", "the memory for routes and certificates grows by itself (proxy.stateMemory)"},
		{"map-hash-bucket-size proxy-headers-hash-bucket-size proxy-headers-hash-max-size server-name-hash-bucket-size server-name-hash-max-size " +
			"variables-hash-bucket-size variables-hash-max-size", "headgate sizes the hash tables of nginx itself"},
		{"http2-max-field-size http2-max-header-size", "nginx has replaced it by large-client-header-buffers"},
		{"http2-max-requests", "nginx has replaced it by keep-alive-requests"},
		{"grpc-buffer-size-kb", "proxy-buffer-size also applies to gRPC"},
		{"gzip-disable", "every client that asks for gzip gets it"},
		{"forwarded-for-proxy-protocol-header", "the PROXY header alone names the client"},
		{"forwarded-host-header", "trusted proxies name the host in X-Forwarded-Host"},
		{"proxy-protocol-header-timeout", "client-header-timeout also covers the PROXY header"},
		{"limit-conn-zone-variable", "limits always count by the client's address"},
		{"nginx-status-ipv4-whitelist nginx-status-ipv6-whitelist", "there is no /nginx_status; read the metrics (metrics.listen)"},
		{"use-geoip use-geoip2 geoip2-autoreload-in-minutes", "headgate has no GeoIP module"},
		{"enable-ocsp", "headgate does not staple OCSP responses"},
		{"ssl-dh-param", "DHE ciphers are not offered; clients use ECDHE"},
		{"ssl-early-data", "early data can be replayed, and is never accepted"},
		{"ssl-session-ticket-key", "a fixed key undoes forward secrecy; each edge host makes its own, and shares it with its group"},
		{"proxy-ssl-location-only", "the proxy-ssl annotations always apply to the paths of their own Ingress only"},
		{"main-snippet", "the cluster may not configure the processes of the edge host; see the keys under proxy in headgate.yaml"},
		{"stream-snippet", "ports are opened by Services and by compat.ingressNginx.tcpServices and udpServices"},
		{"log-format-stream disable-stream-access-log", "a TCP or UDP port is logged if its Service asks for it, in one fixed format"},
		{"proxy-stream-timeout proxy-stream-next-upstream proxy-stream-next-upstream-timeout proxy-stream-next-upstream-tries proxy-stream-responses",
			"TCP and UDP are not forwarded by nginx; annotations of the Service turn retries on"},
		{"opentelemetry-config", "the daemon exports spans, not a module of nginx; see the keys under tracing in headgate.yaml"},
		{"jaeger-baggage-header jaeger-collector-host jaeger-collector-port jaeger-debug-header jaeger-endpoint jaeger-propagation-format jaeger-sampler-host " +
			"jaeger-sampler-param jaeger-sampler-port jaeger-sampler-type jaeger-service-name jaeger-trace-baggage-header-prefix jaeger-trace-context-header-name",
			"ingress-nginx has dropped it, too; Jaeger accepts OTLP (otlp-collector-host)"},
	} {
		for name := range strings.FieldsSeq(group.names) {
			keys = append(keys, Key{Name: name, Note: group.reason})
		}
	}
	return provedBy("TestKeysWithoutEffectAreReported", keys...)
}
