package annotations_test

import (
	"testing"

	"headgate/gateway/annotations"
	"headgate/test/kit/filtertest"
)

// grammars returns, for each annotation, a regular expression that every accepted value must match. Ingress annotations are listed without
// their prefix, and Service annotations with "headgate.io/".
func grammars() map[string]string {
	return map[string]string{
		"relative-redirects":       filtertest.Boolean,
		"use-port-in-redirects":    filtertest.Boolean,
		"server-alias":             filtertest.Anything,
		"from-to-www-redirect":     filtertest.Boolean,
		"http2-push-preload":       filtertest.Boolean,
		"enable-rewrite-log":       filtertest.Boolean,
		"fastcgi-params-configmap": filtertest.Ref,

		"allowlist-source-range":    filtertest.Networks,
		"denylist-source-range":     filtertest.Networks,
		"whitelist-source-range":    filtertest.Networks,
		"ssl-ciphers":               `[A-Za-z0-9!+:@=_., \n-]+`,
		"ssl-prefer-server-ciphers": filtertest.Boolean,
		"ssl-passthrough":           filtertest.Boolean,
		"affinity":                  `cookie`,
		"affinity-mode":             `balanced|persistent`,
		"backend-protocol":          `(?i)HTTP|HTTPS|AUTO_HTTP|GRPC|GRPCS|FCGI`,
		"client-body-buffer-size":   filtertest.Size,
		"enable-access-log":         filtertest.Boolean,
		"fastcgi-index":             `[A-Za-z0-9._-]{1,128}`,
		"force-ssl-redirect":        filtertest.Boolean,
		"load-balance":              `round_robin|least_conn|p2c|ewma|random`,
		"preserve-trailing-slash":   filtertest.Boolean,
		"proxy-body-size":           filtertest.Size,
		"proxy-buffer-size":         filtertest.Size,
		"proxy-buffering":           filtertest.Flag,
		"proxy-buffers-number":      filtertest.Number,
		"proxy-busy-buffers-size":   filtertest.Size,
		"proxy-connect-timeout":     filtertest.Time,
		"proxy-http-version":        `1\.[01]`,
		"proxy-max-temp-file-size":  filtertest.Size,
		"proxy-next-upstream": `[\s\pZ]*(off|(error|timeout|invalid_header|http_(500|502|503|504|403|404|429)|` +
			`non_idempotent|[\s\pZ])+)[\s\pZ]*`,
		"proxy-next-upstream-timeout": filtertest.Time,
		"proxy-next-upstream-tries":   filtertest.Number,
		"proxy-read-timeout":          filtertest.Time,
		"proxy-request-buffering":     filtertest.Flag,
		"proxy-send-timeout":          filtertest.Time,
		"proxy-ssl-ciphers":           `[A-Za-z0-9!+:@=_.-]+`,
		"proxy-ssl-name":              filtertest.Name,
		"proxy-ssl-protocols":         `[\s\pZ]*(TLSv1(\.[123])?[\s\pZ]*)+`,
		"proxy-ssl-secret":            `([a-z0-9.-]+/)?[a-z0-9.-]+`,
		"proxy-ssl-server-name":       filtertest.Flag,
		"proxy-ssl-verify":            filtertest.Flag,
		"proxy-ssl-verify-depth":      filtertest.Number,
		"service-upstream":            filtertest.Boolean,
		// A path with capture groups ($1 to $9) and an optional origin, as in "https://a.test/new/$2", or an origin alone.
		"rewrite-target": `(https?://[A-Za-z0-9._-]+(:[0-9]+)?)?(/|\$[1-9])([^$\x00-\x1f\x7f]|\$[1-9])*|` +
			`https?://[A-Za-z0-9._-]+(:[0-9]+)?`,
		"session-cookie-change-on-failure":         filtertest.Boolean,
		"session-cookie-conditional-samesite-none": filtertest.Boolean,
		"session-cookie-domain":                    filtertest.Name,
		"session-cookie-expires":                   filtertest.Number,
		"session-cookie-max-age":                   filtertest.Number,
		"session-cookie-name":                      filtertest.Token,
		"session-cookie-path":                      `/[!-+\--:<-~]*`, // printable ASCII without space, comma and semicolon
		"session-cookie-samesite":                  `(?i)none|lax|strict`,
		"session-cookie-secure":                    filtertest.Boolean,
		"ssl-redirect":                             filtertest.Boolean,
		// Text with at least one "$" and no control characters, as in "${host}-$request_uri".
		"upstream-hash-by":             `([^$\x00-\x1f\x7f]|\$[A-Za-z0-9_]+|\$\{[A-Za-z0-9_]+\})*\$([^\x00-\x1f\x7f])*`,
		"upstream-hash-by-subset":      filtertest.Boolean,
		"upstream-hash-by-subset-size": filtertest.Number,
		"use-regex":                    filtertest.Boolean,
		// The client's Host header, or a hostname and optional port with a few permitted variables, as in "$service_name.$namespace:80".
		"upstream-vhost": `\$(best_)?http_host|([A-Za-z0-9._-]|\$(host|ingress_name|namespace|service_name|` +
			`service_port)|\$\{(host|ingress_name|namespace|service_name|service_port)\})+(:([0-9]+|\$service_port|\$\{service_port\}))?`,

		"headgate.io/eject":                 filtertest.Flag,
		"headgate.io/eject-failures":        filtertest.Number,
		"headgate.io/eject-max-time":        filtertest.Time,
		"headgate.io/eject-statuses":        `[ ,\t\n]*([45][0-9]{2}[ ,\t\n]*)+`,
		"headgate.io/eject-time":            filtertest.Time,
		"headgate.io/health-check":          `http|https|tcp`,
		"headgate.io/health-check-fall":     filtertest.Number,
		"headgate.io/health-check-host":     filtertest.Name,
		"headgate.io/health-check-interval": filtertest.Time,
		"headgate.io/health-check-path":     filtertest.Target,
		"headgate.io/health-check-rise":     filtertest.Number,
		"headgate.io/health-check-status":   `[ ,\t\n]*(0*[1-5][0-9]{2}(-0*[1-5][0-9]{2})?[ ,\t\n]*)+`, // as in "200-299, 404"
		"headgate.io/clusters":              `all|home`,
		"headgate.io/reach":                 `auto|pod|nodeport|service`,
		"headgate.io/health-check-timeout":  filtertest.Time,
		"headgate.io/load-balance":          `round_robin|least_conn|p2c|ewma|random`,
		"headgate.io/max-requests":          filtertest.Number,
		"headgate.io/max-requests-per-peer": filtertest.Number,
		"headgate.io/queue":                 filtertest.Number,
		"headgate.io/queue-timeout":         filtertest.Time,
		"headgate.io/cancel-abandoned":      filtertest.Boolean,
		"headgate.io/fair-queue":            filtertest.Boolean,
		"headgate.io/retry-budget":          `off|[0-9]+%?`,
		"headgate.io/slow-start":            filtertest.Time,
		"headgate.io/accept-proxy-protocol": filtertest.Boolean,
		"headgate.io/access-log":            filtertest.Boolean,
		"headgate.io/retry-connect":         filtertest.Boolean,
		"headgate.io/direct-return":         filtertest.Boolean,
		"headgate.io/proxy-protocol":        `off|v1|v2`,
		"headgate.io/address-pool":          `[a-z0-9.-]+`,
		"headgate.io/allow-shared-ip":       `[ -~]+`,
		"headgate.io/loadBalancerIPs":       filtertest.Networks,
	}
}

// TestHostileValues passes injection attempts to every parser, and checks that it accepts only values that match its grammar.
// Ranges are tested in values_test.go, and the annotations of filters are tested in each filter's package.
func TestHostileValues(t *testing.T) {
	grammarsByName := grammars()
	for prefix, list := range map[string][]annotations.Annotation{
		"": annotations.RoutingAnnotations(), annotations.ServicePrefix + "/": annotations.ServiceAnnotations(),
	} {
		for _, a := range list {
			filtertest.Hostile(t, prefix+a.Name, a.Example, grammarsByName[prefix+a.Name], a.Parse)
		}
	}
}
