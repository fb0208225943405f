package traefik

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
)

// framingHeader matches the connection and framing headers, which only the proxy itself may set.
var framing = regexp.MustCompile(`(?i)^(connection|content-length|keep-alive|te|transfer-encoding|upgrade)$`)

// convertHeadersMiddleware converts Traefik's "headers" middleware, and stores the outcome in result. That middleware sets custom and
// security headers, and can also redirect to HTTPS, restrict hostnames and handle CORS.
func readHeaders(st *step, f framework.Field) {
	st.request, st.response = customHeaders(f.Get("customRequestHeaders")), customHeaders(f.Get("customResponseHeaders"))
	when := func(key, value string) string {
		if f.Get(key).Bool() {
			return value
		}
		return ""
	}
	for _, h := range []header{
		{"X-Frame-Options", cmp.Or(f.Get("customFrameOptionsValue").Text(), when("frameDeny", "DENY"))},
		{"X-Content-Type-Options", when("contentTypeNosniff", "nosniff")},
		{"X-XSS-Protection", cmp.Or(f.Get("customBrowserXSSValue").Text(), when("browserXssFilter", "1; mode=block"))},
		{"Content-Security-Policy", f.Get("contentSecurityPolicy").Text()},
		{"Content-Security-Policy-Report-Only", f.Get("contentSecurityPolicyReportOnly").Text()},
		{"Referrer-Policy", f.Get("referrerPolicy").Text()},
		{"Permissions-Policy", f.Get("permissionsPolicy").Text()},
		{"Feature-Policy", f.Get("featurePolicy").Text()},
	} {
		if h.value != "" {
			st.response = append(st.response, h)
		}
	}
	development := f.Get("isDevelopment").Bool()
	hosts := f.Get("allowedHosts").Texts()
	sts := header{"Strict-Transport-Security", "max-age=" + strconv.Itoa(f.Get("stsSeconds").Int()) + when("stsIncludeSubdomains", "; includeSubDomains") + when("stsPreload", "; preload")}
	switch forced := f.Get("forceSTSHeader").Bool(); {
	case development || f.Get("stsSeconds").Int() <= 0:
	case forced:
		st.response = append(st.response, sts)
	default:
		st.secure = []header{sts}
	}
	permanent := !f.Get("sslTemporaryRedirect").Bool()
	if (f.Get("sslRedirect").Bool() || !permanent) && !development {
		st.move = toScheme("https", "", redirectStatus(permanent))
	}
	if !development {
		st.only = hosts
		st.guards = len(hosts) > 0
	}
	// Only mark these fields as converted. In headgate, the setting trustedProxies alone decides whether a proxy may name the host and
	// scheme.
	f.Get("hostsProxyHeaders").Use()
	f.Get("sslProxyHeaders").Use()
	st.cors = readCORS(f)
}

func customHeaders(f framework.Field) (all []header) {
	f.Use()
	for _, name := range f.Keys() {
		if value := f.Key(name); framing.MatchString(name) {
			value.Note("headgate sets this header itself, also for WebSockets")
		} else {
			all = append(all, header{name, value.Text()})
		}
	}
	return all
}

// corsList converts strings, each of which may be a comma-separated list, into a list without duplicates for a CORS filter.
func typed[T ~string](texts []string) (all []T) {
	for _, text := range commaList(strings.Join(texts, ",")) {
		if text == "*" { // Gateway API allows no other entry next to the wildcard.
			return []T{"*"}
		}
		if !slices.Contains(all, T(text)) {
			all = append(all, T(text))
		}
	}
	return all
}

// readCORS returns the CORS filter for a "headers" middleware, or nil if the middleware lists no origin.
func readCORS(f framework.Field) *gatewayv1.HTTPCORSFilter {
	cors := &gatewayv1.HTTPCORSFilter{
		AllowOrigins:  typed[gatewayv1.CORSOrigin](append(f.Get("accessControlAllowOriginList").Texts(), f.Get("accessControlAllowOrigin").Text())),
		AllowMethods:  typed[gatewayv1.HTTPMethodWithWildcard]([]string{strings.ToUpper(strings.Join(f.Get("accessControlAllowMethods").Texts(), ","))}),
		AllowHeaders:  typed[gatewayv1.HTTPHeaderName](f.Get("accessControlAllowHeaders").Texts()),
		ExposeHeaders: typed[gatewayv1.HTTPHeaderName](f.Get("accessControlExposeHeaders").Texts()),
		MaxAge:        int32(max(0, f.Get("accessControlMaxAge").Int())),
	}
	if f.Get("accessControlAllowCredentials").Bool() {
		cors.AllowCredentials = new(true)
	}
	f.Get("addVaryHeader").Use()
	if patterns := f.Get("accessControlAllowOriginListRegex"); len(patterns.Texts()) > 0 {
		patterns.Differs("these origins are not allowed; list them in the CORS filter, where https://*.example.com is possible")
	}
	if len(cors.AllowOrigins) > 0 {
		f.Get("accessControlAllowOriginList").Note("a preflight request gets 204, before any check")
		return cors
	}
	if len(cors.AllowMethods)+len(cors.AllowHeaders) > 0 {
		f.Get("accessControlAllowOriginList").Note("no origin is allowed, so the backend answers preflight requests")
	}
	return nil
}

// applyHeaderEdits adds edits to a header filter; an empty value removes the header. The last edit of each header wins. getFilter
// creates the filter on first use, so that a rule without edits gets no filter.
func edit(filter func() *gatewayv1.HTTPHeaderFilter, headers []header) {
	for i, h := range headers {
		if slices.ContainsFunc(headers[i+1:], func(later header) bool { return strings.EqualFold(later.name, h.name) }) {
			continue
		}
		f := filter()
		f.Set = slices.DeleteFunc(f.Set, func(old gatewayv1.HTTPHeader) bool { return strings.EqualFold(string(old.Name), h.name) })
		// Collapse whitespace, because a YAML block scalar contains line breaks.
		if value := strings.Join(strings.Fields(h.value), " "); value != "" {
			f.Set = append(f.Set, gatewayv1.HTTPHeader{Name: gatewayv1.HTTPHeaderName(h.name), Value: value})
		} else {
			f.Remove = append(f.Remove, h.name)
		}
	}
}
