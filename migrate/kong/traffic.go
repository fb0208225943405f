package kong

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/lazyregexp"
	"headgate/internal/units"
	"headgate/migrate/framework"
	"headgate/migrate/report"
)

func (r *rule) convertRateLimit(config framework.Field) {
	r.reportSharedCounter(config.Object())
	r.addLimits(config, framework.Map{})
}

// reportSharedCounter reports if several routes share one counter of a rate-limiting plugin in Kong, because the converted routes count
// separately. A global plugin has one counter for all routes, and a Service's plugin has one for all routes to that Service.
func (r *rule) reportSharedCounter(plugin *framework.Object) {
	if slices.Contains(r.routePlugins, plugin) {
		return // A plugin that the route itself names has a counter for that route.
	}
	var service *framework.Object
	if isNamedByService := slices.Contains(r.referencedPlugins, plugin); isNamedByService {
		service = r.service
	}
	counter := rateLimitCounter{plugin: plugin, service: service}
	if firstRoute := r.firstRouteByCounter[counter]; firstRoute == nil {
		r.firstRouteByCounter[counter] = r.route.Source
	} else if firstRoute != r.route.Source {
		plugin.Key("plugin").Differs(
			"each Ingress or route gets its own counter; to share one counter, attach the same EdgePolicy with limits to all of them")
	}
}

// addLimits may modify sharedFields.
func (r *rule) addLimits(config framework.Field, sharedFields framework.Map) {
	switch by := config.Key("limit_by"); by.Text() {
	case "", "consumer", "credential":
		if r.authPluginCount() > 0 { // without authentication, Kong also falls back to the client IP
			sharedFields["by"] = r.consumerClaim()
		}
	case "ip": // headgate's default
	default:
		by.Differs("in headgate, the limit applies to each client IP instead")
	}
	if policy := config.Key("policy").Text(); policy == "redis" || policy == "cluster" {
		sharedFields["scope"] = "group" // All machines that run headgate count together.
	}
	// Kong's settings for shared counters need no equivalent, because headgate's hosts share their counts without Redis.
	for _, name := range config.Keys() {
		if strings.HasPrefix(name, "redis") || name == "fault_tolerant" || name == "sync_rate" {
			config.Key(name).MarkConverted()
		}
	}
	// headgate always sends its own rate limit headers. That deserves a warning if Kong hides its headers, and otherwise a note.
	if field := config.Key("hide_client_headers"); field.Bool() {
		field.Differs("clients get the headers RateLimit-Limit, RateLimit-Remaining and RateLimit-Reset")
	} else {
		field.Note("clients get the headers RateLimit-*, and not X-RateLimit-*")
	}
	limits, _ := r.spec["limits"].([]framework.Map)
	for period := range strings.FieldsSeq("second minute hour day month") {
		if requests := config.Key(period); requests.Exists() {
			limit := framework.Map{"requests": requests.Int(), "per": period}
			maps.Copy(limit, sharedFields)
			limits = append(limits, limit)
			r.spec["limits"] = limits
		}
	}
}

var plainOrigin = lazyregexp.New(`^(\*|https?://[-.a-zA-Z0-9]+(:\d+)?)$`)

func (r *rule) convertCORS(config framework.Field) {
	valuesOrWildcard := func(key string) []string {
		if values := config.Key(key).Texts(); values != nil {
			return values
		}
		return []string{"*"}
	}
	origins := valuesOrWildcard("origins")
	writtenCount := len(origins)
	origins = slices.DeleteFunc(origins, func(origin string) bool { return !plainOrigin.MatchString(origin) })
	if len(origins) < writtenCount {
		config.Key("origins").Differs("regular expressions and origins without a scheme are left out; write them as https://*.example.com")
	}
	config.Key("methods").Note("preflight requests get 204 instead of 200")
	cors := &gatewayv1.HTTPCORSFilter{
		AllowOrigins: framework.As[gatewayv1.CORSOrigin](origins), MaxAge: int32(config.Key("max_age").Int()),
		AllowMethods:  framework.As[gatewayv1.HTTPMethodWithWildcard](valuesOrWildcard("methods")),
		AllowHeaders:  framework.As[gatewayv1.HTTPHeaderName](valuesOrWildcard("headers")),
		ExposeHeaders: framework.As[gatewayv1.HTTPHeaderName](config.Key("exposed_headers").Texts()),
	}
	if config.Key("credentials").Bool() {
		cors.AllowCredentials = new(true)
	}
	if len(origins) > 0 {
		r.Filters = append(r.Filters, gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterCORS, CORS: cors})
	}
}

func (r *rule) convertProxyCache(config framework.Field) {
	const defaultSeconds = 300
	ttl := time.Duration(cmp.Or(config.Key("cache_ttl").Int(), defaultSeconds)) * time.Second
	cache := framework.Map{"ttl": units.FormatDuration(ttl)}
	if headers := config.Key("vary_headers").Texts(); headers != nil {
		cache["keyHeaders"] = headers
	}
	config.Key("strategy").AcceptText() // Kong's choice of storage needs no equivalent.
	config.Key("content_type").Differs("headgate caches responses of all media types, and obeys their Cache-Control headers")
	r.spec["cache"] = cache
}

func (r *rule) convertSizeLimit(config framework.Field) {
	const defaultSize = 128 // in the unit that size_unit names, which defaults to megabytes
	bytesPerUnit := map[string]int64{"": 1 << 20, "megabytes": 1 << 20, "kilobytes": 1 << 10, "bytes": 1}
	unit := bytesPerUnit[config.Key("size_unit").Text()]
	size := unit * int64(cmp.Or(config.Key("allowed_payload_size").Int(), defaultSize))
	if size <= 0 {
		config.FailClosed("it sets no valid size; set a positive allowed_payload_size, in bytes, kilobytes or megabytes")
		return
	}
	r.proxy["maxBodySize"] = units.FormatSize(size)
}

func jsonResponse(status int, text string) framework.Map {
	return framework.Map{"status": status, "body": report.CompactJSON(framework.Map{"message": text}), "contentType": "application/json"}
}

func (r *rule) convertTermination(config framework.Field) {
	const unavailable = 503
	status := cmp.Or(config.Key("status_code").Int(), unavailable)
	defaultMessages := map[int]string{
		401: "Unauthorized", 404: "Not found", 405: "Method not allowed", 500: "An unexpected error occurred", 502: "Bad gateway",
		503: "Service unavailable",
	}
	respond := framework.Map{"status": status}
	if text := cmp.Or(config.Key("message").Text(), defaultMessages[status]); text != "" {
		respond = jsonResponse(status, text)
	}
	body := config.Key("body").Text()
	contentType := config.Key("content_type").Text()
	if body != "" {
		respond["body"] = body
		respond["contentType"] = cmp.Or(contentType, "application/json")
	}
	r.spec["respond"] = respond
}

var redirectURL = lazyregexp.New(`^(https?)://([-.a-z0-9]+)(?::(\d{1,5}))?(/[^?#]*)?$`)

func (r *rule) convertRedirect(config framework.Field) {
	const movedPermanently = 301
	status := cmp.Or(config.Key("status_code").Int(), movedPermanently)
	keepPath := config.Key("keep_incoming_path").Bool()
	parts := redirectURL.FindStringSubmatch(config.Key("location").Text())
	if parts == nil {
		config.Key("location").FailClosed("a redirect can set only a scheme, a host, a port and a path; use a URL without a query")
		return
	}
	scheme, host, portText, path := parts[1], parts[2], parts[3], parts[4]
	to := &gatewayv1.HTTPRequestRedirectFilter{Scheme: &scheme, Hostname: new(gatewayv1.PreciseHostname(host)), StatusCode: &status}
	if port, err := strconv.Atoi(portText); err == nil {
		to.Port = new(gatewayv1.PortNumber(port))
	}
	if !keepPath {
		to.Path = framework.RedirectPath(path)
	}
	// A rule with a redirect may have no backends, no rewrite and no second redirect.
	r.BackendRefs, r.Retry = nil, nil
	r.Filters = slices.DeleteFunc(r.Filters, func(f gatewayv1.HTTPRouteFilter) bool {
		return f.URLRewrite != nil || f.RequestRedirect != nil
	})
	r.Filters = append(r.Filters, gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterRequestRedirect, RequestRedirect: to})
}

func (r *rule) transformRequest(config framework.Field) {
	convertHeaderChanges(config, r.RequestHeaders, func(host string) { r.Rewrite().Hostname = new(gatewayv1.PreciseHostname(host)) })
}

func (r *rule) transformResponse(config framework.Field) {
	convertHeaderChanges(config, r.ResponseHeaders, nil)
}

// Kong's "add" sets a header only if it is missing, and "replace" only if it is present. A Gateway API filter has no such conditions, and
// always sets the header.
//
// ensureFilter returns the rule's header filter, and creates it on the first call, so that a rule without header changes gets no filter.
// setHost rewrites the Host header of a request. It is nil for responses.
func convertHeaderChanges(config framework.Field, ensureFilter func() *gatewayv1.HTTPHeaderFilter, setHost func(string)) {
	isRequest := setHost != nil
	// Each entry is "Name" or "Name:value".
	isListed := func(verb, name string) bool {
		return slices.ContainsFunc(config.Get(verb+".headers").Texts(), func(entry string) bool {
			other, _, _ := strings.Cut(entry, ":")
			return strings.EqualFold(other, name)
		})
	}
	for verb := range strings.FieldsSeq("remove replace add append") {
		field := config.Get(verb + ".headers")
		for _, entry := range field.Texts() {
			name, value, _ := strings.Cut(entry, ":")
			value = strings.TrimSpace(value)
			switch {
			case strings.Contains(value, "$(") || strings.Contains(value, "{vault:"):
				field.FailClosed("the value of %s contains a template or a reference to a vault; use a fixed value", name)
			case isRequest && strings.EqualFold(name, "Host") && value != "":
				setHost(value)
			case verb == "append":
				ensureFilter().Add = append(ensureFilter().Add, gatewayv1.HTTPHeader{Name: gatewayv1.HTTPHeaderName(name), Value: value})
			case verb == "replace" && !isListed("add", name) && isRequest:
				// With "replace: X-Role:admin", Kong sets the header only for clients that send it. A filter would give it to every client.
				field.FailClosed(
					"Kong replaces %s only if the client sends it, but a filter would always set it; if that is acceptable, also list it under add", name)
			default:
				// The filter sets the header unconditionally. Kong does the same only if the plugin removes the header first, or lists it under both
				// "add" and "replace". Warn in all other cases.
				isRemoved := verb == "remove" || isListed("remove", name)
				isAddedAndReplaced := isListed("add", name) && isListed("replace", name)
				if !isRemoved && !isAddedAndReplaced {
					field.Differs("headgate always sets %s, whether or not the header is already present", name)
				}
				framework.SetHeader(ensureFilter(), name, value)
			}
		}
	}
}
