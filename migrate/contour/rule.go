package contour

import (
	"cmp"
	"reflect"
	"slices"
	"strings"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/lazyregexp"
	"headgate/internal/units"
	"headgate/migrate/framework"
)

func (h *host) convertRoute(definingProxy *member, r *route) *framework.Rule {
	rule := &framework.Rule{From: []framework.Field{r.field}}
	rule.Matches = []gatewayv1.HTTPRouteMatch{r.match()}
	if !r.invalidInclude {
		h.convertRouteSettings(rule, r)
	}
	h.preserveStringPrefix(rule, definingProxy, r)
	return rule
}

// In Contour, the prefix /app also matches /apple, but Gateway API matches only whole segments.
func (h *host) preserveStringPrefix(rule *framework.Rule, definingProxy *member, r *route) {
	// If a host has both /app and /app/, the prefix /app has become an exact match, but must still get /apple.
	wasPrefixInContour := r.kind == byPrefix || r.originalPrefix == r.path
	if !wasPrefixInContour {
		return
	}
	// If the root includes an HTTPProxy of another namespace at /app, that namespace gets only /app and the paths below it, not /apple.
	includedAt := definingProxy.conditions.path
	isDelegatedPrefix := r.namespace != h.root.Namespace && r.path == includedAt && !strings.HasSuffix(r.path, "/")
	if isDelegatedPrefix {
		r.field.Differs("%s", framework.PrefixDiffers(r.path, "go to other rules", "a delegated path must consist of whole segments"))
		return
	}
	rule.StringPrefix = r.path
}

func (h *host) convertRouteSettings(rule *framework.Rule, r *route) {
	field := r.field
	field.Get("enableWebsockets").AcceptBool() // headgate always allows WebSockets
	h.convertCORS(rule)
	h.convertAccessControl(rule, r)
	switch redirect, direct := field.Get("requestRedirectPolicy"), field.Get("directResponsePolicy"); {
	case redirect.Exists():
		rule.Filters = append(rule.Filters, r.redirectFilter(redirect))
	case direct.Exists():
		response := framework.Map{"status": direct.Get("statusCode").Int()}
		if body := direct.Get("body").Text(); body != "" {
			response["body"] = body
		}
		rule.Policies = append(rule.Policies, h.Policy(direct, field.Object().Name+"-answer", framework.Map{"respond": response}))
	default:
		h.addBackends(rule, r)
		r.convertPrefixRewrite(rule)
		h.applyProxySettings(rule, field)
	}
	// Apply Contour's global header policies first, so that the route's own policies override them.
	variables := variablesOf(r.namespace, rule.BackendRefs)
	editHeaders(rule, h.requestHeaders, h.responseHeaders, variables)
	editHeaders(rule, field.Get("requestHeadersPolicy"), field.Get("responseHeadersPolicy"), variables)
	rule.From = append(rule.From, h.requestHeaders, h.responseHeaders)
	// Envoy passed the client certificate in this header, so the backend trusts the header. headgate does not pass the certificate on, so
	// it must remove any value that a client has forged.
	if h.virtualHost.Get("tls.clientValidation.forwardClientCertificate").Exists() {
		framework.SetHeader(rule.RequestHeaders(), "X-Forwarded-Client-Cert", "")
	}
}

func (r *route) newPath(replacement string) *gatewayv1.HTTPPathModifier {
	if r.kind != byPrefix {
		// An exact match cannot replace a prefix, so compute the whole new path. If an earlier step has derived the exact match from a
		// prefix, originalPrefix is that prefix.
		oldPrefix := cmp.Or(r.originalPrefix, r.path)
		return framework.ReplacePath(replacement + strings.TrimPrefix(r.path, oldPrefix))
	}
	return framework.ReplacePrefix(replacement)
}

// replacePrefix is a list, because an HTTPProxy can be included at several prefixes.
func (r *route) convertPrefixRewrite(rule *framework.Rule) {
	replacements := map[string]string{}
	for _, item := range r.field.Get("pathRewritePolicy.replacePrefix").Items() {
		replacements[item.Get("prefix").Text()] = item.Get("replacement").Text()
	}
	fullPrefix := cmp.Or(r.originalPrefix, r.path, "/")
	replacement := cmp.Or(replacements[fullPrefix], replacements[""])
	if replacement == "" {
		return
	}
	rule.Rewrite().Path = r.newPath(replacement)
	// When the prefix "/" is replaced, Envoy drops the slash after the replacement, and headgate keeps it.
	matchesAllPaths := r.path == "" || r.path == "/"
	if matchesAllPaths && !strings.HasSuffix(replacement, "/") {
		r.field.Get("pathRewritePolicy").Differs(
			"Envoy rewrites /a to %sa, but headgate rewrites it to %[1]s/a; end the replacement with a slash",
			replacement)
	}
}

func (r *route) redirectFilter(field framework.Field) gatewayv1.HTTPRouteFilter {
	const statusFound = 302
	redirect := &gatewayv1.HTTPRequestRedirectFilter{StatusCode: new(cmp.Or(field.Get("statusCode").Int(), statusFound))}
	if scheme := field.Get("scheme").Text(); scheme != "" {
		redirect.Scheme = &scheme
	}
	if name := field.Get("hostname").Text(); name != "" {
		redirect.Hostname = new(gatewayv1.PreciseHostname(name))
	}
	if port := field.Get("port").Int(); port != 0 {
		redirect.Port = new(gatewayv1.PortNumber(port))
	}
	if path := field.Get("path").Text(); path != "" {
		redirect.Path = framework.ReplacePath(path)
	} else if replacement := field.Get("prefix").Text(); replacement != "" {
		redirect.Path = r.newPath(replacement)
	}
	return gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterRequestRedirect, RequestRedirect: redirect}
}

func (h *host) applyProxySettings(rule *framework.Rule, field framework.Field) {
	h.noteAffinityCookie(field)
	setRequestTimeout(rule, field.Get("timeoutPolicy.response"))
	idle := field.Get("timeoutPolicy.idle")
	if d, set := parseTimeout(idle); set {
		rule.Policies = append(rule.Policies,
			h.Policy(idle, field.Object().Name+"-idle", framework.Map{"proxy": framework.Map{"idleTimeout": finiteTimeout(d)}}))
	}
	if idleConnection := field.Get("timeoutPolicy.idleConnection"); idleConnection.Exists() {
		idleConnection.Note("this timeout is left out; upstreamKeepAlive.timeout in headgate.yaml sets it for all Services")
	}
	if policy := field.Get("retryPolicy"); policy.Exists() {
		convertRetryPolicy(rule, policy)
	}
}

func convertRetryPolicy(rule *framework.Rule, policy framework.Field) {
	retryOn := policy.Get("retryOn")
	retryConditions := retryOn.Texts()
	if retryConditions == nil {
		retryConditions = []string{"5xx"} // Contour's default
	}
	var statuses []int
	for _, status := range policy.Get("retriableStatusCodes").Items() {
		statuses = append(statuses, status.Int())
	}
	setRetries(rule, policy.Get("count"), policy.Get("perTryTimeout"), retriedCodes(retryOn, retryConditions, statuses))
}

// A policy that asks only for attributes that headgate's session cookie already has needs no conversion.
func (h *host) noteAffinityCookie(routeField framework.Field) {
	headgateCookie := framework.Map{
		"name": affinityCookie, "pathRewrite": framework.Map{"value": "/"}, "sameSite": "Lax",
		"secure": h.virtualHost.Get("tls").Exists(),
	}
	for _, policy := range routeField.Get("cookieRewritePolicies").Items() {
		differsFromHeadgate := func(key string) bool { return !reflect.DeepEqual(policy.Key(key).Peek(), headgateCookie[key]) }
		if !slices.ContainsFunc(policy.Keys(), differsFromHeadgate) {
			policy.Note("this policy is not needed, because headgate's session cookie already has these attributes")
		}
	}
}

// "infinity" gives (0, true). An empty value and "0s" count as not set.
func parseTimeout(field framework.Field) (d time.Duration, isSet bool) {
	switch field.Text() {
	case "":
		return 0, false
	case "infinity", "infinite":
		return 0, true
	}
	d = field.Duration()
	return d, d > 0
}

// finiteTimeout formats a timeout for a setting that cannot be turned off. Zero (infinity) becomes 24 hours.
func finiteTimeout(d time.Duration) string { return units.FormatDuration(cmp.Or(d, 24*time.Hour)) }

func setRequestTimeout(rule *framework.Rule, field framework.Field) {
	if d, set := parseTimeout(field); set {
		rule.Timeouts = &gatewayv1.HTTPRouteTimeouts{Request: framework.Duration(d)}
	}
}

func retriedCodes(field framework.Field, retryConditions []string, retriable []int) (codes []int) {
	for _, condition := range retryConditions {
		switch condition {
		case "5xx":
			codes = append(codes, 500, 501, 502, 503, 504)
		case "gateway-error":
			codes = append(codes, 502, 503, 504)
		case "retriable-4xx":
			codes = append(codes, 409)
		case "retriable-status-codes":
			codes = append(codes, retriable...)
		case "reset", "reset-before-request", "connect-failure", "refused-stream": // always retried
		default:
			field.Differs("headgate retries only after error statuses, timeouts and failed connections")
		}
	}
	slices.Sort(codes)
	return slices.Compact(codes)
}

// Call setRetries after setRequestTimeout, because the timeout per try must not exceed the request timeout.
func setRetries(rule *framework.Rule, count, perTry framework.Field, codes []int) {
	attempts := cmp.Or(count.Int(), 1)
	if d, set := parseTimeout(perTry); set && d > 0 {
		rule.Timeouts = cmp.Or(rule.Timeouts, &gatewayv1.HTTPRouteTimeouts{})
		if requestTimeout := rule.Timeouts.Request; requestTimeout != nil {
			// Parsing cannot fail, because setRequestTimeout has written the value. 0 means no timeout.
			if limit, _ := time.ParseDuration(string(*requestTimeout)); limit != 0 {
				d = min(d, limit)
			}
		}
		rule.Timeouts.BackendRequest = framework.Duration(d)
	}
	if attempts < 0 { // in Contour, -1 disables retries
		count.Note("retries are off, but headgate still tries another pod if a connection fails")
		return
	}
	rule.SetRetry(count, attempts, codes)
}

// These patterns match the CORS origins that Gateway API can express: a regex for any subdomain, such as https://.*\.example\.com, or
// a literal origin.
var (
	anySubdomain = lazyregexp.New(`^\^?` +
		`(https?://)` +
		`\(?(?:\.|\[[^\]]+\])[*+]\)?` + // the subdomain, such as .* or ([a-z]+)
		`\\\.` +
		`((?:[a-z0-9-]|\\\.)+(?::\d+)?)` + // group 2: the domain with escaped dots, and an optional port
		`\$?$`)
	plainOrigin = lazyregexp.New(`^(\*|https?://[\w.-]+(:\d+)?)$`)
)

func (h *host) convertCORS(rule *framework.Rule) {
	field := h.virtualHost.Get("corsPolicy")
	if !field.Exists() {
		return
	}
	cors := &gatewayv1.HTTPCORSFilter{MaxAge: int32(field.Get("maxAge").Duration() / time.Second)}
	for _, item := range field.Get("allowOrigin").Items() {
		origin := item.Text()
		if parts := anySubdomain.FindStringSubmatch(origin); parts != nil {
			scheme, escapedDomain := parts[1], parts[2]
			origin = scheme + "*." + strings.ReplaceAll(escapedDomain, `\`, "")
		} else if !plainOrigin.MatchString(origin) {
			item.Differs("an origin cannot be a regular expression, so this one is not allowed; list the origins, " +
				"or write a wildcard such as https://*.example.com")
			continue
		}
		cors.AllowOrigins = append(cors.AllowOrigins, gatewayv1.CORSOrigin(origin))
	}
	cors.AllowMethods = framework.As[gatewayv1.HTTPMethodWithWildcard](field.Get("allowMethods").Texts())
	cors.AllowHeaders = framework.As[gatewayv1.HTTPHeaderName](field.Get("allowHeaders").Texts())
	cors.ExposeHeaders = framework.As[gatewayv1.HTTPHeaderName](field.Get("exposeHeaders").Texts())
	if field.Get("allowCredentials").Bool() {
		cors.AllowCredentials = new(true)
	}
	rule.Filters = append(rule.Filters, gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterCORS, CORS: cors})
}
