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

// addRule adds a Gateway API rule for a claim. A claim pairs a request match with the Traefik router that handles those requests. If
// the route already has an otherwise identical rule, only the match is added to that rule.
func (t *translation) addRule(route *framework.Route, c rule.Claim[target], scheme string) {
	to := c.Target
	out := &framework.Rule{From: []framework.Field{to.router.from}}
	out.BackendRefs = to.service.backends
	out.Filters = slices.Clone(to.service.mirrors)
	out.SessionPersistence = to.service.session
	// Gateway API cannot match on the client IP, so Traefik's ClientIP matcher becomes an allow or deny list.
	if to.clients+to.refused != "" {
		clients := framework.Map{}
		for key, list := range map[string]string{"allow": to.clients, "deny": to.refused} {
			if list != "" {
				clients[key] = networks(commaList(list))
			}
		}
		t.checksOfPeer = append(t.checksOfPeer, to.router.from.Get("match"))
		to.router.from.Get("match").Differs("clients that ClientIP does not match get 403, and no other route")
		out.Policies = append(out.Policies, t.Policy(to.router.from, to.source.Name+"-clients", framework.Map{"clients": clients}))
	}
	for _, st := range to.steps {
		switch {
		case st.admits(c.Host.Name):
		case c.Host.IsExact():
			out.BackendRefs, out.Filters = nil, nil
			to.router.from.Note("%s gets 500 as before, because allowedHosts of a middleware does not list it", c.Host.Name)
		default:
			to.router.from.Close("allowedHosts of its middleware does not list the host")
		}
	}
	byPrefix := apply(out, to.steps, branch{c.Match, to.effect}, scheme)
	for _, known := range route.Rules {
		// Borrow the existing matches, so that the comparison ignores them.
		if out.Matches = known.Matches; !byPrefix && reflect.DeepEqual(out, known) {
			known.Matches = append(known.Matches, c.Written())
			return
		}
	}
	out.Matches = []gatewayv1.HTTPRouteMatch{c.Written()}
	route.Rules = append(route.Rules, out)
}

// pathModifier returns the path change for a branch, which is a match together with the rewrite or redirect that applies to it. The
// modifier is nil if the path is unchanged. The second result is false if no filter can express the change.
func (b branch) newPath() (*gatewayv1.HTTPPathModifier, bool) {
	switch kind, path := b.Path.Written(); {
	case !b.whole && b.path == b.from:
		return nil, true
	case b.whole || kind == rule.Exact:
		return &gatewayv1.HTTPPathModifier{Type: gatewayv1.FullPathHTTPPathModifier, ReplaceFullPath: new(b.on(path).path)}, true
	case kind == rule.Element: // a Gateway API PathPrefix
		prefix := strings.TrimSuffix(b.on(strings.TrimSuffix(path, "/")+"/").path, "/")
		return &gatewayv1.HTTPPathModifier{Type: gatewayv1.PrefixMatchHTTPPathModifier, ReplacePrefixMatch: new(rooted(prefix))}, true
	}
	return nil, false
}

// applySteps adds the policies and filters of converted middlewares to a rule. It reports whether the rule replaces a path prefix, in
// which case Gateway API allows it only one match.
func apply(out *framework.Rule, steps []*step, b branch, scheme string) bool {
	path, possible := b.newPath()
	if b.status != 0 {
		// The request is redirected, so it reaches neither the later middlewares nor a backend.
		steps = steps[:b.stop+1]
		out.BackendRefs = nil
		out.Filters = nil
		out.SessionPersistence = nil
	}
	var request, response []header
	for i, st := range steps {
		if st.asks && path != nil && b.status == 0 && slices.ContainsFunc(steps[:i], func(earlier *step) bool { return earlier.move != nil && earlier.rewrites }) {
			out.From[0].Close("its authentication server would judge the path before it is rewritten; put forwardAuth first, and convert again")
		} else if st.asks && len(request) > 0 {
			out.From[0].Note("its authentication server gets the headers before they are changed")
		}
		if out.From = append(out.From, st.from); scheme == "https" {
			response = slices.Concat(st.secure, response)
		}
		// Responses pass the middlewares in reverse order, so an earlier middleware overrides a later one.
		response = slices.Concat(st.response, response)
		// Drop edits of the headers in which this middleware's policy passes the user's identity to the backend.
		request = slices.DeleteFunc(append(request, st.request...), func(h header) bool {
			return slices.ContainsFunc(st.identity, func(name string) bool { return strings.EqualFold(name, h.name) })
		})
		if st.policy != nil && (b.status == 0 || st.guards) && !slices.Contains(out.Policies, st.policy) {
			out.Policies = append(out.Policies, st.policy)
		}
		if b.status != 0 {
			continue
		}
		if st.cors != nil && !out.Has(gatewayv1.HTTPRouteFilterCORS) {
			out.Filters = append(out.Filters, gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterCORS, CORS: st.cors})
		}
		if st.retry != nil {
			out.Retry = st.retry
		}
	}
	edit(out.ResponseHeaders, response)
	switch {
	case !possible:
		out.BackendRefs = nil
		out.From[0].Key("rewrite").Differs("the prefix of a regular expression cannot be replaced, so the paths that only a regular expression can match get 500")
	case b.status != 0:
		out.Filters = append(out.Filters, b.redirectFilter(path))
	default:
		if b.stripped != "" {
			request = append(request, header{"X-Forwarded-Prefix", b.stripped})
		}
		if edit(out.RequestHeaders, request); path != nil {
			out.Rewrite().Path = path
		}
	}
	return path != nil && path.ReplacePrefixMatch != nil
}

func (b branch) redirectFilter(path *gatewayv1.HTTPPathModifier) gatewayv1.HTTPRouteFilter {
	to := &gatewayv1.HTTPRequestRedirectFilter{Scheme: &b.scheme, Path: path, StatusCode: &b.status}
	if b.host != "" {
		to.Hostname = new(gatewayv1.PreciseHostname(b.host))
	}
	if port, err := strconv.Atoi(b.port); err == nil {
		to.Port = new(gatewayv1.PortNumber(port))
	}
	return gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterRequestRedirect, RequestRedirect: to}
}
