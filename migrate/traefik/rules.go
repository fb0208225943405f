package traefik

import (
	"reflect"
	"slices"
	"strconv"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
	"headgate/migrate/traefik/rule"
)

// This file converts a Traefik router and its middlewares into the rules of an HTTPRoute. One router may need several rules.
//
// A rule's From lists the fields of the input manifests from which it was converted. From[0] is the router's field, and the middlewares
// follow.

func (t *translation) addRule(route *framework.Route, claim rule.Claim[target], scheme string) {
	handler := claim.Target
	routeRule := &framework.Rule{From: []framework.Field{handler.from}}
	routeRule.BackendRefs = handler.service.backends
	routeRule.Filters = slices.Clone(handler.service.mirrors)
	if session := handler.service.session; session != nil {
		routeRule.SetSession(*session)
	}
	if handler.allowedClients != "" || handler.deniedClients != "" {
		routeRule.Policies = append(routeRule.Policies, t.clientIPPolicy(handler))
	}
	// A "headers" middleware can limit the hostnames with allowedHosts. Traefik returns 500 for other hosts, and so does a rule without
	// backends.
	for _, middleware := range handler.steps {
		switch {
		case middleware.allowsHosts(claim.Host.Name):
		case claim.Host.IsExact():
			routeRule.BackendRefs, routeRule.Filters = nil, nil
			handler.from.Note("%s gets 500 as before, because allowedHosts of a middleware does not list it", claim.Host.Name)
		default: // The rule has a wildcard or no hostname, so some of its hosts may be allowed and others not. A rule cannot express that.
			handler.from.FailClosed("allowedHosts of its middleware does not list the host")
		}
	}

	replacesPrefix := applySteps(routeRule, handler.steps, branch{Match: claim.Match, effect: handler.effect}, scheme)
	for _, existing := range route.Rules {
		// A rule that replaces a prefix may have only one match, so it is never merged with another rule.
		if !replacesPrefix && equalExceptForMatches(*routeRule, *existing) {
			existing.Matches = append(existing.Matches, claim.ToGatewayAPI())
			return
		}
	}
	routeRule.Matches = []gatewayv1.HTTPRouteMatch{claim.ToGatewayAPI()}
	route.Rules = append(route.Rules, routeRule)
}

func equalExceptForMatches(a, b framework.Rule) bool {
	a.Matches, b.Matches = nil, nil
	return reflect.DeepEqual(a, b)
}

// clientIPPolicy converts Traefik's ClientIP matcher into an allow or deny list, because Gateway API cannot match on the client IP.
func (t *translation) clientIPPolicy(handler target) *framework.Policy {
	clients := framework.Map{}
	if handler.allowedClients != "" {
		clients["allow"] = toCIDRs(commaList(handler.allowedClients))
	}
	if handler.deniedClients != "" {
		clients["deny"] = toCIDRs(commaList(handler.deniedClients))
	}
	matchField := handler.from.Get("match")
	t.connectionIPChecks = append(t.connectionIPChecks, matchField)
	matchField.Differs("clients that ClientIP does not match get 403, instead of falling through to another route")
	return t.Policy(handler.from, handler.source.Name+"-clients", framework.Map{"clients": clients})
}

// pathModifier returns the path change for a branch's filter, or nil if the path is unchanged. convertible is false if no filter can
// express the change. That happens if the match is a regular expression and a prefix must be replaced.
func (b branch) pathModifier() (_ *gatewayv1.HTTPPathModifier, convertible bool) {
	kind, matchedPath := b.Match.Path.ToGatewayAPI()
	replacement := b.effect.path
	switch {
	case !b.replacesWholePath && replacement == b.oldPrefix:
		return nil, true
	case b.replacesWholePath || kind == rule.Exact:
		newPath := b.applyTo(matchedPath).path
		return &gatewayv1.HTTPPathModifier{Type: gatewayv1.FullPathHTTPPathModifier, ReplaceFullPath: &newPath}, true
	case kind == rule.SegmentPrefix:
		matchedPrefix := strings.TrimSuffix(matchedPath, "/") + "/"
		prefix := strings.TrimSuffix(b.applyTo(matchedPrefix).path, "/")
		return &gatewayv1.HTTPPathModifier{Type: gatewayv1.PrefixMatchHTTPPathModifier, ReplacePrefixMatch: new(withLeadingSlash(prefix))}, true
	}
	return nil, false
}

// applySteps adds the policies and filters of converted middlewares to a rule. It reports whether the rule replaces a path prefix, in
// which case Gateway API allows it only one match.
func applySteps(routeRule *framework.Rule, steps []*step, b branch, scheme string) (replacesPrefix bool) {
	pathChange, convertible := b.pathModifier()
	redirects := b.redirectCode != 0
	if redirects {
		// The request reaches neither the later steps nor a backend.
		steps = steps[:b.redirectStep+1]
		routeRule.BackendRefs = nil
		routeRule.Filters = nil
		routeRule.SessionPersistence, routeRule.Session = nil, framework.Session{}
	}
	rewritesPath := pathChange != nil && !redirects
	isRewrite := func(st *step) bool { return st.urlTransform != nil && st.isRewrite }
	routerField := routeRule.From[0]
	var requestHeaderEdits []header
	for i, middleware := range steps {
		// Traefik shows an authentication server the request as the earlier middlewares have changed it, but headgate shows it the original
		// request. A different path could change the server's decision, so the rule fails closed. Different headers only make it differ.
		if middleware.callsAuthServer && rewritesPath && slices.ContainsFunc(steps[:i], isRewrite) {
			routerField.FailClosed(
				"its authentication server would see the path before it is rewritten; put forwardAuth first, and convert again")
		} else if middleware.callsAuthServer && len(requestHeaderEdits) > 0 {
			routerField.Differs("the authentication server gets the request headers before the other middlewares change them")
		}
		routeRule.From = append(routeRule.From, middleware.from)
		requestHeaderEdits = append(requestHeaderEdits, middleware.requestHeaders...)
		// If this middleware passes the user's identity in a header such as X-User, it overwrites any earlier edit of that header.
		requestHeaderEdits = withoutHeaders(requestHeaderEdits, middleware.identityHeaders)
		// A rule that redirects needs only the policies that restrict access. Others, such as compression, would have nothing to do.
		needsPolicy := !redirects || middleware.restrictsAccess
		if middleware.policy != nil && needsPolicy && !slices.Contains(routeRule.Policies, middleware.policy) {
			routeRule.Policies = append(routeRule.Policies, middleware.policy)
		}
		if redirects {
			continue
		}
		if middleware.cors != nil && !routeRule.HasFilter(gatewayv1.HTTPRouteFilterCORS) {
			routeRule.Filters = append(routeRule.Filters, gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterCORS, CORS: middleware.cors})
		}
		if middleware.retry != nil {
			routeRule.Retry = middleware.retry
		}
	}
	applyHeaderEdits(routeRule.ResponseHeaders, responseHeaderEdits(steps, scheme))
	switch {
	case !convertible:
		routeRule.BackendRefs = nil
		// A router has no field "rewrite". The key is made up, and only gives the finding a position below the router.
		routerField.Key("rewrite").
			Differs(
				"a prefix cannot be replaced in a path that a regular expression matches, so paths that only a regular expression can match get 500")
	case redirects:
		routeRule.Filters = append(routeRule.Filters, b.redirectFilter(pathChange))
	default:
		if b.strippedPrefix != "" {
			requestHeaderEdits = append(requestHeaderEdits, header{"X-Forwarded-Prefix", b.strippedPrefix})
		}
		applyHeaderEdits(routeRule.RequestHeaders, requestHeaderEdits)
		if pathChange != nil {
			routeRule.Rewrite().Path = pathChange
		}
	}
	return pathChange != nil && pathChange.ReplacePrefixMatch != nil
}

// Responses pass the middlewares in reverse order, so an earlier middleware overrides a later one.
func responseHeaderEdits(steps []*step, scheme string) (edits []header) {
	for _, middleware := range slices.Backward(steps) {
		edits = append(edits, middleware.responseHeaders...)
		if scheme == "https" {
			edits = append(edits, middleware.tlsResponseHeaders...)
		}
	}
	return edits
}

func withoutHeaders(edits []header, names []string) []header {
	return slices.DeleteFunc(edits, func(h header) bool {
		return slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, h.name) })
	})
}

func (b branch) redirectFilter(path *gatewayv1.HTTPPathModifier) gatewayv1.HTTPRouteFilter {
	redirect := &gatewayv1.HTTPRequestRedirectFilter{Scheme: &b.scheme, Path: path, StatusCode: &b.redirectCode}
	if b.host != "" {
		redirect.Hostname = new(gatewayv1.PreciseHostname(b.host))
	}
	if port, err := strconv.Atoi(b.port); err == nil {
		redirect.Port = new(gatewayv1.PortNumber(port))
	}
	return gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterRequestRedirect, RequestRedirect: redirect}
}
