package envoygateway

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/resource"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/lazyregexp"
	"headgate/internal/units"
	"headgate/migrate/framework"
)

func (c conversion) convertBackendTraffic(specs policyStack, r *framework.Route, rule *framework.Rule) {
	for _, spec := range specs {
		c.appliedPolicies[spec.Object()] = true
		skipTuningFields(spec, "tcpKeepalive connection.bufferLimit timeout.http.connectionIdleTimeout timeout.http.maxConnectionDuration")
		acceptIfValue(spec.Key("useClientProtocol"), false)
	}
	c.setTimeout(specs.get("timeout.tcp.connectTimeout"), time.Hour, "upstreams.connectTimeout")
	annotate := c.serviceAnnotator(r, rule) // headgate reads load balancing and health checks from annotations of the Services.
	convertLoadBalancer(specs.get("loadBalancer"), r, rule, annotate)
	convertHealthCheck(specs.get("healthCheck.active"), annotate)
	if !r.IsHTTP() {
		return
	}
	if r.Kind == "HTTPRoute" {
		convertTimeoutsAndRetry(specs, rule)
	}
	// A fault injection that aborts all requests blocks the route, so the converted route must not serve them. If no percentage is given,
	// Envoy aborts all requests.
	if f := specs.get("faultInjection.abort"); f.Exists() {
		if percentage, isSet := f.Key("percentage").Peek().(float64); !isSet || percentage >= 100 {
			f.FailClosed("this setting rejects all requests; use respond in an EdgePolicy instead")
		}
	}
	c.addTrafficEdgePolicies(specs, r, rule)
}

func (c conversion) serviceAnnotator(r *framework.Route, rule *framework.Rule) annotator {
	return func(from framework.Field, name, value string) {
		// With Envoy Gateway's own kind Backend, the user has no Service that could be annotated.
		if slices.ContainsFunc(rule.From, func(f framework.Field) bool { return f.Object().Kind == "Backend" }) {
			originalRule := rule.From[0]
			originalRule.Key("backendRefs").Differs("balancing and health checks are not converted for a Backend")
			return
		}
		for _, b := range rule.BackendRefs {
			namespace := r.NamespaceOf(b.BackendObjectReference)
			isService := b.Kind == nil || *b.Kind == "Service"
			// Do not change a Service in another namespace unless a ReferenceGrant lets the route use it.
			if c.Granted(r.Source, "Service", namespace, string(b.Name)) && isService {
				c.AnnotateService(from, namespace, string(b.Name), "headgate.io/"+name, value)
			}
		}
	}
}

func (c conversion) addTrafficEdgePolicies(specs policyStack, r *framework.Route, rule *framework.Rule) {
	policySpec := framework.Map{}
	for _, name := range []string{"compression", "compressor"} {
		if f := specs.get(name); len(f.Items()) > 0 {
			f.Note("headgate compresses responses with gzip")
			policySpec["compress"] = true
		}
	}
	if proxy := proxyBlock(specs); len(proxy) > 0 {
		policySpec["proxy"] = proxy
	}
	mostSpecific := specs[0].Object()
	// The scope of a rate limit says who shares its counters. By default, each machine that runs headgate counts on its own. With "group", the
	// machines count together.
	const perHostScope = ""
	const groupScope = "group"
	localLimits := convertRateLimits(specs.get("rateLimit.local"), perHostScope)
	globalLimits := convertRateLimits(specs.get("rateLimit.global"), groupScope)
	limits := slices.Concat(localLimits, globalLimits)
	if len(limits) > 0 {
		// Each route has separate counters, so it needs its own policy.
		rule.Policies = append(rule.Policies, c.PolicyIn(r.Source.Namespace, specs[0], r.Source.Name+"-limits", framework.Map{"limits": limits}))
	}
	if f := specs.get("responseOverride"); f.Exists() {
		if pages := c.errorPages(f); len(pages) > 0 {
			configMapName := c.Add(f.Object(), "v1", "ConfigMap", mostSpecific.Namespace, f.Object().Name+"-pages", framework.Map{"data": pages})
			policySpec["pages"] = framework.Map{"configMap": configMapName}
		}
	}
	if len(policySpec) > 0 {
		rule.Policies = append(rule.Policies, c.Policy(specs[0], mostSpecific.Name, policySpec))
	}
}

// compressorPath matches a JSONPath to the settings of Envoy's compressor filter. Such a path ends like this:
//
//	http_filters[?(@.name == "envoy.filters.http.compressor.gzip")].typed_config
var compressorPath = lazyregexp.New(`http_filters\[\?\(@\.name ?== ?["']envoy\.filters\.http\.compressor[.\w]*["']\)\]\.typed_config$`)

// A patch that does more than tune compression stays unmarked, so that the affected routes fail closed.
func acceptCompressorPatches(spec framework.Field) {
	acceptIfValue(spec.Key("type"), "JSONPatch")
	spec.Key("priority").MarkConverted() // It only orders the patches.
	for _, patch := range spec.Key("jsonPatches").Items() {
		operation := patch.Key("operation")
		path, _ := operation.Key("jsonPath").Peek().(string)
		filterType, setsType := operation.Get("value.@type").Peek().(string)
		staysCompressor := !setsType || strings.HasSuffix(filterType, ".Compressor")
		movesOrCopies := operation.Key("from").Exists()
		if compressorPath.MatchString(path) && !movesOrCopies && staysCompressor {
			patch.Note("this patch only tunes Envoy's compression, and is left out; headgate compresses responses with gzip")
		}
	}
}

func proxyBlock(specs policyStack) framework.Map {
	proxy := framework.Map{}
	if f := specs.get("requestBuffer.limit"); f.Exists() {
		if size, err := resource.ParseQuantity(f.Text()); err == nil && size.Value() > 0 {
			proxy["maxBodySize"] = units.FormatSize(size.Value())
			proxy["bufferRequests"] = true
		} else {
			f.Differs("this is not a valid size, such as 4Mi, so request bodies have no limit")
		}
	}
	if f := specs.get("timeout.http.streamIdleTimeout"); f.Text() != "" {
		const longest = 24 * time.Hour
		// Envoy's 0 means no limit.
		timeout := cmp.Or(f.Duration(), longest).Round(time.Second)
		timeout = min(max(timeout, time.Second), longest)
		proxy["idleTimeout"] = units.FormatDuration(timeout)
	}
	return proxy
}

func convertTimeoutsAndRetry(specs policyStack, rule *framework.Rule) {
	if f := specs.get("timeout.http.requestTimeout"); f.Text() != "" {
		rule.Timeouts = cmp.Or(rule.Timeouts, &gatewayv1.HTTPRouteTimeouts{})
		rule.Timeouts.Request = cmp.Or(rule.Timeouts.Request, framework.Duration(f.Duration())) // the rule's own timeout takes precedence
	}
	acceptIfValue(specs.get("timeout.http.maxStreamDuration"), "0s") // 0s means no limit, which needs no conversion
	if f := specs.get("retry"); f.Exists() {
		convertRetry(f, rule)
	}
}

// Envoy Gateway's defaults are made explicit.
func convertRetry(f framework.Field, rule *framework.Rule) {
	// Read all fields before the early returns, so that they count as converted in every case.
	codes := retriedStatuses(f.Key("retryOn"))
	retries := 2 // Envoy Gateway's default
	if f.Key("numRetries").Exists() {
		retries = f.Key("numRetries").Int()
	}
	perRetryTimeout := f.Get("perRetry.timeout").Duration()
	backoff := f.Get("perRetry.backOff.baseInterval").Duration()
	if longest := f.Get("perRetry.backOff.maxInterval"); longest.Exists() {
		longest.Note("maxInterval is left out, because headgate does not increase the pause between retries")
	}
	if rule.Retry != nil || len(rule.BackendRefs) == 0 {
		return
	}
	onlyFailedConnections := len(codes) == 0 && perRetryTimeout == 0
	if retries == 0 || onlyFailedConnections { // avoid a needless retry setting, which would buffer all request bodies
		f.Note("this setting is left out; by default, headgate retries failed connections, but not error statuses")
		return
	}
	rule.SetRetry(f.Key("numRetries"), retries, codes)
	if backoff > 0 {
		rule.Retry.Backoff = framework.Duration(backoff)
	}
	if perRetryTimeout > 0 {
		rule.Timeouts = cmp.Or(rule.Timeouts, &gatewayv1.HTTPRouteTimeouts{})
		rule.Timeouts.BackendRequest = cmp.Or(rule.Timeouts.BackendRequest, framework.Duration(perRetryTimeout))
	}
}

// Envoy Gateway's default is 503.
func retriedStatuses(retryOn framework.Field) (codes []int) {
	var listed []int
	if !retryOn.Key("httpStatusCodes").Decode(&listed) { // the field is missing or invalid
		listed = []int{503}
	}
	triggers := retryOn.Key("triggers").Texts()
	if triggers == nil {
		return listed
	}
	byTrigger := map[string][]int{
		"retriable-status-codes": listed, "gateway-error": {502, 503, 504}, "5xx": {500, 501, 502, 503, 504}, "retriable-4xx": {409},
	}
	for _, trigger := range triggers {
		codes = append(codes, byTrigger[trigger]...)
	}
	slices.Sort(codes)
	return slices.Compact(codes)
}

type annotator func(from framework.Field, name, value string)

func convertLoadBalancer(f framework.Field, r *framework.Route, rule *framework.Rule, annotate annotator) {
	if !f.Exists() {
		return
	}
	// "p2c" (power of two choices) picks the less loaded of two random pods, as Envoy's LeastRequest does.
	methodByType := map[string]string{"RoundRobin": "round_robin", "LeastRequest": "p2c", "Random": "random"}
	method := methodByType[f.Key("type").Text()]
	switch hash := f.Key("consistentHash"); {
	case method != "":
		annotate(f, "load-balance", method)
	case hash.Key("type").Text() == "Cookie" && r.IsHTTP():
		convertCookieHash(hash, rule)
	default:
		f.Differs("headgate uses its default algorithm instead; " +
			"to keep a client on one pod, set sessionPersistence, or sessionAffinity in the Service")
	}
	if window := f.Get("slowStart.window"); window.Exists() {
		annotate(window, "slow-start", window.Text())
	}
}

// Envoy sets the cookie only if it has a ttl. Otherwise the cookie is the application's, and headgate must not overwrite it.
func convertCookieHash(hash framework.Field, rule *framework.Rule) {
	hash.Note("headgate uses its own cookie to keep a client on the same pod")
	name, ttl := hash.Get("cookie.name").Text(), hash.Get("cookie.ttl")
	session := framework.Session{DefaultName: "hash of " + name, Lifetime: ttl.Duration()}
	if ttl.Exists() {
		session.Name = name
	} else if name != "" {
		hash.Differs("headgate does not choose the pod by the application's cookie %s, so clients must also send headgate's cookie", name)
	}
	attributes := map[string]string{}
	for attribute, value := range hash.Get("cookie.attributes").TextMap() {
		attributes[strings.ToLower(attribute)] = value
	}
	framework.CheckCookieDomain(hash, attributes["domain"])
	if rule.SessionPersistence == nil {
		rule.SetSession(session)
	}
}

// Envoy Gateway's defaults are made explicit.
func convertHealthCheck(f framework.Field, annotate annotator) {
	if kind := f.Key("type").Peek(); kind != "HTTP" && kind != "TCP" {
		return
	}
	annotate(f, "health-check", strings.ToLower(f.Key("type").Text()))
	interval := cmp.Or(f.Key("interval").Duration(), 3*time.Second)
	interval = max(time.Second, interval.Truncate(time.Second))
	annotate(f, "health-check-interval", fmt.Sprint(interval.Seconds(), "s"))
	timeout := cmp.Or(f.Key("timeout").Duration(), time.Second)
	timeout = min(timeout, interval, time.Minute)
	annotate(f, "health-check-timeout", string(*framework.Duration(timeout)))
	failures := cmp.Or(f.Key("unhealthyThreshold").Int(), 3)
	annotate(f, "health-check-fall", strconv.Itoa(failures))
	successes := cmp.Or(f.Key("healthyThreshold").Int(), 1)
	annotate(f, "health-check-rise", strconv.Itoa(successes))
	if httpCheck := f.Key("http"); httpCheck.Exists() {
		annotate(f, "health-check-path", httpCheck.Key("path").Text())
		annotate(f, "health-check-status", cmp.Or(strings.Join(httpCheck.Key("expectedStatuses").Texts(), ","), "200"))
		if host := httpCheck.Key("hostname").Text(); host != "" {
			annotate(f, "health-check-host", host)
		}
		if httpCheck.Key("method").Peek() == "GET" {
			httpCheck.Key("method").MarkConverted()
		}
	}
}

func convertRateLimits(f framework.Field, scope string) (all []framework.Map) {
	for _, rule := range f.Key("rules").Items() {
		f.Object().Get("spec.rateLimit.type").MarkConverted() // The type is not needed, because the field local or global says the same.
		selectors := rule.Key("clientSelectors").Items()
		requests := rule.Get("limit.requests").Int()
		per := strings.ToLower(rule.Get("limit.unit").Text())
		if requests == 0 && rule.Get("limit.requests").Exists() {
			rule.FailClosed("a limit of 0 rejects requests; use clients or allow in an EdgePolicy instead")
			continue
		}
		// headgate supports no yearly limit, and no selector other than one counter per client IP.
		if requests < 1 || per == "year" || !supportsClientSelectors(selectors) {
			rule.Differs("this limit is left out; headgate counts requests only per client IP or consumer, over a period of at most a month")
			continue
		}
		if len(selectors) == 0 {
			rule.Key("limit").Differs("the limit applies to each client IP instead of to all clients together")
		}
		all = append(all, withoutEmpty(framework.Map{"requests": requests, "per": per, "scope": scope}))
	}
	return all
}

func supportsClientSelectors(selectors []framework.Field) bool {
	if len(selectors) == 1 {
		return isPerClientIP(selectors[0])
	}
	return len(selectors) == 0
}

func isPerClientIP(selector framework.Field) bool {
	if len(selector.Keys()) != 1 {
		return false
	}
	if selector.Get("sourceCIDR.type").Text() != "Distinct" { // "Distinct" counts each address separately.
		return false
	}
	return strings.HasSuffix(selector.Get("sourceCIDR.value").Text(), "/0") // 0.0.0.0/0 or ::/0 covers all clients.
}

// errorPages converts responseOverride into error pages. It returns the body of each page by its file name, such as "404.html" or
// "5xx.json". The first override for a status wins.
func (c conversion) errorPages(f framework.Field) map[string]string {
	pages := map[string]string{}
	for _, item := range f.Items() {
		response := item.Key("response")
		acceptIfValue(item.Key("source"), "All")
		media, _, _ := strings.Cut(response.Key("contentType").Text(), ";")
		extensionByMediaType := map[string]string{"text/html": ".html", "application/json": ".json"}
		extension := extensionByMediaType[media]
		body := c.responseBody(response.Key("body"))
		if extension == "" || body == "" {
			item.Differs("an error page must have the type text/html or application/json")
			continue
		}
		for _, code := range item.Get("match.statusCodes").Items() {
			code.Key("type").MarkConverted() // The field value or range says the same.
			status := code.Key("value").Text()
			start := code.Get("range.start").Int()

			end := code.Get("range.end").Int()
			coversWholeClass := start%100 == 0 && end == start+99
			if coversWholeClass {
				status = fmt.Sprint(start/100, "xx")
			}
			isErrorClass := strings.HasPrefix(status, "4") || strings.HasPrefix(status, "5")
			if len(status) != 3 || !isErrorClass {
				code.Differs("an error page must apply to a single status from 400 to 599, or to the whole range 400 to 499 or 500 to 599")
				continue
			}
			// headgate prefers 404.html to 4xx.html. So if an earlier override has produced 4xx.html, a later 404.html must be left out.
			classPage := status[:1] + "xx" + extension
			page := status + extension
			if pages[classPage] == "" && pages[page] == "" {
				pages[page] = body
			}
		}
	}
	return pages
}
