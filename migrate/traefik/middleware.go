package traefik

import (
	"cmp"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/lazyregexp"
	"headgate/internal/units"
	"headgate/migrate/framework"
)

// step is a converted Traefik middleware: the policy, header edits and filters that a rule needs in order to behave the same.
type step struct {
	from framework.Field
	// restrictsAccess is true if the middleware may deny requests. That is also assumed for any middleware that is not understood.
	restrictsAccess bool
	policy          *framework.Policy
	callsAuthServer bool
	// The edits of request and response headers. An empty value removes the header.
	requestHeaders, responseHeaders []header
	// tlsResponseHeaders are additional response headers for HTTPS only.
	tlsResponseHeaders []header
	// identityHeaders names the headers that the policy sets for the backend.
	identityHeaders []string
	// allowedHosts limits the hostnames that may pass. If it is empty, all may.
	allowedHosts  []string
	cors          *gatewayv1.HTTPCORSFilter
	retry         *gatewayv1.HTTPRouteRetry
	*urlTransform // nil unless the middleware rewrites the path or redirects
}

func (st *step) allowsHosts(hosts ...string) bool {
	if len(st.allowedHosts) == 0 {
		return true
	}
	if len(hosts) == 0 { // A route without hostnames serves every host, but the step allows only some.
		return false
	}
	for _, host := range hosts {
		if !slices.Contains(st.allowedHosts, host) {
			return false
		}
	}
	return true
}

type header struct{ name, value string }

// middlewareDefinition is a Middleware object, or a middleware in a file of Traefik's file provider.
type middlewareDefinition struct {
	name, namespace string
	from, spec      framework.Field // the whole definition, and the part with its type and settings
}

// normalizeName returns Traefik's internal name for an object, in which each run of punctuation becomes "-".
func normalizeName(name string) string {
	return strings.Join(strings.FieldsFunc(name, func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsNumber(r) }), "-")
}

// scope is the context in which a reference to another object is resolved.
type scope struct {
	*installation
	// namespace is "" in annotations and flags, where references must have the form NAME@PROVIDER.
	namespace string
	// inFileProvider is true for references inside a file of the file provider.
	inFileProvider bool
}

func (t *translation) indexOf(kind string) map[string][]*framework.Object {
	if t.objectsByName[kind] == nil {
		index := map[string][]*framework.Object{}
		for _, o := range t.Objects(kind) {
			for _, reference := range []string{o.Namespace + "/" + o.Name, normalizeName(o.Namespace+"-"+o.Name) + "@kubernetescrd"} {
				index[reference] = append(index[reference], o)
			}
		}
		t.objectsByName[kind] = index
	}
	return t.objectsByName[kind]
}

// If resolveObject returns nil, it has made the routes that depend on refField fail closed.
func (t *translation) resolveObject(s scope, kind, name, namespace string, refField framework.Field) *framework.Object {
	reference := name
	name, provider, qualified := strings.Cut(name, "@")
	if !qualified {
		reference = cmp.Or(namespace, s.namespace) + "/" + name
	}
	found := t.indexOf(kind)[reference]
	isInAnnotationOrFlag := s.namespace == ""
	switch {
	case qualified && provider != "kubernetescrd":
		refField.FailClosed("%s %s of provider %s is not in the input; write it as an object, and convert again", kind, name, provider)
	case len(found) == 0 && !qualified && isInAnnotationOrFlag:
		refField.FailClosed("Traefik finds no %s by this name; write NAMESPACE-NAME@kubernetescrd", kind)
	case len(found) == 0:
		refField.FailClosed("%s %s is not in the input; add it, and convert again", kind, name)
	case found[0].Namespace != found[len(found)-1].Namespace: // A qualified name is ambiguous: a-b-c can mean a/b-c or a-b/c.
		refField.FailClosed("%s could refer to %s or to %s; rename one of them", name, found[0], found[len(found)-1])
	case !s.watchedBy("kubernetescrd").Includes(found[0]):
		refField.FailClosed("Traefik does not serve this, because it does not watch the namespace or the labels of %s", found[0])
	default:
		// A reference in an annotation or a flag may point into any namespace.
		if isInAnnotationOrFlag || t.mayRefer(s, found[0].Namespace, refField) {
			return found[0]
		}
	}
	return nil
}

func (t *translation) mayRefer(s scope, namespace string, refField framework.Field) bool {
	allowed := namespace == s.namespace || s.allows("kubernetescrd", "allowcrossnamespace")
	if !allowed {
		refField.FailClosed("Traefik does not serve this, because it refers to namespace %s and allowCrossNamespace is off", namespace)
	}
	return allowed
}

func (t *translation) resolveMiddlewareRefs(s scope, list framework.Field, parentChains []string) (steps []*step) {
	for _, ref := range list.Items() {
		if name, isText := ref.Peek().(string); isText {
			ref.MarkConverted()
			steps = append(steps, t.resolveMiddleware(s, name, "", ref, parentChains)...)
		} else {
			steps = append(steps, t.resolveMiddleware(s, ref.Get("name").Text(), ref.Get("namespace").Text(), ref, parentChains)...)
		}
	}
	return steps
}

func (t *translation) resolveMiddlewareNames(in *installation, text string, refField framework.Field) (steps []*step) {
	for _, name := range commaList(text) {
		steps = append(steps, t.resolveMiddleware(scope{installation: in}, name, "", refField, nil)...)
	}
	return steps
}

// defScope is the scope in which the members of a chain are resolved.
func (t *translation) findMiddleware(
	refScope scope, name, namespace string, refField framework.Field,
) (def middlewareDefinition, defScope scope, ok bool) {
	bareName, namesFileProvider := strings.CutSuffix(name, "@file")
	impliesFileProvider := refScope.inFileProvider && !strings.Contains(name, "@") // Inside a file, "@file" is the default.
	if namesFileProvider || impliesFileProvider {
		if spec := refScope.findInFiles("http.middlewares", bareName); spec.Exists() && bareName != "" {
			def = middlewareDefinition{name: bareName, namespace: spec.Object().Namespace, from: spec, spec: spec}
			return def, scope{installation: refScope.installation, inFileProvider: true}, true
		}
		name = bareName + "@file" // resolveObject reports that the input lacks it.
	}
	o := t.resolveObject(refScope, "Middleware", name, namespace, refField)
	if o == nil {
		return middlewareDefinition{}, scope{}, false
	}
	def = middlewareDefinition{name: o.Name, namespace: o.Namespace, from: o.Field, spec: o.Get("spec")}
	return def, scope{installation: refScope.installation, namespace: o.Namespace}, true
}

// parentChains lists the chains that are being resolved, in order to detect cycles.
func (t *translation) resolveMiddleware(refScope scope, name, namespace string, refField framework.Field, parentChains []string) []*step {
	def, defScope, ok := t.findMiddleware(refScope, name, namespace, refField)
	if !ok { // The missing middleware might restrict access.
		return []*step{{from: refField, restrictsAccess: true}}
	}
	// The ID consists of the namespace and name of the Traefik installation, and those of the middleware: "kube-system/traefik shop/auth".
	in := defScope.installation
	id := in.namespace + "/" + in.name + " " + defScope.namespace + "/" + def.name
	if slices.Contains(parentChains, id) {
		refField.FailClosed("the chain contains itself")
		return []*step{{from: refField, restrictsAccess: true}}
	}
	if cached := t.middlewareSteps[id]; cached != nil {
		return cached
	}
	t.middlewareSteps[id] = []*step{t.convertMiddleware(defScope, def)}
	members := t.resolveMiddlewareRefs(defScope, def.spec.Get("chain.middlewares"), append(parentChains, id))
	t.middlewareSteps[id] = append(t.middlewareSteps[id], members...)
	if defScope.inFileProvider {
		// A field that no converter has read might restrict access, so it must fail closed. The framework does that by itself only for
		// Kubernetes objects, so do it here for a file. First mark two lists as read, because the converters have read only their items.
		def.spec.Get("chain.middlewares").AcceptTexts()
		def.spec.Get("forwardAuth.authResponseHeaders").AcceptTexts()
		failClosedOnUnreadFields(def.spec)
	}
	return t.middlewareSteps[id]
}

func (t *translation) convertMiddleware(s scope, def middlewareDefinition) *step {
	result := &step{from: def.from}
	if len(def.spec.Keys()) != 1 {
		result.restrictsAccess = true
		def.spec.FailClosed("Traefik accepts a middleware only if it has exactly one type")
		return result
	}
	kind := def.spec.Keys()[0]
	config := def.spec.Key(kind)
	var policySpec framework.Map
	switch kind {
	case "chain": // resolveMiddleware converts the members.
	case "headers":
		convertHeadersMiddleware(result, s, config)
	case "addPrefix", "stripPrefix", "stripPrefixRegex", "replacePath", "replacePathRegex", "redirectScheme", "redirectRegex":
		result.urlTransform = readURLTransform(kind, config)
		result.restrictsAccess = result.urlTransform == nil // nil means that the middleware was not understood.
		if result.urlTransform != nil {
			result.urlTransform.isRewrite = !strings.HasPrefix(kind, "redirect")
		}
	case "ipAllowList", "ipWhiteList":
		result.restrictsAccess = true
		policySpec = t.convertIPAllowList(s, config)
	case "basicAuth":
		result.restrictsAccess = true
		policySpec = t.convertBasicAuth(result, def, config)
	case "forwardAuth":
		result.restrictsAccess = true
		result.callsAuthServer = true
		policySpec = t.convertForwardAuth(result, s, def, config)
	case "rateLimit":
		policySpec = convertRateLimit(s, config)
	case "buffering":
		policySpec = convertBuffering(config)
	case "circuitBreaker":
		policySpec = convertCircuitBreaker(config)
	case "compress":
		policySpec = convertCompress(config)
	case "retry":
		result.retry = convertRetry(config)
	case "contentType":
		convertContentType(config)
	case "errors":
		config.Differs(
			"headgate cannot fetch error pages from a Service; put them into a ConfigMap, and name it in the field pages of an EdgePolicy")
	case "inFlightReq":
		config.Differs(
			"headgate can limit concurrent requests only for a whole Service; give the Service the annotation headgate.io/max-requests")
	case "grpcWeb":
		config.Differs("headgate does not translate gRPC-Web")
	case "plugin":
		result.restrictsAccess = true
		config.FailClosed("plugin %s may restrict access; rebuild it with an EdgePolicy or a Lua plugin", strings.Join(config.Keys(), ", "))
	default:
		result.restrictsAccess = true
		config.FailClosed("headgate has no equivalent")
	}
	if policySpec != nil {
		result.policy = t.PolicyIn(def.namespace, def.from, strings.ToLower(normalizeName(def.name)), policySpec)
	}
	return result
}

func convertCompress(config framework.Field) framework.Map {
	config.Note("headgate compresses text responses of 256 bytes or more with gzip")
	for _, key := range []string{"excludedContentTypes", "includedContentTypes"} {
		// Event streams are the usual exclusion, and headgate never compresses them.
		if types := config.Get(key); len(types.Items()) > 0 && !slices.Equal(types.Texts(), []string{"text/event-stream"}) {
			types.Differs("headgate chooses by itself which types it compresses")
		}
	}
	return framework.Map{"compress": true}
}

func convertContentType(config framework.Field) {
	if config.Get("autoDetect").Peek() == false {
		config.Note("headgate never guesses a Content-Type")
	} else {
		config.Differs("headgate never guesses a Content-Type, so the pod must send one")
	}
}

func convertRateLimit(s scope, config framework.Field) framework.Map {
	average := float64(config.Get("average").Int())
	period := cmp.Or(config.Get("period").Duration(), time.Second)
	if average <= 0 {
		config.MarkConverted() // Without an average, Traefik limits nothing.
		return nil
	}
	// headgate has no burst setting. Instead, a client may send all requests of one window at once, so a longer window allows a larger
	// burst.
	//
	// The two comparisons below are multiplied by the period, which avoids a division.
	burst := config.Get("burst")
	burstSize := max(1, burst.Int())
	burstExceedsOneSecond := average < period.Seconds()*float64(burstSize) // that is: requests per second < burstSize
	isBelowOnePerMinute := average < period.Minutes()                      // that is: requests per minute < 1
	windowName, window := "second", time.Second
	if isBelowOnePerMinute {
		windowName, window = "hour", time.Hour
	} else if period >= time.Minute || burstExceedsOneSecond {
		windowName, window = "minute", time.Minute
	}
	requests := max(1, int(math.Round(average*float64(window)/float64(period))))
	if burstSize > requests {
		burst.Differs("the burst becomes smaller: a client may send at most the %d requests of one %s at once", requests, windowName)
	} else if burstSize < requests {
		burst.Note("the burst becomes larger: a client may send all %d requests of one %s at once", requests, windowName)
	}
	source := config.Get("sourceCriterion")
	if strategy := source.Get("ipStrategy"); strategy.Exists() {
		const message = "ipStrategy is left out; headgate uses trustedProxies to find the client IP"
		depth, excluded := strategy.Get("depth").Int(), toCIDRs(strategy.Get("excludedIPs").Texts())
		if reliesOnUntrustedProxy(depth, excluded, s.trustedProxies()) || strategy.Get("ipv6Subnet").Exists() {
			strategy.Differs(message)
		} else {
			strategy.Note(message)
		}
	}
	if source.Get("requestHeaderName").Text() != "" || source.Get("requestHost").Bool() {
		source.Differs("in headgate, the limit applies to each client IP")
	}
	if redis := config.Get("redis"); redis.Exists() {
		redis.Differs("each edge host counts requests separately")
	}
	return framework.Map{"limits": []framework.Map{{"requests": requests, "per": windowName}}}
}

func convertBuffering(config framework.Field) framework.Map {
	proxy := framework.Map{"bufferRequests": true}
	if size := config.Get("maxRequestBodyBytes").Int(); size > 0 {
		proxy["maxBodySize"] = units.FormatSize(int64(size))
	}
	if size := config.Get("maxResponseBodyBytes"); size.Int() > 0 {
		size.Differs("headgate does not limit the size of responses")
	}
	if expression := config.Get("retryExpression"); strings.Contains(expression.Text(), "ResponseCode") {
		expression.Differs("a request is not repeated because of its status; set retry in the route's rule")
	}
	config.Note("headgate decides by itself how much of a body it keeps in memory, and retries failed connections")
	return framework.Map{"proxy": proxy}
}

// failureRatio matches the circuit breaker expressions that can be converted, such as "NetworkErrorRatio()>0.3".
var failureRatio = lazyregexp.New(`^(?:NetworkErrorRatio\(\)|ResponseCodeRatio\(500,600,0,600\))>=?(0?\.\d+)$`)

func convertCircuitBreaker(config framework.Field) framework.Map {
	parts := failureRatio.FindStringSubmatch(strings.ReplaceAll(config.Get("expression").Text(), " ", ""))
	if parts == nil {
		config.Differs("headgate's circuit breaker opens only on the ratio of failed requests; set breaker in an EdgePolicy")
		return nil
	}
	ratio, _ := strconv.ParseFloat(parts[1], 64) // The pattern matches only valid numbers.
	pause := cmp.Or(config.Get("fallbackDuration").Duration(), 10*time.Second)
	config.Note(
		"broken connections and statuses of 500 or more count as failures; " +
			"an open circuit breaker returns 503, and one successful trial request closes it")
	if status := config.Get("responseCode"); status.Exists() && status.Int() != 503 {
		status.Differs("an open circuit breaker returns 503")
	}
	percent := max(1, int(math.Round(ratio*100)))
	return framework.Map{
		"breaker": framework.Map{"failures": strconv.Itoa(percent) + "%", "pause": *framework.Duration(pause)},
	}
}

// convertRetry returns nil unless the middleware retries on status codes. Traefik's attempts include the first try, but Gateway API counts
// only the retries, so 3 attempts become 2.
func convertRetry(config framework.Field) *gatewayv1.HTTPRouteRetry {
	retry := &gatewayv1.HTTPRouteRetry{Attempts: new(min(8, config.Get("attempts").Int()-1))}
	for _, text := range config.Get("status").Texts() { // Each entry is a status or a range, such as "500-599".
		first, last, _ := strings.Cut(text, "-")
		firstCode, _ := strconv.Atoi(first)
		lastCode, _ := strconv.Atoi(cmp.Or(last, first))
		for code := max(400, firstCode); code <= min(599, lastCode); code++ {
			retry.Codes = append(retry.Codes, gatewayv1.HTTPRouteRetryStatusCode(code))
		}
	}
	if len(retry.Codes) == 0 || *retry.Attempts < 1 {
		config.Note("this middleware is left out; by default, headgate tries other endpoints after a failed connection")
		return nil
	}
	if pause := config.Get("initialInterval").Duration(); pause > 0 {
		retry.Backoff = framework.Duration(pause)
	}
	return retry
}
