package reference

import (
	"path"
	"strings"
)

// proof says how some annotations differ from ingress-nginx's, and which test covers them.
type proof struct{ names, test, difference string }

// onlyParsed is the test of annotations that are only shown to be read.
const onlyParsed = "TestRegistry"

const noEffect = "Has no effect."

// proofOf returns the first entry that matches.
func proofOf(annotation string) proof {
	for _, p := range proofs() {
		for pattern := range strings.FieldsSeq(p.names) {
			if matches, _ := path.Match(pattern, annotation); matches {
				return p
			}
		}
	}
	return proof{}
}

func proofs() []proof {
	const ownNamespace, emptyCloses = "The Secret must be in the namespace of the Ingress.", "An empty value closes the paths."
	return []proof{
		{"enable-rewrite-log http2-push-preload auth-keepalive-share-vars", onlyParsed, noEffect},
		{"auth-keepalive-*", onlyParsed, ""},
		{"auth-signin-redirect-param limit-whitelist permanent-redirect-code preserve-trailing-slash", "TestGoldens", ""},
		{"fastcgi-index proxy-max-temp-file-size proxy-ssl-ciphers proxy-ssl-protocols proxy-ssl-server-name proxy-ssl-verify-depth " +
			"session-cookie-change-on-failure", "TestValues", ""},
		{"proxy-buffers-number proxy-busy-buffers-size proxy-http-version session-cookie-conditional-samesite-none", "TestTogether", ""},
		{"auth-snippet", "TestExternalAuth", "Translated; what cannot be translated closes the paths."},
		{"configuration-snippet", "TestSnippetCases", "Translated, never pasted."},
		{"server-snippet", "TestSnippetCases", "Translated, and only for the paths of its own Ingress."},
		{"modsecurity-snippet", "TestSnippetCases", "Rules of your own are not run."},
		{"stream-snippet", "TestSnippetCases", "Opens no port, and is reported."},
		{"canary", "TestCanaries", "The main Ingress must be in the same namespace."},
		{"canary-* affinity-*", "TestCanaries", ""},
		{"auth-tls-secret", "TestClientCertificates", ownNamespace + " " + emptyCloses},
		{"auth-tls-*", "TestClientCertificates", ""},
		{"auth-secret", "TestBasicAuth", ownNamespace},
		{"auth-type", "TestBasicAuth", emptyCloses},
		{"auth-secret-type satisfy", "TestBasicAuth", ""},
		{"auth-realm", "TestDigestAuth", ""},
		{"auth-url", "TestExternalAuth", emptyCloses},
		{"auth-*", "TestExternalAuth", ""},
		{"enable-global-auth", "TestGlobalAuth", ""},
		{"*-source-range", "TestSourceRanges", ""},
		{"cors-allow-origin", "TestCORS", "Without a valid entry, no origin is allowed. A list adds Vary: Origin."},
		{"cors-* enable-cors", "TestCORS", ""},
		{"custom-http-errors", "TestErrorPages", "Without a Service for the pages, a plain page keeps the original status."},
		{"default-backend disable-proxy-intercept-errors", "TestErrorPages", ""},
		{"connection-proxy-header", "TestHeaderAnnotations", "WebSockets keep working."},
		{"custom-headers fastcgi-params-configmap", "TestHeaderAnnotations", "A ConfigMap of another namespace must be in sharedConfigMaps."},
		{"proxy-cookie-* proxy-redirect-* x-forwarded-prefix", "TestHeaderAnnotations", ""},
		{"rewrite-target", "TestCore", "What the client encoded stays encoded. A path may use only $1 to $9."},
		{"use-regex ssl-redirect", "TestCore", ""},
		{"app-root *-redirect *-redirects temporal-redirect-code", "TestRedirectAnnotations", ""},
		{"server-alias", "TestServerAlias", "No regular expressions; a wildcard stands for one label."},
		{"upstream-vhost", "TestServerAlias", ""},
		{"limit-connections", "TestLimitConnections", "Counted for each edge host."},
		{"limit-rate* proxy-buffering", "TestLimitRate", ""},
		{"limit-*", "TestClientLimits", "Counted for each edge host."},
		{"mirror-*", "TestMirror", ""},
		{"enable-modsecurity enable-owasp-core-rules modsecurity-transaction-id", "TestModSecurityDetects", "Needs the packages of the module and its rules."},
		{"*opentelemetry*", "TestTracing", "Spans are sent over OTLP/HTTP."},
		{"ssl-ciphers ssl-prefer-server-ciphers", "TestCiphersOfOneHost", ""},
		{"ssl-passthrough", "TestPassthrough", "Needs no flag, and connects to the pods. Source ranges apply; beside authentication it is refused."},
		{"backend-protocol", "TestGRPCBackend", ""},
		{"enable-access-log", "TestMetricsAfterTraffic", ""},
		{"proxy-buffer-size", "TestConfigMapDefaults", ""},
		{"proxy-request-buffering", "TestErrorPagesAfterBodies", ""},
		{"proxy-connect-timeout", "TestField", ""},
		{"proxy-send-timeout", "TestSilentGRPCStream", ""},
		{"proxy-ssl-secret", "TestBalancing", ownNamespace},
		{"service-upstream", "TestBalancing", "Falls back to the endpoints if the address of the Service cannot be reached."},
		{"affinity session-cookie-* load-balance upstream-hash-by* client-body-buffer-size proxy-body-size proxy-next-upstream* proxy-read-timeout " +
			"proxy-ssl-name proxy-ssl-verify", "TestBalancing", ""},
	}
}
