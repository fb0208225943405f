package nginxinc

import (
	"slices"
	"strings"

	"headgate/internal/textfile"
	"headgate/migrate/framework"
)

func isAnnotationDefault(key string) bool {
	return strings.HasPrefix(key, "hsts") || slices.Contains([]string{
		"proxy-hide-headers", "add-header", "ssl-redirect", "redirect-to-https", "http-redirect-code", "location-snippets", "server-snippets",
	}, key)
}

// Raw nginx configuration might restrict access, so it makes the affected routes fail closed.
func (c *converter) convertConfigMap(entries framework.Field) {
	// Both tables map a key of the ConfigMap to a key of headgate.yaml.
	plainSettings := map[string]string{
		"ssl-ciphers": "tls.ciphers", "keepalive-requests": "http.keepAliveRequests", "proxy-protocol": "listeners.proxyProtocol",
		"server-tokens": "headers.serverTokens",
	}
	durationSettings := map[string]string{
		"proxy-connect-timeout": "upstreams.connectTimeout", "proxy-read-timeout": "upstreams.readTimeout",
		"proxy-send-timeout": "upstreams.sendTimeout",
		"keepalive-timeout":  "http.keepAliveTimeout",
	}
	for _, key := range entries.Keys() {
		switch field := entries.Key(key); {
		case isAnnotationDefault(key): // These keys are converted together with each Ingress.
		case key == "proxy-protocol" || key == "server-tokens": // booleans, which may be written as "True"
			c.RequestSetting(field, plainSettings[key], strings.ToLower(field.Text()))
		case plainSettings[key] != "":
			c.RequestSetting(field, plainSettings[key], field.Text())
		case durationSettings[key] != "":
			c.RequestSetting(field, durationSettings[key], timeText(field))
		case key == "client-max-body-size":
			c.RequestSetting(field, "httpRouteMaxBodySize", sizeText(field))
		case key == "ssl-protocols":
			c.RequestSetting(field, "tls.protocols", strings.Fields(field.Text())...)
		case key == "set-real-ip-from":
			c.RequestSetting(field, "trustedProxies", textfile.SplitList(field.Text())...)
		case key == "real-ip-header" && field.Text() != "proxy_protocol":
			c.RequestSetting(field, "headers.realIP", "true")
			c.RequestSetting(field, "headers.forwardedFor", field.Text())
		case key == "lb-method" && balancingAlgorithm(field) != "":
			c.RequestSetting(field, "upstreams.loadBalance", balancingAlgorithm(field))
		case strings.HasSuffix(key, "-snippets") || strings.HasSuffix(key, "-template"):
			field.FailClosed(
				"this setting may restrict access, and is not converted; " +
					"replace it with a policy or a key of headgate.yaml, and remove it from the input")
		case key == "proxy-buffer-size" && exceedsHeaderBuffer(field):
			c.DifferAll(field, "a response with more than 32 KiB of headers gets 502; raise proxy.headerBuffer in an EdgePolicy")
		case isTuningOnly(key):
			field.Note("this setting does not affect responses, and is left out")
		default:
			field.Differs("it is not converted")
		}
	}
}

func exceedsHeaderBuffer(field framework.Field) bool {
	size, _ := parseSize(field.Text())
	return size > defaultHeaderBuffer
}

// globalHTTPSnippetKeys lists the ConfigMap keys that hold raw nginx configuration for all HTTP routes.
func globalHTTPSnippetKeys() []string {
	return []string{"main-template", "http-snippets", "ingress-template", "virtualserver-template"}
}

func (c *converter) globalSnippets(object *framework.Object) (fields []framework.Field) {
	keys := globalHTTPSnippetKeys()
	if object.Kind == kindTransport {
		keys = []string{"main-template", "stream-snippets", "transportserver-template"}
	}
	for _, key := range keys {
		if field := c.configMapEntriesFor(object).Key(key); field.Exists() {
			fields = append(fields, field)
		}
	}
	return fields
}

// isTuningOnly reports whether a ConfigMap key has no effect on responses, as is true of log formats and buffer sizes.
func isTuningOnly(key string) bool {
	keyFragments := []string{
		"log", "worker-", "hash-", "buffer", "temp-file", "zone", "resolver-", "otel-", "keepalive", "http2", "real-ip-", "ssl-dhparam",
		"ssl-prefer-", "usage-report",
	}
	return slices.ContainsFunc(keyFragments, func(part string) bool { return strings.Contains(key, part) })
}
