package nginxinc

import (
	"slices"
	"strings"

	"headgate/cmd/headgate/migrate/frame"
)

// findConfigMap takes the one that the controller's flag names, the entries of the Helm chart, or the one that the manifests of the product have.
func (c *converter) findConfigMap() frame.Field {
	namespace, name := "", "nginx-config"
	for _, workload := range c.Workloads() {
		for _, container := range workload.Get("spec.template.spec.containers").Items() {
			for _, arg := range container.Get("args").Texts() {
				if key, has := strings.CutPrefix(strings.TrimLeft(arg, "-"), "nginx-configmaps="); has {
					if namespace, name = reference(workload.Namespace, key); strings.HasPrefix(namespace, "$") {
						namespace = workload.Namespace
					}
					if configMap := c.Find("ConfigMap", namespace, name); configMap != nil {
						return configMap.Get("data")
					}
					container.Get("args").Differs("ConfigMap %s/%s is not in the input, and its snippets may restrict access; add it, and convert again", namespace, name)
				}
			}
		}
	}
	for _, configMap := range c.Objects("ConfigMap") {
		// Many applications keep files for an nginx of their own under that name.
		isFile := func(key string) bool { return strings.Contains(key, ".") }
		if data := configMap.Get("data"); configMap.Name == name && !slices.ContainsFunc(data.Keys(), isFile) {
			return data
		}
	}
	for _, values := range c.Values() {
		if entries := values.Get("controller.config.entries"); entries.Exists() {
			return entries
		}
	}
	return frame.Field{}
}

// isDefault reports whether an entry of the ConfigMap is the default of the annotation of that name.
func isDefault(key string) bool {
	return strings.HasPrefix(key, "hsts") || slices.Contains([]string{
		"proxy-hide-headers", "add-header", "ssl-redirect", "redirect-to-https", "http-redirect-code", "location-snippets", "server-snippets",
	}, key)
}

func (c *converter) readConfigMap() {
	c.defaults = c.findConfigMap()
	plain := map[string]string{
		"ssl-ciphers": "tls.ciphers", "keepalive-requests": "http.keepAliveRequests", "proxy-protocol": "listeners.proxyProtocol", "server-tokens": "headers.serverTokens",
	}
	times := map[string]string{
		"proxy-connect-timeout": "upstreams.connectTimeout", "proxy-read-timeout": "upstreams.readTimeout", "proxy-send-timeout": "upstreams.sendTimeout",
		"keepalive-timeout": "http.keepAliveTimeout",
	}
	for _, key := range c.defaults.Keys() {
		switch field := c.defaults.Key(key); {
		case isDefault(key):
		case key == "proxy-protocol" || key == "server-tokens":
			c.Set(field, plain[key], strings.ToLower(field.Text()))
		case plain[key] != "":
			c.Set(field, plain[key], field.Text())
		case times[key] != "":
			c.Set(field, times[key], timeText(field))
		case key == "client-max-body-size":
			c.Set(field, "httpRouteMaxBodySize", sizeText(field))
		case key == "ssl-protocols":
			c.Set(field, "tls.protocols", strings.Fields(field.Text())...)
		case key == "set-real-ip-from":
			c.Set(field, "trustedProxies", list(field.Text())...)
		case key == "real-ip-header" && field.Text() != "proxy_protocol":
			c.Set(field, "headers.realIP", "true")
			c.Set(field, "headers.forwardedFor", field.Text())
		case key == "lb-method" && algorithm(field) != "":
			c.Set(field, "upstreams.loadBalance", algorithm(field))
		case strings.HasSuffix(key, "-snippets") || strings.HasSuffix(key, "-template"):
			field.Close("it may restrict access, and is not converted; write what it does as a policy or in headgate.yaml, and remove it from the input")
		case changesNoAnswer(key):
			field.Note("it changes no answer")
		default:
			field.Differs("it is not converted")
		}
	}
}

// globalCode are the entries that put directives around all routes.
func (c *converter) globalCode() (fields []frame.Field) {
	for _, key := range []string{"http-snippets", "main-template", "ingress-template", "virtualserver-template"} {
		if field := c.defaults.Key(key); field.Exists() {
			fields = append(fields, field)
		}
	}
	return fields
}

func changesNoAnswer(key string) bool {
	return slices.ContainsFunc([]string{
		"log", "worker-", "hash-", "buffer", "temp-file", "zone", "resolver-", "otel-", "keepalive", "http2", "real-ip-", "ssl-dhparam", "ssl-prefer-", "usage-report",
	}, func(part string) bool { return strings.Contains(key, part) })
}
