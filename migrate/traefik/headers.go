package traefik

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
)

// framingHeader matches the connection and framing headers, which only the proxy itself may set.
var framingHeader = lazyregexp.New(`(?i)^(connection|content-length|keep-alive|te|transfer-encoding|upgrade)$`)

// The report lists each field that was never read, so convertHeadersMiddleware reads some fields even when it does not use their values.
func convertHeadersMiddleware(result *step, s scope, config framework.Field) {
	result.requestHeaders = customHeaders(config.Get("customRequestHeaders"))
	result.responseHeaders = customHeaders(config.Get("customResponseHeaders"))
	ifEnabled := func(key, value string) string {
		if config.Get(key).Bool() {
			return value
		}
		return ""
	}
	for _, h := range []header{
		{"X-Frame-Options", cmp.Or(config.Get("customFrameOptionsValue").Text(), ifEnabled("frameDeny", "DENY"))},
		{"X-Content-Type-Options", ifEnabled("contentTypeNosniff", "nosniff")},
		{"X-XSS-Protection", cmp.Or(config.Get("customBrowserXSSValue").Text(), ifEnabled("browserXssFilter", "1; mode=block"))},
		{"Content-Security-Policy", config.Get("contentSecurityPolicy").Text()},
		{"Content-Security-Policy-Report-Only", config.Get("contentSecurityPolicyReportOnly").Text()},
		{"Referrer-Policy", config.Get("referrerPolicy").Text()},
		{"Permissions-Policy", config.Get("permissionsPolicy").Text()},
		{"Feature-Policy", config.Get("featurePolicy").Text()},
	} {
		if h.value != "" {
			result.responseHeaders = append(result.responseHeaders, h)
		}
	}
	// In Traefik, isDevelopment turns off HSTS, the redirect to HTTPS and the check of hostnames.
	development := config.Get("isDevelopment").Bool()
	hosts := config.Get("allowedHosts").Texts()
	hsts := header{
		name: "Strict-Transport-Security",
		value: "max-age=" + strconv.Itoa(config.Get("stsSeconds").Int()) + ifEnabled("stsIncludeSubdomains", "; includeSubDomains") +
			ifEnabled("stsPreload", "; preload"),
	}
	hstsOverPlainHTTP := config.Get("forceSTSHeader").Bool()
	if !development && config.Get("stsSeconds").Int() > 0 {
		if hstsOverPlainHTTP {
			result.responseHeaders = append(result.responseHeaders, hsts)
		} else {
			result.tlsResponseHeaders = []header{hsts}
		}
	}
	permanent := !config.Get("sslTemporaryRedirect").Bool()
	// sslTemporaryRedirect enables the redirect even without sslRedirect.
	redirects := config.Get("sslRedirect").Bool() || !permanent
	if redirects && !development {
		const noPort = ""
		result.urlTransform = redirectToScheme("https", noPort, redirectStatus(permanent))
	}
	if !development {
		result.allowedHosts = hosts
		result.restrictsAccess = len(hosts) > 0
	}
	if len(s.trustedProxies()) > 0 {
		reportProxyHeaders(result, config)
	}
	// Traefik removes a client's X-Forwarded headers, so these two have no effect without a trusted proxy.
	config.Get("hostsProxyHeaders").MarkConverted()
	config.Get("sslProxyHeaders").MarkConverted()
	result.cors = readCORS(config)
}

func reportProxyHeaders(converted *step, config framework.Field) {
	if names := config.Get("hostsProxyHeaders"); len(names.Items()) > 0 && len(converted.allowedHosts) > 0 {
		names.Differs("allowedHosts is compared with the Host header, not with these headers")
	}
	dependsOnScheme := converted.urlTransform != nil || converted.tlsResponseHeaders != nil
	if names := config.Get("sslProxyHeaders"); len(names.Keys()) > 0 && dependsOnScheme {
		names.Differs("a request that a proxy forwards over plain HTTP counts as such for sslRedirect and HSTS; make it connect to port 443")
	}
}

func customHeaders(config framework.Field) (headers []header) {
	config.MarkConverted() // It may be empty.
	for _, name := range config.Keys() {
		if value := config.Key(name); framingHeader.MatchString(name) {
			value.Note("headgate sets this header itself, also for WebSockets")
		} else {
			headers = append(headers, header{name, value.Text()})
		}
	}
	return headers
}

func corsList[T ~string](texts []string) (values []T) {
	for _, text := range commaList(strings.Join(texts, ",")) {
		if text == "*" { // Gateway API allows no other entry next to the wildcard.
			return []T{"*"}
		}
		if !slices.Contains(values, T(text)) {
			values = append(values, T(text))
		}
	}
	return values
}

func readCORS(config framework.Field) *gatewayv1.HTTPCORSFilter {
	origins := append(config.Get("accessControlAllowOriginList").Texts(), config.Get("accessControlAllowOrigin").Text())
	methods := strings.Join(config.Get("accessControlAllowMethods").Texts(), ",")
	cors := &gatewayv1.HTTPCORSFilter{
		AllowOrigins:  corsList[gatewayv1.CORSOrigin](origins),
		AllowMethods:  corsList[gatewayv1.HTTPMethodWithWildcard]([]string{strings.ToUpper(methods)}),
		AllowHeaders:  corsList[gatewayv1.HTTPHeaderName](config.Get("accessControlAllowHeaders").Texts()),
		ExposeHeaders: corsList[gatewayv1.HTTPHeaderName](config.Get("accessControlExposeHeaders").Texts()),
		MaxAge:        int32(max(0, config.Get("accessControlMaxAge").Int())),
	}
	if config.Get("accessControlAllowCredentials").Bool() {
		cors.AllowCredentials = new(true)
	}
	config.Get("addVaryHeader").MarkConverted() // headgate adds Vary: Origin whenever the response depends on the origin.
	if patterns := config.Get("accessControlAllowOriginListRegex"); len(patterns.Texts()) > 0 {
		patterns.Differs("origins given as regular expressions are not converted; " +
			"list them in the CORS filter, which supports wildcards such as https://*.example.com")
	}
	if len(cors.AllowOrigins) > 0 {
		config.Get("accessControlAllowOriginList").Note(
			"headgate answers preflight requests with 204, before any access control, and removes the pod's own CORS headers")
		return cors
	}
	if len(cors.AllowMethods)+len(cors.AllowHeaders) > 0 {
		config.Get("accessControlAllowOriginList").Differs("no origin is allowed, so the pod answers preflight requests")
	}
	return nil
}

// The last edit of each header wins.
func applyHeaderEdits(getFilter func() *gatewayv1.HTTPHeaderFilter, headers []header) {
	for i, h := range headers {
		if slices.ContainsFunc(headers[i+1:], func(later header) bool { return strings.EqualFold(later.name, h.name) }) {
			continue
		}
		f := getFilter()
		f.Set = slices.DeleteFunc(f.Set, func(old gatewayv1.HTTPHeader) bool { return strings.EqualFold(string(old.Name), h.name) })
		// Collapse whitespace, because a YAML block scalar contains line breaks.
		if value := strings.Join(strings.Fields(h.value), " "); value != "" {
			f.Set = append(f.Set, gatewayv1.HTTPHeader{Name: gatewayv1.HTTPHeaderName(h.name), Value: value})
		} else {
			f.Remove = append(f.Remove, h.name)
		}
	}
}
