package nginxinc

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
)

// This file converts the conditions and actions of a VirtualServer's routes into a Gateway API rule, which a location builds.
// A field that cannot be converted is reported with Close (the rule then rejects all requests), Differs (the rule behaves differently)
// or Note.

// addCondition adds a condition on a header, cookie, query parameter or method to the rule's match. As in nginx, a plain value is
// case-insensitive, "~" starts a regular expression, and "~*" starts a case-insensitive regular expression.
func (l *location) addCondition(field framework.Field) {
	m := &l.Matches[0]
	value := field.Get("value").Text()
	pattern := "(?i)" + regexp.QuoteMeta(value)
	if regex, is := strings.CutPrefix(value, "~"); is {
		rest, anyCase := strings.CutPrefix(regex, "*")
		flags := ""
		if anyCase {
			flags = "(?i)"
		}
		pattern = flags + ".*(?:" + rest + ").*"
	}
	header := func(name, pattern string) {
		if slices.ContainsFunc(m.Headers, func(h gatewayv1.HTTPHeaderMatch) bool { return strings.EqualFold(string(h.Name), name) }) {
			l.close(field, "a match has one condition for each header, and all cookies are in one; keep one of them")
			return
		}
		m.Headers = append(m.Headers, gatewayv1.HTTPHeaderMatch{Type: new(gatewayv1.HeaderMatchRegularExpression), Name: gatewayv1.HTTPHeaderName(name), Value: pattern})
	}
	switch {
	case value == "" || strings.HasPrefix(value, "!"):
		l.close(field, "Gateway API cannot match a value that is missing or negated; match the opposite, and swap the actions")
	case field.Get("header").Exists():
		header(field.Get("header").Text(), pattern)
	case field.Get("cookie").Exists() && !strings.HasPrefix(value, "~"):
		header("Cookie", `(.*;\s*)?`+regexp.QuoteMeta(field.Get("cookie").Text())+"="+pattern+"(;.*)?")
	case field.Get("argument").Exists():
		m.QueryParams = append(m.QueryParams, gatewayv1.HTTPQueryParamMatch{
			Type: new(gatewayv1.QueryParamMatchRegularExpression), Name: gatewayv1.HTTPHeaderName(field.Get("argument").Text()), Value: pattern,
		})
	case field.Get("variable").Text() == "$request_method" && !strings.HasPrefix(value, "~"):
		m.Method = new(gatewayv1.HTTPMethod(strings.ToUpper(value)))
	default:
		l.close(field, "a match can compare headers, cookies, arguments and the method; write one of these")
	}
}

// precedence orders matches with the same path as Gateway API does; the highest value wins. A method counts most, then the number of
// headers, then the number of query parameters.
func (l *location) rank() int {
	m := l.Matches[0]
	method := 0
	if m.Method != nil {
		method = 1
	}
	return method<<16 + len(m.Headers)<<8 + len(m.QueryParams)
}

// convertAction converts the action, or the weighted traffic splits, of a VirtualServer's route or match.
func (l *location) act(holder framework.Field) {
	action := holder.Get("action")
	splits := holder.Get("splits").Items()
	switch redirect, answer := action.Get("redirect"), action.Get("return"); {
	case redirect.Exists():
		l.redirect(redirect, redirect.Get("url").Text(), cmp.Or(redirect.Get("code").Int(), movedPermanently))
	case answer.Exists():
		l.respond(answer)
	case splits == nil:
		l.pass(action)
	}
	for _, split := range splits {
		// Convert each split on a copy of the location with an empty rule, so that its filters can be attached to its backend alone.
		own := *l
		own.Rule = &framework.Rule{}
		own.Matches = slices.Clone(l.Matches)
		if own.pass(split.Get("action")); own.BackendRefs != nil {
			own.BackendRefs[0].Filters, own.BackendRefs[0].Weight = own.Filters, framework.Weight(split, splits)
		}
		l.Matches = own.Matches
		l.BackendRefs = append(l.BackendRefs, own.BackendRefs...)
		l.From = append(l.From, own.From...)
		l.SessionPersistence = cmp.Or(l.SessionPersistence, own.SessionPersistence)
		l.Retry = cmp.Or(l.Retry, own.Retry)
		// Keep the settings that the split changed outside the rule, such as timeouts.
		own.Rule = l.Rule
		*l = own
	}
}

// redirectTarget splits a URL into scheme, host, port, path and the variable for the request's own path.
var redirectTarget = regexp.MustCompile(`^(?:(https?|\$\{?scheme\}?)://([a-z0-9.-]+|\$\{?host\}?)(?::(\d{1,5}))?)?(?:(/[^$]*)|(\$\{?request_uri\}?))?$`)

func (l *location) redirect(field framework.Field, url string, status int) {
	parts := redirectTarget.FindStringSubmatch(url)
	if parts == nil {
		field.Close("a redirect can keep the scheme, the host or the whole path, and has no other variables; write such a URL")
		return
	}
	to := &gatewayv1.HTTPRequestRedirectFilter{StatusCode: &status}
	if scheme := parts[1]; strings.HasPrefix(scheme, "http") {
		to.Scheme = &scheme
	}
	if host := parts[2]; host != "" && host[0] != '$' {
		to.Hostname = new(gatewayv1.PreciseHostname(host))
	}
	if port, err := strconv.Atoi(parts[3]); err == nil {
		to.Port = new(gatewayv1.PortNumber(port))
	}
	if path := cmp.Or(parts[4], "/"); parts[5] == "" {
		to.Path = framework.ReplacePath(path)
	}
	l.Filters = append(l.Filters, gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterRequestRedirect, RequestRedirect: to})
}

// addFixedResponse converts a "return" action into a policy that responds without calling a backend.
func (l *location) respond(field framework.Field) {
	// The controller writes the body into nginx.conf as a quoted string, so resolve the escape sequences as nginx would.
	body := strings.NewReplacer(`\n`, "\n", `\t`, "\t", `\"`, `"`, `\\`, `\`).Replace(field.Get("body").Text())
	if strings.Contains(body, "${") {
		field.Get("body").Differs("its variables are not filled in")
	}
	answer := framework.Map{"status": cmp.Or(field.Get("code").Int(), 200), "body": body}
	if kind := field.Get("type").Text(); kind != "" {
		answer["contentType"] = kind
	}
	for _, header := range field.Get("headers").Items() {
		l.addResponseHeader(header, header.Get("name").Text(), header.Get("value").Text())
	}
	l.check(field, l.of.Name+"-answer", framework.Map{"respond": answer})
}

// findUpstream looks up a name in spec.upstreams, and returns a backend reference and the upstream's definition. For an unknown name,
// it makes the rule fail closed and returns zero values.
func (l *location) upstream(name framework.Field) (gatewayv1.HTTPBackendRef, framework.Field) {
	for _, upstream := range l.of.Get("spec.upstreams").Items() {
		if upstream.Get("name").Text() == name.Text() {
			if subset := upstream.Get("subselector"); subset.Exists() {
				subset.Close("a backend is a whole Service; write a Service that selects these pods")
			}
			namespace, service := reference(l.of.Namespace, upstream.Get("service").Text())
			return l.Backend(namespace, service, upstream.Get("port").Int()), l.from(upstream)
		}
	}
	name.Close("it names no upstream; add one, or correct the name")
	return gatewayv1.HTTPBackendRef{}, framework.Field{}
}

// convertProxyAction converts a "pass" or "proxy" action, which sends requests to an upstream.
func (l *location) pass(action framework.Field) {
	proxy := action.Get("proxy")
	name := action.Get("pass")
	if proxy.Exists() {
		name = proxy.Get("upstream")
	}
	backend, upstream := l.upstream(name)
	if !upstream.Exists() {
		return
	}
	l.BackendRefs = append(l.BackendRefs, backend)
	l.readUpstream(backend, upstream)
	if target := proxy.Get("rewritePath"); target.Text() != "" && l.pattern != "" {
		l.rewrite(target, target.Text())
	} else if target.Text() != "" {
		l.replacePrefix(target.Text())
	}
	if passed := proxy.Get("requestHeaders.pass"); passed.Exists() && !passed.Bool() {
		passed.Close("a route cannot remove all headers of a request; remove single ones with RequestHeaderModifier")
	}
	for _, header := range proxy.Get("requestHeaders.set").Items() {
		l.setRequestHeader(header, header.Get("name").Text(), header.Get("value").Text())
	}
	for _, hidden := range proxy.Get("responseHeaders.hide").Texts() {
		framework.SetHeader(l.ResponseHeaders(), hidden, "")
	}
	for _, header := range proxy.Get("responseHeaders.add").Items() {
		header.Get("always").AcceptBool() // headgate always adds the header, even to error responses.
		l.addResponseHeader(header, header.Get("name").Text(), header.Get("value").Text())
	}
	for _, key := range []string{"responseHeaders.pass", "responseHeaders.ignore"} {
		if field := proxy.Get(key); field.Exists() {
			field.Differs("it is not converted")
		}
	}
}

// convertUpstream converts an upstream's protocol, load balancing, retries, limits, session cookie and health check.
func (l *location) readUpstream(backend gatewayv1.HTTPBackendRef, upstream framework.Field) {
	var tls, grpc framework.Field
	if field := upstream.Get("tls.enable"); field.Bool() {
		tls = field
	}
	if field := upstream.Get("type"); field.Text() == "grpc" {
		grpc = field
	}
	l.speak(backend, tls, grpc)
	l.balance(backend, upstream.Get)
	l.retry(func(rest string) framework.Field { return upstream.Get("next-upstream" + rest) })
	// Each pair is a field of the upstream and the nginx directive that it sets.
	for _, pair := range [][2]string{
		{"client-max-body-size", "client_max_body_size"}, {"read-timeout", "proxy_read_timeout"}, {"send-timeout", "proxy_send_timeout"}, {"buffer-size", "proxy_buffer_size"},
	} {
		l.tune(upstream.Get(pair[0]), pair[1], upstream.Get(pair[0]).Text())
	}
	for _, key := range []string{"connect-timeout", "keepalive", "buffering", "buffers", "busy-buffers-size", "client-body-buffer-size"} {
		if field := upstream.Get(key); field.Exists() {
			field.Note("headgate.yaml sets that for all routes")
		}
	}
	if cookie := upstream.Get("sessionCookie"); cookie.Get("enable").Bool() {
		lifetime, _ := parseTime(cookie.Get("expires").Text()) // A missing or invalid time results in a session cookie.
		l.keepSessions(cookie, lifetime)
	}
	if health := upstream.Get("healthCheck"); health.Get("enable").Bool() {
		scheme := "http"
		if tls.Exists() {
			scheme = "https"
		}
		l.annotate(health, backend, "health-check", scheme)
		l.annotate(health, backend, "health-check-path", cmp.Or(health.Get("path").Text(), "/"))
		l.annotate(health, backend, "health-check-interval", cmp.Or(timeText(health.Get("interval")), "5s"))
		l.annotate(health, backend, "health-check-fall", cmp.Or(health.Get("fails").Text(), "1"))
		l.annotate(health, backend, "health-check-rise", cmp.Or(health.Get("passes").Text(), "1"))
	}
}
