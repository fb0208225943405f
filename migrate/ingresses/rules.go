package ingresses

import (
	"cmp"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/filter/redirect"
	"headgate/gateway/model"
	"headgate/migrate/framework"
)

const requestURI = "${request_uri}"

var (
	// prefixPattern finds the regular expressions that people write for a prefix, such as /api(/|$)(.*).
	prefixPattern = regexp.MustCompile(`^((?:/[\w.~-]+)*)(/?|\(/\|\$\)\(\.\*\)|/\??\(\.\*\)|\(/?\.\*\)|/?\.\*)$`)
	// unmatchable paths are refused by the CRD, and no request has them once it is normalised.
	unmatchable = regexp.MustCompile(`//|/\.\.?(/|$)`)
	redirectURL = regexp.MustCompile(`^(?:(?:(https?)|\$\{scheme\})://(?:([a-z0-9.-]+)|\$\{host\})(?::(\d{1,5}))?)?(\$\{request_uri\}|/[^$?#]*|)$`)
)

func withoutSlash(p string) string { return cmp.Or(strings.TrimRight(p, "/"), "/") }

func encoded(p string) string { return (&url.URL{Path: p}).EscapedPath() }

// rules translates a path. Its own rule is the last, behind those of canaries.
func (t *translation) rules(h *host, p path) (rules []*framework.Rule) {
	match := t.match(p)
	if *match.Type != gatewayv1.PathMatchRegularExpression && unmatchable.MatchString(*match.Value) {
		report(&t.Notes, p.of, "path %s is left out: no request matches it", p.Value)
		return nil
	}
	rule := gatewayv1.HTTPRouteRule{Matches: []gatewayv1.HTTPRouteMatch{{Path: match}}, Filters: t.cors(p)}
	var closed string
	var policies []*framework.Policy
	if to, found := model.FilterOf[redirect.Filter](p.Filters.List); found {
		closed = t.redirect(p, to, &rule) // it comes before access control
	} else {
		closed = cmp.Or(t.access[p.of].unconverted(p), h.closed, t.forward(h, p, &rule))
		policies = t.policies(p.of)
	}
	if closed != "" {
		report(&t.Closed, p.of, "%s%s: %s", string(h.name), p.Value, closed)
		return []*framework.Rule{{HTTPRouteRule: rule, Policies: policies, From: []framework.Field{t.closeRule(p.of, closed)}}}
	}
	for _, one := range t.withCanaries(h, p, rule) {
		rules = append(rules, &framework.Rule{HTTPRouteRule: one, Policies: policies})
	}
	return rules
}

func (t *translation) match(p path) *gatewayv1.HTTPPathMatch {
	kind, value := gatewayv1.PathMatchPathPrefix, encoded(withoutSlash(p.Value))
	switch parts := prefixPattern.FindStringSubmatch(p.Value); {
	case p.Exact && (!p.Regex || p.Plain()):
		kind, value = gatewayv1.PathMatchExact, encoded(p.Value)
	case !p.Regex:
	case parts != nil:
		value = withoutSlash(parts[1])
		report(&t.Notes, p.of, "path %s becomes the prefix %s, which compares whole elements and is case-sensitive", p.Value, value)
	default:
		kind = gatewayv1.PathMatchRegularExpression
		value = "(?i)(?:" + p.Value + ").*"
		report(&t.Notes, p.of, "path %s stays a regular expression, which now goes before longer prefixes", p.Value)
	}
	return &gatewayv1.HTTPPathMatch{Type: &kind, Value: &value}
}

// redirect adds the filter to a rule, or says why it cannot.
func (t *translation) redirect(p path, r redirect.Filter, rule *gatewayv1.HTTPRouteRule) (closed string) {
	parts := redirectURL.FindStringSubmatch(string(r.To))
	if parts == nil || !slices.Contains([]int{301, 302, 303, 307, 308}, r.Status) {
		return "a RequestRedirect cannot have the status, query or variables of its redirect"
	}
	port, _ := strconv.ParseUint(parts[3], 10, 16) // 0 without one
	f := &gatewayv1.HTTPRequestRedirectFilter{
		Scheme: unlessZero(parts[1]), Hostname: unlessZero(gatewayv1.PreciseHostname(parts[2])), Port: unlessZero(gatewayv1.PortNumber(port)), StatusCode: &r.Status,
	}
	if parts[4] != requestURI {
		f.Path = &gatewayv1.HTTPPathModifier{Type: gatewayv1.FullPathHTTPPathModifier, ReplaceFullPath: new(cmp.Or(parts[4], "/"))}
		report(&t.Notes, p.of, "the redirect to %s keeps the query of the request", r.To)
	}
	rule.Filters = append(rule.Filters, gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterRequestRedirect, RequestRedirect: f})
	return ""
}

// forward adds the backend and the filters on the way to it, and says why the rule must be closed.
func (t *translation) forward(h *host, p path, rule *gatewayv1.HTTPRouteRule) (closed string) {
	backend, closed := t.backend(p)
	if closed != "" {
		return closed
	}
	if h.passed == nil { // a policy would also apply to the TLSRoute
		t.secure(p)
	}
	t.noteRequestBodies(p)
	rule.BackendRefs, rule.SessionPersistence = []gatewayv1.HTTPBackendRef{backend}, t.session(p)
	rule.Filters = slices.Concat(rule.Filters, t.mirror(p), t.headers(p))
	var rewrite gatewayv1.HTTPURLRewriteFilter
	if p.Regex && p.Filters.Rewrite.Text != "" {
		if rewrite.Path = newPath(p); rewrite.Path == nil {
			closed = "its rewrite-target replaces neither a prefix nor the whole path"
		}
	}
	fields := map[claim.PeerHostField]string{
		claim.RequestHost: cmp.Or(string(h.name), "*"), claim.RouteNamespace: p.of.Meta.Namespace, claim.RouteName: p.of.Meta.Name,
		claim.RouteService: p.Backend.Service, claim.RoutePort: p.Backend.Port(),
	}
	name := p.Settings.PeerHost.Text(func(f claim.PeerHostField) string { return fields[f] })
	if strings.ContainsAny(name, ":*_") {
		closed = "its upstream-vhost is not a plain host name"
	} else {
		rewrite.Hostname = unlessZero(gatewayv1.PreciseHostname(strings.ToLower(name)))
	}
	if f := unlessZero(rewrite); f != nil {
		rule.Filters = append(rule.Filters, gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterURLRewrite, URLRewrite: f})
	}
	return closed
}

// newPath translates rewrite-target, or gives nil.
func newPath(p path) *gatewayv1.HTTPPathModifier {
	target := p.Filters.Rewrite
	if target.Origin != "" || strings.Contains(target.Text, "?") {
		return nil
	}
	start, group, hasGroup := strings.Cut("/"+strings.TrimPrefix(target.Text, "/"), "$")
	if !hasGroup {
		return &gatewayv1.HTTPPathModifier{Type: gatewayv1.FullPathHTTPPathModifier, ReplaceFullPath: new(encoded(start))}
	}
	parts := prefixPattern.FindStringSubmatch(p.Value)
	if parts == nil || group != strconv.Itoa(strings.Count(parts[2], "(")) {
		return nil
	}
	// Either the group or the target must bring the slash.
	if inGroup := parts[2] == "(.*)" || parts[2] == "(/.*)"; !inGroup && !strings.HasSuffix(start, "/") {
		return nil
	}
	return &gatewayv1.HTTPPathModifier{Type: gatewayv1.PrefixMatchHTTPPathModifier, ReplacePrefixMatch: new(encoded(withoutSlash(start)))}
}
