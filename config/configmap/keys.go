package configmap

import (
	"slices"
	"strings"

	"headgate/config"
)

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
	all := slices.Concat(accessKeys(), clientKeys(), headerKeys(), tlsKeys(), backendKeys(), logKeys(), ignoredKeys())
	slices.SortFunc(all, func(a, b Key) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// mapKey declares that a ConfigMap key controls one or more settings of headgate.yaml, which are separated by spaces.
func mapKey(name, settings string, convert converter) Key {
	return Key{Name: name, Settings: strings.Fields(settings), convert: convert}
}

func (k Key) withNote(difference string) Key {
	k.Note = difference
	return k
}

func (k Key) restricts(kind restriction) Key {
	k.restriction = kind
	return k
}

func (k Key) allowEmpty() Key {
	k.mayBeEmpty = true
	return k
}

func testedBy(test string, keys ...Key) []Key {
	for i := range keys {
		keys[i].Test = test
	}
	return keys
}

// Most keys have a test that sends requests to check their behaviour. The other keys are covered by one of these two tests. settingTest
// checks that a key changes its setting. directiveTest checks that a key reaches the nginx.conf of a running proxy.
const (
	settingTest   = "TestKeysReachTheirSettings"
	directiveTest = "TestConfigMapDirectives"
)

func accessKeys() []Key {
	const snippetNote = "Translated like the snippets of an Ingress, and never pasted into nginx.conf."
	return slices.Concat(testedBy("TestConfigMapRestrictions",
		mapKey("whitelist-source-range", "ingressDefaults.allowlistSourceRange", toNetworks).restricts(allowList),
		mapKey("denylist-source-range", "ingressDefaults.denylistSourceRange", toNetworks).restricts(denyList),
		mapKey("block-cidrs", "block.cidrs", toNetworks).restricts(denyList).withNote("Also applies to paths with an allowlist of their own."),
		mapKey("block-user-agents", "block.userAgents", toPatterns).restricts(patternList),
		mapKey("block-referers", "block.referers", toPatterns).restricts(patternList),
		mapKey(globalAuthURL, "globalAuth.url", verbatim).restricts(authentication),
		mapKey("global-auth-method", "globalAuth.method", verbatim).restricts(authentication),
		mapKey("global-auth-response-headers", "globalAuth.responseHeaders", toList).restricts(authentication),
		mapKey("global-auth-snippet", "globalAuth.snippet", verbatim).restricts(authentication).withNote("Translated like auth-snippet."),
		mapKey("no-auth-locations", "noAuthLocations", toList).allowEmpty(),
	), testedBy(settingTest,
		mapKey("global-auth-request-redirect", "globalAuth.requestRedirect", verbatim).restricts(authentication),
		mapKey("global-auth-signin", "globalAuth.signin", verbatim),
		mapKey("global-auth-signin-redirect-param", "globalAuth.signinRedirectParam", verbatim),
		mapKey("global-auth-cache-key", "globalAuth.cacheKey", verbatim),
		mapKey("global-auth-cache-duration", "globalAuth.cacheDuration", verbatim),
		mapKey("strict-validate-path-type", "webhook.strictPathTypes", toBool).withNote("Applies to the admission webhook and to headgate lint."),
		mapKey("global-auth-always-set-cookie", "globalAuth.alwaysSetCookie", toBool),
		mapKey("limit-req-status-code", "limitReqStatusCode", verbatim),
		mapKey("limit-conn-status-code", "limitConnStatusCode", verbatim),
		mapKey("enable-modsecurity", "ingressDefaults.enableModSecurity", toBool).
			withNote("Needs the module's package. It only logs, unless modsecurity.block is on."),
		mapKey("enable-owasp-modsecurity-crs", "ingressDefaults.enableOWASPCoreRules", toBool),
		mapKey("modsecurity-snippet", "modsecurity.block", toModSecurityBlock).
			withNote("Only SecRuleEngine is read; put rules into /etc/modsecurity/crs on the edge hosts."),
		mapKey("allow-snippet-annotations", "snippets", boolTo("translate", "ignore")).
			withNote(`Without the key, snippets are translated. With "false", an Ingress is served without its snippets, `+
				`or closed if they restrict access.`),
		mapKey("http-snippet", "globalSnippets.http", verbatim).withNote(snippetNote),
		mapKey("server-snippet", "globalSnippets.server", verbatim).withNote(snippetNote),
		mapKey("location-snippet", "globalSnippets.location", verbatim).withNote(snippetNote),
	))
}

func clientKeys() []Key {
	return slices.Concat(testedBy("TestConfigMapClientAddress",
		mapKey("use-proxy-protocol", "listeners.proxyProtocol", toBool).
			withNote("The PROXY header names the client even with use-forwarded-headers."),
		mapKey("use-forwarded-headers", "useForwardedHeaders", toBool).
			withNote("The forwarded scheme, host and port are also trusted only from proxy-real-ip-cidr."),
		mapKey(proxyRealIPCIDR, "trustedProxies", toNetworks).restricts(allowList),
		mapKey("enable-real-ip", "headers.realIP", toBool),
		mapKey("forwarded-for-header", "headers.forwardedFor", verbatim),
		mapKey("compute-full-forwarded-for", "headers.fullForwardedFor", toBool).
			withNote("headgate appends only to a list from a trusted proxy, and only in requests to pods."),
	), testedBy("TestConfigMapCompression",
		mapKey("use-gzip", "gzip.enabled", toBool),
		mapKey("gzip-level", "gzip.level", verbatim),
		mapKey("gzip-min-length", "gzip.minLength", toSize),
		mapKey("gzip-types", "gzip.types", toList),
		mapKey("enable-brotli", "brotli.enabled", toBool).withNote("Needs the package libnginx-mod-http-brotli-filter."),
		mapKey("brotli-level", "brotli.level", verbatim),
		mapKey("brotli-min-length", "brotli.minLength", toSize),
		mapKey("brotli-types", "brotli.types", toList),
	), testedBy(directiveTest,
		mapKey("client-header-buffer-size", "http.headerBufferSize", toSize),
		mapKey("client-header-timeout", "http.headerTimeout", toDuration),
		mapKey("client-body-buffer-size", "ingressDefaults.clientBodyBufferSize", toSize),
		mapKey("client-body-timeout", "clientBodyTimeout", toDuration),
		mapKey("keep-alive", "http.keepAliveTimeout", toDuration),
		mapKey("keep-alive-requests", "http.keepAliveRequests", verbatim),
		mapKey("http2-max-concurrent-streams", "http.maxConcurrentStreams", verbatim),
		mapKey("max-worker-connections", "proxy.workerConnections", verbatimUnless("0")).withNote("0 means 16384."),
	), testedBy(settingTest,
		mapKey("use-http2", "listeners.http2", toBool),
		mapKey("worker-processes", "proxy.workerProcesses", verbatimUnless("auto")),
	))
}

func headerKeys() []Key {
	const lookalikeNote = "Look-alikes of trusted headers, such as X_Forwarded_For, are still dropped."
	return slices.Concat(testedBy("TestConfigMapHeaders",
		mapKey("large-client-header-buffers", "http.largeHeaderBuffers http.largeHeaderBufferSize", toCountAndSize),
		mapKey("enable-underscores-in-headers", "headers.underscores", toBool).withNote(lookalikeNote),
		mapKey(addHeaders, "headers.response", toLines).withNote("The named ConfigMap is watched, too."),
		mapKey(proxySetHeaders, "headers.request", toLines).
			withNote("The named ConfigMap is watched, too. A header that headgate sets itself is replaced, not sent twice."),
		mapKey("hide-headers", "headers.hide", toList),
		mapKey("global-allowed-response-headers", "allowedResponseHeaders", toList),
		mapKey("proxy-add-original-uri-header", "headers.originalURI", toBool),
		mapKey("generate-request-id", "headers.generateRequestID", toBool).withNote("The access log always has a request ID."),
	), testedBy(directiveTest,
		mapKey("ignore-invalid-headers", "headers.ignoreInvalid", toBool).withNote(lookalikeNote),
		mapKey("server-tokens", "headers.serverTokens", toBool).
			withNote(`"false" leaves "Server: nginx"; add Server to hide-headers to remove it.`),
		mapKey("allow-backend-server-header", "headers.backendServer", toBool),
	))
}

func tlsKeys() []Key {
	return slices.Concat(testedBy("TestConfigMapTLS",
		mapKey("ssl-protocols", "tls.protocols", toTLSProtocols),
		mapKey("ssl-ciphers", "tls.ciphers", toCiphers),
		mapKey("ssl-reject-handshake", "tls.rejectUnknownNames", toBool).withNote("headgate sends a different TLS alert."),
		mapKey("hsts-max-age", "hsts.maxAge", toDuration),
		mapKey("hsts-include-subdomains", "hsts.includeSubdomains", toBool),
		mapKey("hsts-preload", "hsts.preload", toBool),
		mapKey("http-redirect-code", "http.redirectCode", verbatim),
	), testedBy(directiveTest,
		mapKey("ssl-ecdh-curve", "tls.curves", verbatim),
		mapKey("ssl-session-cache-size", "tls.sessionCacheSize", toSize),
		mapKey("ssl-session-timeout", "tls.sessionTimeout", toDuration),
		mapKey("ssl-session-tickets", "tls.sessionTickets", toBool).withNote("Tickets stay off while any host asks for client certificates."),
		mapKey("ssl-buffer-size", "tls.bufferSize", toSize),
	), testedBy(settingTest,
		mapKey("ssl-session-cache", "tls.sessionCache", toBool),
		mapKey("hsts", "hsts.enabled", toBool),
		mapKey("ssl-redirect", "sslRedirect", toBool),
		mapKey("force-ssl-redirect", "ingressDefaults.forceSSLRedirect", toBool),
		mapKey("no-tls-redirect-locations", "noTLSRedirectLocations", toList).allowEmpty(),
		mapKey("preserve-trailing-slash", "ingressDefaults.preserveTrailingSlash", toBool),
		mapKey("use-port-in-redirects", "ingressDefaults.usePortInRedirects", toBool),
		mapKey("relative-redirects", "ingressDefaults.relativeRedirects", toBool),
	))
}

func backendKeys() []Key {
	return slices.Concat(testedBy("TestConfigMapDefaults",
		mapKey("proxy-body-size", "maxBodySize", toSize),
		mapKey("proxy-buffer-size", "ingressDefaults.proxyBufferSize", toSize),
		mapKey("proxy-cookie-path", "ingressDefaults.proxyCookiePath", verbatimUnless("off")),
		mapKey("app-root", "ingressDefaults.appRoot", verbatim),
		mapKey("custom-http-errors", "ingressDefaults.customHTTPErrors", toList).
			withNote("Statuses from 400 on, for requests that match an Ingress. errorBackend takes the place of --default-backend-service."),
	), testedBy(directiveTest,
		mapKey("proxy-buffering", "ingressDefaults.proxyBuffering", toBool),
		mapKey("proxy-request-buffering", "ingressDefaults.proxyRequestBuffering", toBool),
		mapKey("proxy-buffers-number", "ingressDefaults.proxyBuffersNumber", verbatim),
		mapKey("proxy-busy-buffers-size", "ingressDefaults.proxyBusyBuffersSize", toSize),
		mapKey("proxy-max-temp-file-size", "ingressDefaults.proxyMaxTempFileSize", toSize),
		mapKey("proxy-http-version", "ingressDefaults.proxyHTTPVersion", verbatim),
		mapKey("proxy-next-upstream", "upstreams.nextUpstream", verbatim),
		mapKey("retry-non-idempotent", "upstreams.retryNonIdempotent", toBool).withNote("Not for an Ingress with its own proxy-next-upstream."),
		mapKey("upstream-keepalive-connections", "upstreamKeepAlive.connections",
			cappedAt(config.Highest("upstreamKeepAlive.connections"))).
			withNote("Counts for each of 64 pools, up to 2048."),
		mapKey("upstream-keepalive-requests", "upstreamKeepAlive.requests", verbatim),
		mapKey("upstream-keepalive-time", "upstreamKeepAlive.time", toDuration),
		mapKey("upstream-keepalive-timeout", "upstreamKeepAlive.timeout", toDuration),
	), testedBy(settingTest,
		mapKey("proxy-connect-timeout", "upstreams.connectTimeout", toDuration),
		mapKey("proxy-read-timeout", "upstreams.readTimeout", toDuration),
		mapKey("proxy-send-timeout", "upstreams.sendTimeout", toDuration),
		mapKey("proxy-next-upstream-timeout", "upstreams.nextUpstreamTimeout", toDuration),
		mapKey("proxy-next-upstream-tries", "upstreams.nextUpstreamTries", verbatim),
		mapKey("proxy-cookie-domain", "ingressDefaults.proxyCookieDomain", verbatimUnless("off")),
		mapKey("proxy-redirect-from", "ingressDefaults.proxyRedirectFrom", verbatimUnless("off")),
		mapKey("proxy-redirect-to", "ingressDefaults.proxyRedirectTo", verbatimUnless("off")),
		mapKey("disable-proxy-intercept-errors", "ingressDefaults.disableProxyInterceptErrors", toBool),
		mapKey("load-balance", "upstreams.loadBalance", verbatim),
		mapKey("service-upstream", "upstreams.serviceUpstream", toBool).withNote("The edge host needs a route to the addresses of Services."),
		mapKey("upstream-hash-by", "ingressDefaults.upstreamHashBy", verbatim),
		mapKey("upstream-hash-by-subset", "ingressDefaults.upstreamHashBySubset", toBool),
		mapKey("upstream-hash-by-subset-size", "ingressDefaults.upstreamHashBySubsetSize", verbatim),
		mapKey("limit-rate", "ingressDefaults.limitRate", verbatim),
		mapKey("limit-rate-after", "ingressDefaults.limitRateAfter", verbatim),
	))
}

func logKeys() []Key {
	return slices.Concat(testedBy("TestConfigMapAccessLog",
		mapKey(logFormatUpstream, "accessLog.template", toLogFormat).
			withNote(`Needs accessLog.path. Credentials, bodies and GeoIP variables are logged as "-".`),
		mapKey("log-format-escape-json", "accessLog.escape", boolTo("json", "")),
		mapKey("skip-access-log-urls", "accessLog.skip", toPatterns),
	), testedBy(settingTest,
		mapKey("log-format-escape-none", "accessLog.escape", boolTo("none", "")),
		mapKey("disable-access-log", "accessLog.disabled", boolTo("true", "")),
		mapKey("disable-http-access-log", "accessLog.disabled", boolTo("true", "")),
		mapKey("enable-opentelemetry", "tracing.allRoutes", toBool),
		mapKey("opentelemetry-trust-incoming-span", "tracing.trustIncoming", toBool),
		mapKey("opentelemetry-operation-name", "tracing.operationName", verbatim),
		mapKey(collectorHost, "tracing.endpoint", toCollectorURL).withNote("The edge host must be able to resolve and reach it."),
		mapKey(collectorPort, "tracing.endpoint", toCollectorURL).withNote("Spans are sent over OTLP/HTTP, not gRPC: 4317 becomes 4318."),
		mapKey("otel-service-name", "tracing.serviceName", verbatim).withNote("The default is headgate."),
		mapKey(otelSampler, "tracing.share", toSamplingPercent).withNote("tracing.maxPerSecond bounds the spans."),
		mapKey(otelRatio, "tracing.share", toSamplingPercent),
		mapKey("otel-sampler-parent-based", "tracing.parentBased", toBool),
		mapKey("otel-max-queuesize", "tracing.queueSize", verbatim),
		mapKey("otel-max-export-batch-size", "tracing.batchSize", verbatim),
		mapKey("otel-schedule-delay-millis", "tracing.interval", toMilliseconds),
	))
}

// Each row has space-separated key names, and a reason that completes the warning "KEY has no effect because …".
func ignoredKeys() []Key {
	var keys []Key
	for _, group := range []struct{ names, reason string }{
		{
			"access-log-path http-access-log-path stream-access-log-path access-log-params",
			"objects in the cluster are not allowed to choose files on the edge host; set accessLog.path in headgate.yaml",
		},
		{"error-log-path error-log-level debug-connections", "the proxy logs its errors to the journal of its unit, at level notice"},
		{"enable-syslog syslog-host syslog-port", "logs stay on the edge host; have its syslog daemon forward the journal and accessLog.path"},
		{"enable-access-log-for-default-backend", "requests that match no Ingress are always logged"},
		{"enable-auth-access-log", "requests to authentication servers are never logged"},
		{"allow-cross-namespace-resources", "Secrets are never shared across namespaces; " +
			"to share ConfigMaps, list them in sharedConfigMaps in headgate.yaml"},
		{
			"annotations-risk-level annotation-value-word-blocklist",
			"annotations and paths are parsed and never pasted into nginx.conf; forbid unwanted ones with an admission policy",
		},
		{"bind-address bind-address-ipv4 bind-address-ipv6 disable-ipv6", "addresses belong to each edge host; set listeners in headgate.yaml"},
		{"disable-ipv6-dns", "the daemon resolves names, not nginx"},
		{"default-type", "the proxy serves no files, and does not change the Content-Type of responses"},
		{"enable-aio-write enable-multi-accept reuse-port", "headgate chooses how workers accept connections and write files"},
		{"enable-serial-reloads worker-shutdown-timeout", "headgate decides by itself when to reload and when to stop old workers"},
		{"max-worker-open-files", "the limit is derived from max-worker-connections"},
		{"worker-cpu-affinity", "CPU affinity is set on each edge host; set CPUAffinity in a drop-in of headgate-proxy.service"},
		{"lua-shared-dicts", "the memory for routes and certificates grows by itself (proxy.stateMemory)"},
		{
			"map-hash-bucket-size proxy-headers-hash-bucket-size proxy-headers-hash-max-size server-name-hash-bucket-size " +
				"server-name-hash-max-size " +
				"variables-hash-bucket-size variables-hash-max-size", "headgate sizes the hash tables of nginx itself",
		},
		{"http2-max-field-size http2-max-header-size", "nginx has replaced it by large-client-header-buffers"},
		{"http2-max-requests", "nginx has replaced it by keep-alive-requests"},
		{"grpc-buffer-size-kb", "proxy-buffer-size also applies to gRPC"},
		{"gzip-disable", "every client that asks for gzip gets it"},
		{"forwarded-for-proxy-protocol-header", "headgate takes the client IP only from the PROXY header"},
		{"forwarded-host-header", "trusted proxies name the host in X-Forwarded-Host"},
		{"proxy-protocol-header-timeout", "client-header-timeout also covers the PROXY header"},
		{"limit-conn-zone-variable", "limits always count by the client's address"},
		{"nginx-status-ipv4-whitelist nginx-status-ipv6-whitelist", "there is no /nginx_status; read the metrics (metrics.listen)"},
		{"use-geoip use-geoip2 geoip2-autoreload-in-minutes", "headgate has no GeoIP module"},
		{"enable-ocsp", "headgate does not staple OCSP responses"},
		{"ssl-dh-param", "DHE ciphers are not offered; clients use ECDHE"},
		{"ssl-early-data", "early data can be replayed, and is never accepted"},
		{"ssl-session-ticket-key", "a fixed key would break forward secrecy; each edge host creates its own key, and shares it with its group"},
		{"proxy-ssl-location-only", "the proxy-ssl annotations always apply to the paths of their own Ingress only"},
		{"main-snippet", "the cluster may not configure the processes of the edge host; see the keys under proxy in headgate.yaml"},
		{"stream-snippet", "ports are opened by Services and by compat.ingressNginx.tcpServices and udpServices"},
		{"log-format-stream disable-stream-access-log", "a TCP or UDP port is logged only if its Service turns logging on, " +
			"and the format is fixed"},
		{
			"proxy-stream-timeout proxy-stream-next-upstream proxy-stream-next-upstream-timeout proxy-stream-next-upstream-tries " +
				"proxy-stream-responses",
			"nginx does not forward TCP and UDP; turn on retries with annotations on the Service",
		},
		{"opentelemetry-config", "spans are exported by the daemon, not by an nginx module; see the keys under tracing in headgate.yaml"},
		{
			"jaeger-baggage-header jaeger-collector-host jaeger-collector-port jaeger-debug-header jaeger-endpoint " +
				"jaeger-propagation-format jaeger-sampler-host " +
				"jaeger-sampler-param jaeger-sampler-port jaeger-sampler-type jaeger-service-name jaeger-trace-baggage-header-prefix " +
				"jaeger-trace-context-header-name",
			"ingress-nginx has dropped it, too; Jaeger accepts OTLP (otlp-collector-host)",
		},
	} {
		for name := range strings.FieldsSeq(group.names) {
			keys = append(keys, Key{Name: name, Note: group.reason})
		}
	}
	return testedBy("TestKeysWithoutEffectAreReported", keys...)
}
