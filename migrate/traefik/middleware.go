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

// step is what one middleware does.
type step struct {
	from framework.Field
	// guards is set if it may refuse requests, which includes all that is not understood.
	guards bool
	policy *framework.Policy
	// asks is set if the policy shows the request to a server.
	asks bool
	// request and response are edits of headers. An empty value removes one.
	request, response []header
	// secure are further edits of responses over TLS.
	secure []header
	// identity names the headers that the policy sets for the backend.
	identity []string
	// only, if set, has the hosts that it admits.
	only  []string
	cors  *gatewayv1.HTTPCORSFilter
	retry *gatewayv1.HTTPRouteRetry
	*move
}

// admits reports whether the step lets all requests for these hosts pass. No host means any.
func (st *step) admits(hosts ...string) bool {
	return len(st.only) == 0 || len(hosts) > 0 && !slices.ContainsFunc(hosts, func(host string) bool { return !slices.Contains(st.only, host) })
}

type header struct{ name, value string }

// definition is a middleware of the cluster or of a file.
type definition struct {
	name, namespace string
	from, spec      framework.Field
}

// normalize makes the name under which Traefik knows an object.
func normalize(name string) string {
	return strings.Join(strings.FieldsFunc(name, func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsNumber(r) }), "-")
}

// scope is where a reference is written.
type scope struct {
	*installation
	// namespace is "" where only NAME@PROVIDER is understood.
	namespace string
	// file is set within the file provider.
	file bool
}

// find returns the object that a reference means, or closes at the field and returns nil.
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

func (t *translation) mayRefer(s scope, namespace string, at framework.Field) bool {
	may := namespace == s.namespace || s.allows("kubernetescrd", "allowcrossnamespace")
	if !may {
		at.Close("Traefik does not serve this, because it refers to namespace %s and allowCrossNamespace is off", namespace)
	}
	return may
}

// referenced reads a list of {name, namespace}, or of names.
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

// named reads names with commas between them, as in annotations and flags.
func (t *translation) named(in *installation, text string, at framework.Field) (steps []*step) {
	for _, name := range commaList(text) {
		steps = append(steps, t.middleware(scope{installation: in}, name, "", at, nil)...)
	}
	return steps
}

// middleware returns its steps, which are several for a chain. within names the chains that lead to it.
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
	case "chain":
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
	// A client may send the requests of one period at once, so that must hold its burst.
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

var failureRatio = regexp.MustCompile(`^(?:NetworkErrorRatio\(\)|ResponseCodeRatio\(500,600,0,600\))>=?(0?\.\d+)$`)

func breaker(f framework.Field) framework.Map {
	parts := failureRatio.FindStringSubmatch(strings.ReplaceAll(f.Get("expression").Text(), " ", ""))
	if parts == nil {
		f.Differs("headgate's breaker opens only by the share of failed requests; write breaker in an EdgePolicy")
		return nil
	}
	share, _ := strconv.ParseFloat(parts[1], 64) // the pattern has checked it
	pause := cmp.Or(f.Get("fallbackDuration").Duration(), 10*time.Second)
	f.Note("both broken connections and statuses from 500 on count as failures; an open breaker answers 503, and one trial request closes it")
	return framework.Map{"breaker": framework.Map{"failures": strconv.Itoa(max(1, int(math.Round(share*100)))) + "%", "pause": *framework.Duration(pause)}}
}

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
