package traefik

import (
	"cmp"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/units"
	"headgate/migrate/framework"
)

// step is a converted Traefik middleware: the policy, header edits and filters that a rule needs in order to behave the same.
type step struct {
	// from is the middleware in the input. Calling Close on such a field makes the routes that use it fail closed (reject all requests).
	// Differs and Note only add a finding to the migration report.
	from framework.Field
	// restrictsAccess is true if the middleware may deny requests. That is also assumed for any middleware that is not understood.
	guards bool
	policy *framework.Policy
	// callsAuthServer is true if the policy asks an external server to authorize the request.
	asks bool
	// The edits of request and response headers. An empty value removes the header.
	request, response []header
	// tlsResponseHeaders are additional response headers for HTTPS only.
	secure []header
	// identity names the headers that the policy sets for the backend.
	identity []string
	// allowedHosts limits the hostnames that may pass. If it is empty, all may.
	only  []string
	cors  *gatewayv1.HTTPCORSFilter
	retry *gatewayv1.HTTPRouteRetry
	*move // nil unless the middleware rewrites the path or redirects
}

// allowsHosts reports whether the step lets requests for all these hosts pass. Without arguments, it reports whether every host may pass.
func (st *step) admits(hosts ...string) bool {
	return len(st.only) == 0 || len(hosts) > 0 && !slices.ContainsFunc(hosts, func(host string) bool { return !slices.Contains(st.only, host) })
}

type header struct{ name, value string }

// middlewareDefinition is a Middleware object, or a middleware in a file of Traefik's file provider.
type definition struct {
	name, namespace string
	from, spec      framework.Field
}

// normalize returns Traefik's internal name for an object, in which each run of punctuation becomes "-".
func normalize(name string) string {
	return strings.Join(strings.FieldsFunc(name, func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsNumber(r) }), "-")
}

// scope is the context in which a reference to another object is resolved.
type scope struct {
	*installation
	// namespace is "" in annotations and flags, where references must have the form NAME@PROVIDER.
	namespace string
	// file is true for references inside a file of the file provider.
	file bool
}

// resolveObject returns the object that a reference points to. If the object is missing, ambiguous or not permitted, it makes the
// routes that depend on refField fail closed, and returns nil.
func (t *translation) find(s scope, kind, name, namespace string, at framework.Field) *framework.Object {
	name, provider, qualified := strings.Cut(name, "@")
	var found []*framework.Object
	for _, o := range t.Objects(kind) {
		if provider == "kubernetescrd" && normalize(o.Namespace+"-"+o.Name) == name || !qualified && o.Name == name && o.Namespace == cmp.Or(namespace, s.namespace) {
			found = append(found, o)
		}
	}
	switch {
	case qualified && provider != "kubernetescrd":
		at.Close("%s %s of provider %s is not in the input; write it as an object, and convert again", kind, name, provider)
	case len(found) == 0 && !qualified && s.namespace == "":
		at.Close("Traefik finds no %s by this name; write NAMESPACE-NAME@kubernetescrd", kind)
	case len(found) == 0:
		at.Close("%s %s is not in the input; add it, and convert again", kind, name)
	case found[0].Namespace != found[len(found)-1].Namespace:
		at.Close("%s may mean %s or %s; rename one", name, found[0], found[len(found)-1])
	case !s.scopeOf("kubernetescrd").Includes(found[0]):
		at.Close("Traefik does not serve this, because it does not watch the namespace or the labels of %s", found[0])
	case s.namespace == "" || t.mayRefer(s, found[0].Namespace, at):
		return found[0]
	}
	return nil
}

// mayRefer reports whether Traefik permits a reference into a namespace. If not, the reference fails closed.
func (t *translation) mayRefer(s scope, namespace string, at framework.Field) bool {
	may := namespace == s.namespace || s.allows("kubernetescrd", "allowcrossnamespace")
	if !may {
		at.Close("Traefik does not serve this, because it refers to namespace %s and allowCrossNamespace is off", namespace)
	}
	return may
}

// resolveMiddlewareRefs converts a list of middleware references. Each is a name or an object {name, namespace}.
func (t *translation) referenced(s scope, list framework.Field, within []string) (steps []*step) {
	for _, ref := range list.Items() {
		if name, isText := ref.Peek().(string); isText {
			ref.Use()
			steps = append(steps, t.middleware(s, name, "", ref, within)...)
		} else {
			steps = append(steps, t.middleware(s, ref.Get("name").Text(), ref.Get("namespace").Text(), ref, within)...)
		}
	}
	return steps
}

// resolveMiddlewareNames converts a comma-separated list of middleware names, as used in annotations and flags.
func (t *translation) named(in *installation, text string, at framework.Field) (steps []*step) {
	for _, name := range commaList(text) {
		steps = append(steps, t.middleware(scope{installation: in}, name, "", at, nil)...)
	}
	return steps
}

// resolveMiddleware looks up a middleware and converts it, caching the result. A chain results in several steps. parentChains lists
// the chains that are being resolved, in order to detect cycles.
func (t *translation) middleware(s scope, name, namespace string, at framework.Field, within []string) []*step {
	var d definition
	if plain, isFile := strings.CutSuffix(name, "@file"); isFile || s.file && !strings.Contains(name, "@") {
		if spec := s.inFiles("http.middlewares", plain); spec.Exists() {
			d = definition{plain, spec.Object().Namespace, spec, spec}
		}
		name = plain + "@file"
		s = scope{installation: s.installation, file: true}
	}
	if d.name == "" {
		o := t.find(s, "Middleware", name, namespace, at)
		if o == nil {
			return []*step{{from: at, guards: true}}
		}
		d = definition{o.Name, o.Namespace, o.Field, o.Get("spec")}
		s = scope{installation: s.installation, namespace: o.Namespace}
	}
	id := s.name + " " + s.namespace + "/" + d.name
	if slices.Contains(within, id) {
		at.Close("the chain contains itself")
		return []*step{{from: at, guards: true}}
	}
	if t.steps[id] == nil {
		t.steps[id] = []*step{t.read(s, d)}
		t.steps[id] = append(t.steps[id], t.referenced(s, d.spec.Get("chain.middlewares"), append(within, id))...)
		if s.file {
			d.spec.Get("chain.middlewares").AcceptTexts()
			d.spec.Get("forwardAuth.authResponseHeaders").AcceptTexts()
			closeUnread(d.spec)
		}
	}
	return t.steps[id]
}

func (t *translation) read(s scope, d definition) *step {
	st := &step{from: d.from}
	if len(d.spec.Keys()) != 1 {
		st.guards = true
		d.spec.Close("Traefik serves only a middleware of exactly one type")
		return st
	}
	kind := d.spec.Keys()[0]
	f := d.spec.Key(kind)
	var spec framework.Map
	switch kind {
	case "chain": // resolveMiddleware converts the members.
	case "headers":
		readHeaders(st, f)
	case "addPrefix", "stripPrefix", "stripPrefixRegex", "replacePath", "replacePathRegex", "redirectScheme", "redirectRegex":
		st.move = readMove(kind, f)
		if st.guards = st.move == nil; !st.guards {
			st.rewrites = !strings.HasPrefix(kind, "redirect")
		}
	case "ipAllowList", "ipWhiteList":
		st.guards, spec = true, t.allowList(s, f)
	case "basicAuth":
		st.guards, spec = true, t.basicAuth(st, d, f)
	case "forwardAuth":
		st.guards, st.asks, spec = true, true, t.forwardAuth(st, s, d, f)
	case "rateLimit":
		spec = rateLimit(f)
	case "buffering":
		spec = buffering(f)
	case "circuitBreaker":
		spec = breaker(f)
	case "compress":
		spec = framework.Map{"compress": true}
		f.Note("headgate compresses text with gzip, from 256 bytes on")
	case "retry":
		st.retry = retry(f)
	case "contentType":
		f.Note("headgate never guesses a Content-Type")
	case "errors":
		f.Differs("error pages come from no Service; put them into a ConfigMap, and name it in pages of an EdgePolicy")
	case "inFlightReq":
		f.Differs("requests in flight are limited only for a whole Service; give it the annotation headgate.io/max-requests")
	case "grpcWeb":
		f.Differs("headgate does not translate gRPC-Web")
	case "plugin":
		st.guards = true
		f.Close("plugin %s may restrict access; rebuild it with an EdgePolicy or a Lua plugin", strings.Join(f.Keys(), ", "))
	default:
		st.guards = true
		f.Close("headgate has no equivalent")
	}
	if spec != nil {
		st.policy = t.PolicyIn(d.namespace, d.from, strings.ToLower(normalize(d.name)), spec)
	}
	return st
}

func rateLimit(f framework.Field) framework.Map {
	average := float64(f.Get("average").Int())
	period := cmp.Or(f.Get("period").Duration(), time.Second)
	if average <= 0 {
		f.Use()
		return nil
	}
	// headgate has no burst setting: a client may send all requests of one window at once. So use a window of a minute if one second's
	// requests would not cover Traefik's burst, and an hour for less than one request per minute.
	per, length, burst := "second", time.Second, f.Get("burst")
	if period >= time.Minute || average < period.Seconds()*float64(max(1, burst.Int())) {
		per = "minute"
		length = time.Minute
	}
	if average < period.Minutes() {
		per = "hour"
		length = time.Hour
	}
	requests := max(1, int(math.Round(average*float64(length)/float64(period))))
	if burst.Int() > requests {
		burst.Differs("a client may send only the %d requests of one %s at once", requests, per)
	} else if max(1, burst.Int()) < requests {
		burst.Note("a client may send the %d requests of one %s at once", requests, per)
	}
	source := f.Get("sourceCriterion")
	if by := source.Get("ipStrategy"); by.Exists() {
		by.Note("the client is the one that trustedProxies name")
	}
	if source.Get("requestHeaderName").Text() != "" || source.Get("requestHost").Bool() {
		source.Differs("requests are counted by the client's address")
	}
	if redis := f.Get("redis"); redis.Exists() {
		redis.Differs("each edge host counts for itself")
	}
	return framework.Map{"limits": []framework.Map{{"requests": requests, "per": per}}}
}

func buffering(f framework.Field) framework.Map {
	proxy := framework.Map{"bufferRequests": true}
	if size := f.Get("maxRequestBodyBytes").Int(); size > 0 {
		proxy["maxBodySize"] = units.Size(int64(size))
	}
	if size := f.Get("maxResponseBodyBytes"); size.Int() > 0 {
		size.Differs("responses have no limit")
	}
	f.Note("headgate decides itself what stays in memory, and retries failed connections")
	return framework.Map{"proxy": proxy}
}

// failureRatio matches the circuit breaker expressions that can be converted, such as "NetworkErrorRatio()>0.3".
var failureRatio = regexp.MustCompile(`^(?:NetworkErrorRatio\(\)|ResponseCodeRatio\(500,600,0,600\))>=?(0?\.\d+)$`)

func breaker(f framework.Field) framework.Map {
	parts := failureRatio.FindStringSubmatch(strings.ReplaceAll(f.Get("expression").Text(), " ", ""))
	if parts == nil {
		f.Differs("headgate's breaker opens only by the share of failed requests; write breaker in an EdgePolicy")
		return nil
	}
	share, _ := strconv.ParseFloat(parts[1], 64) // The pattern matches only valid numbers.
	pause := cmp.Or(f.Get("fallbackDuration").Duration(), 10*time.Second)
	f.Note("both broken connections and statuses from 500 on count as failures; an open breaker answers 503, and one trial request closes it")
	return framework.Map{"breaker": framework.Map{"failures": strconv.Itoa(max(1, int(math.Round(share*100)))) + "%", "pause": *framework.Duration(pause)}}
}

// convertRetry returns nil unless the middleware retries on status codes. Traefik's attempts include the first try, but Gateway API
// counts only the retries. They are capped at 8.
func retry(f framework.Field) *gatewayv1.HTTPRouteRetry {
	out := &gatewayv1.HTTPRouteRetry{Attempts: new(min(8, f.Get("attempts").Int()-1))}
	for _, text := range f.Get("status").Texts() {
		first, last, _ := strings.Cut(text, "-")
		from, _ := strconv.Atoi(first)
		to, _ := strconv.Atoi(cmp.Or(last, first))
		for code := max(400, from); code <= min(599, to); code++ {
			out.Codes = append(out.Codes, gatewayv1.HTTPRouteRetryStatusCode(code))
		}
	}
	if len(out.Codes) == 0 || *out.Attempts < 1 {
		f.Note("headgate tries other endpoints after a failed connection without being asked")
		return nil
	}
	if pause := f.Get("initialInterval").Duration(); pause > 0 {
		out.Backoff = framework.Duration(pause)
	}
	return out
}
