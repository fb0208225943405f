package nginxinc

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
)

// As in nginx, a plain value is case-insensitive, "~" starts a regular expression, and "~*" starts a case-insensitive one. nginx matches a
// regular expression anywhere in the value, but Gateway API must match all of it, so "~beta" becomes ".*(?:beta).*".
func conditionPattern(value string) string {
	if regex, found := strings.CutPrefix(value, "~*"); found {
		return "(?i).*(?:" + regex + ").*"
	}
	if regex, found := strings.CutPrefix(value, "~"); found {
		return ".*(?:" + regex + ").*"
	}
	return "(?i)" + regexp.QuoteMeta(value)
}

func (l *location) addCondition(field framework.Field) {
	match := &l.Matches[0]
	value := field.Get("value").Text()
	pattern := conditionPattern(value)
	isRegex := strings.HasPrefix(value, "~")
	matchHeader := func(name, pattern string) {
		if slices.ContainsFunc(match.Headers, func(h gatewayv1.HTTPHeaderMatch) bool { return strings.EqualFold(string(h.Name), name) }) {
			l.failClosed(field,
				"a match can have only one condition per header, and all cookies share one header; keep only one of these conditions")
			return
		}
		match.Headers = append(match.Headers, gatewayv1.HTTPHeaderMatch{
			Type: new(gatewayv1.HeaderMatchRegularExpression), Name: gatewayv1.HTTPHeaderName(name), Value: pattern,
		})
	}
	switch {
	case value == "" || strings.HasPrefix(value, "!"):
		l.failClosed(field, "Gateway API cannot match a value that is missing or negated; match the opposite, and swap the actions")
	case field.Get("header").Exists():
		matchHeader(field.Get("header").Text(), pattern)
	case field.Get("cookie").Exists() && !isRegex:
		// Match name=value anywhere in a header such as "a=1; name=value; b=2".
		matchHeader("Cookie", `(.*;\s*)?`+regexp.QuoteMeta(field.Get("cookie").Text())+"="+pattern+"(;.*)?")
	case field.Get("argument").Exists():
		match.QueryParams = append(match.QueryParams, gatewayv1.HTTPQueryParamMatch{
			Type: new(gatewayv1.QueryParamMatchRegularExpression), Name: gatewayv1.HTTPHeaderName(field.Get("argument").Text()), Value: pattern,
		})
	case field.Get("variable").Text() == "$request_method" && !isRegex:
		match.Method = new(gatewayv1.HTTPMethod(strings.ToUpper(value)))
	default:
		l.failClosed(field, "only headers, cookies, query arguments and the method can be matched; use one of these")
	}
}

// precedence returns a rank that orders matches with the same path as Gateway API does, where the highest rank wins.
func (l *location) precedence() int {
	m := l.Matches[0]
	methodRank := 0
	if m.Method != nil {
		methodRank = 1
	}
	// Give each criterion its own byte of the result, so that it outweighs all later ones.
	return methodRank<<16 + len(m.Headers)<<8 + len(m.QueryParams)
}

func (l *location) convertAction(routeOrMatch framework.Field) {
	action := routeOrMatch.Get("action")
	splits := routeOrMatch.Get("splits").Items()
	redirect := action.Get("redirect")
	fixedResponse := action.Get("return")
	switch {
	case redirect.Exists():
		l.addRedirect(redirect, redirect.Get("url").Text(), cmp.Or(redirect.Get("code").Int(), statusMovedPermanently))
	case fixedResponse.Exists():
		l.addFixedResponse(fixedResponse)
	case splits == nil:
		l.convertProxyAction(action)
	}
	for _, split := range splits {
		l.addSplit(split, splits)
	}
}

// The split's filters, such as a rewrite, must apply to that backend alone, but convertProxyAction writes them into l.Rule. So addSplit
// temporarily replaces l.Rule with a scratch rule, and afterwards moves the results to the backend and to the real rule.
func (l *location) addSplit(split framework.Field, allSplits []framework.Field) {
	realRule := l.Rule
	scratch := &framework.Rule{}
	scratch.Matches = slices.Clone(realRule.Matches)
	l.Rule = scratch
	l.convertProxyAction(split.Get("action"))
	l.Rule = realRule

	if scratch.BackendRefs != nil {
		backend := &scratch.BackendRefs[0]
		backend.Filters = scratch.Filters
		backend.Weight = framework.Weight(split, allSplits)
	}
	realRule.Matches = scratch.Matches // Converting a rewrite can change the match, for example from `/app/(.*)` to the prefix /app.
	realRule.BackendRefs = append(realRule.BackendRefs, scratch.BackendRefs...)
	realRule.From = append(realRule.From, scratch.From...)
	if realRule.SessionPersistence == nil && scratch.SessionPersistence != nil {
		realRule.SetSession(scratch.Session)
	}
	realRule.Retry = cmp.Or(realRule.Retry, scratch.Retry)
}

// redirectTarget splits a URL such as "https://shop.test:8443/new" or "${scheme}://${host}${request_uri}". Its five groups are the
// scheme, the host, the port, a literal path, and the variable for the request's own path.
var redirectTarget = lazyregexp.New(`^` +
	`(?:(https?|\$\{?scheme\}?)://([a-z0-9.-]+|\$\{?host\}?)(?::(\d{1,5}))?)?` + // optional: scheme://host:port
	`(?:(/[^$]*)|(\$\{?request_uri\}?))?$`) // optional: a path without variables, or $request_uri

// If the scheme, host or path is a variable, it is left unset, so the request's value is kept.
func (l *location) addRedirect(field framework.Field, url string, status int) {
	parts := redirectTarget.FindStringSubmatch(url)
	if parts == nil {
		field.FailClosed(
			"a redirect can reuse the request's scheme, host or whole path, but supports no other variables; remove them from the URL")
		return
	}
	scheme, host, portText, path, requestURIVariable := parts[1], parts[2], parts[3], parts[4], parts[5]
	filter := &gatewayv1.HTTPRequestRedirectFilter{StatusCode: &status}
	if strings.HasPrefix(scheme, "http") {
		filter.Scheme = &scheme
	}
	if host != "" && host[0] != '$' {
		filter.Hostname = new(gatewayv1.PreciseHostname(host))
	}
	if port, err := strconv.Atoi(portText); err == nil {
		filter.Port = new(gatewayv1.PortNumber(port))
	}
	if requestURIVariable == "" {
		filter.Path = framework.RedirectPath(path)
	}
	l.Filters = append(l.Filters, gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterRequestRedirect, RequestRedirect: filter})
}

func (l *location) addFixedResponse(field framework.Field) {
	// The controller writes the body into nginx.conf as a quoted string, so resolve the escape sequences as nginx would.
	body := strings.NewReplacer(`\n`, "\n", `\t`, "\t", `\"`, `"`, `\\`, `\`).Replace(field.Get("body").Text())
	if strings.Contains(body, "${") {
		field.Get("body").Differs("headgate does not substitute the variables in this text")
	}
	response := framework.Map{"status": cmp.Or(field.Get("code").Int(), 200), "body": body}
	if contentType := field.Get("type").Text(); contentType != "" {
		response["contentType"] = contentType
	}
	for _, header := range field.Get("headers").Items() {
		l.addResponseHeader(header, header.Get("name").Text(), header.Get("value").Text())
	}
	l.addPolicy(field, l.source.Name+"-answer", framework.Map{"respond": response})
}

func (l *location) findUpstream(name framework.Field) (gatewayv1.HTTPBackendRef, framework.Field) {
	for _, upstream := range l.source.Get("spec.upstreams").Items() {
		if upstream.Get("name").Text() == name.Text() {
			if subset := upstream.Get("subselector"); subset.Exists() {
				subset.FailClosed("headgate cannot route to a subset of a Service's pods; create a Service that selects only these pods")
			}
			namespace, service := parseReference(l.source.Namespace, upstream.Get("service").Text())
			backend := l.Backend(namespace, service, upstream.Get("port").Int())
			l.dependOn(upstream)
			return backend, upstream
		}
	}
	name.FailClosed("no upstream has this name; add one, or correct the name")
	return gatewayv1.HTTPBackendRef{}, framework.Field{}
}

func (l *location) convertProxyAction(action framework.Field) {
	proxy := action.Get("proxy")
	upstreamName := action.Get("pass")
	if proxy.Exists() {
		upstreamName = proxy.Get("upstream")
	}
	backend, upstream := l.findUpstream(upstreamName)
	if !upstream.Exists() {
		return
	}
	l.BackendRefs = append(l.BackendRefs, backend)
	l.convertUpstream(backend, upstream)
	if target := proxy.Get("rewritePath"); target.Text() != "" {
		if l.pattern != "" {
			l.rewritePath(target, target.Text())
		} else {
			l.replacePrefix(target.Text())
		}
	}
	if passed := proxy.Get("requestHeaders.pass"); passed.Exists() && !passed.Bool() {
		passed.FailClosed("a route cannot remove all request headers at once; remove them by name with a RequestHeaderModifier")
	}
	for _, header := range proxy.Get("requestHeaders.set").Items() {
		l.setRequestHeader(header, header.Get("name").Text(), header.Get("value").Text())
	}
	for _, hidden := range proxy.Get("responseHeaders.hide").Texts() {
		framework.SetHeader(l.ResponseHeaders(), hidden, "")
	}
	for _, header := range proxy.Get("responseHeaders.add").Items() {
		if !header.Get("always").Bool() {
			reportHeaderOnErrors(header, header.Get("name").Text())
		}
		l.addResponseHeader(header, header.Get("name").Text(), header.Get("value").Text())
	}
	for _, key := range []string{"responseHeaders.pass", "responseHeaders.ignore"} {
		if field := proxy.Get(key); field.Exists() {
			field.Differs("it is not converted")
		}
	}
}

func (l *location) convertUpstream(backend gatewayv1.HTTPBackendRef, upstream framework.Field) {
	var tls, grpc framework.Field
	if field := upstream.Get("tls.enable"); field.Bool() {
		tls = field
	}
	if field := upstream.Get("type"); field.Text() == "grpc" {
		grpc = field
	}
	l.setBackendProtocol(backend, tls, grpc)
	l.convertLoadBalancing(backend, upstream.Get)
	l.convertRetries(func(suffix string) framework.Field { return upstream.Get("next-upstream" + suffix) })
	for _, setting := range []struct{ key, directive string }{
		{"client-max-body-size", "client_max_body_size"}, {"read-timeout", "proxy_read_timeout"}, {"send-timeout", "proxy_send_timeout"},
		{"buffer-size", "proxy_buffer_size"},
	} {
		field := upstream.Get(setting.key)
		l.applyProxySetting(field, setting.directive, field.Text())
	}
	for _, key := range []string{"connect-timeout", "keepalive", "buffering", "buffers", "busy-buffers-size", "client-body-buffer-size"} {
		if field := upstream.Get(key); field.Exists() {
			field.Note("this setting is left out; in headgate, it is set for all routes in headgate.yaml")
		}
	}
	if cookie := upstream.Get("sessionCookie"); cookie.Get("enable").Bool() {
		l.enableStickySessions(cookie, func(key string) string { return cookie.Get(key).Text() })
	}
	if health := upstream.Get("healthCheck"); health.Get("enable").Bool() {
		scheme := "http"
		if tls.Exists() {
			scheme = "https"
		}
		// headgate configures health checks with annotations on the Service, such as headgate.io/health-check-path. Where the input omits a
		// setting, write the controller's default.
		l.annotateBackend(health, backend, "health-check", scheme)
		l.annotateBackend(health, backend, "health-check-path", cmp.Or(health.Get("path").Text(), "/"))
		l.annotateBackend(health, backend, "health-check-interval", cmp.Or(timeText(health.Get("interval")), "5s"))
		l.annotateBackend(health, backend, "health-check-fall", cmp.Or(health.Get("fails").Text(), "1"))
		l.annotateBackend(health, backend, "health-check-rise", cmp.Or(health.Get("passes").Text(), "1"))
	}
}
