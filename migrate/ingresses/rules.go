package ingresses

import (
	"cmp"
	"net/url"
	"slices"
	"strconv"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/filter/redirect"
	"headgate/gateway/model"
	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
)

// requestURI is the nginx variable $request_uri, as it appears in a parsed redirect target.
const requestURI = "${request_uri}"

var (
	// prefixPattern matches the regexes that are commonly written for a prefix, such as /api(/|$)(.*). Group 1 is the prefix, and group 2
	// the rest.
	prefixPattern = lazyregexp.New(`^((?:/[\w.~-]+)*)(` +
		`/?|` + // /api and /api/
		`\(/\|\$\)\(\.\*\)|` + // /api(/|$)(.*)
		`/\??\(\.\*\)|` + // /api/(.*) and /api/?(.*)
		`\(/?\.\*\)|` + // /api(.*) and /api(/.*)
		`/?\.\*` + // /api.* and /api/.*
		`)$`)
	// unmatchable matches paths with "//", "." or "..". Gateway API rejects them, and no normalized request has them.
	unmatchable = lazyregexp.New(`//|/\.\.?(/|$)`)
	// redirectURL splits a redirect target, such as https://a.test:8443/new, into four groups. Any of them may be empty.
	redirectURL = lazyregexp.New(`^(?:` +
		`(?:(https?)|\$\{scheme\})://` + // 1: the scheme; empty for ${scheme}
		`(?:([a-z0-9.-]+)|\$\{host\})` + // 2: the host; empty for ${host}
		`(?::(\d{1,5}))?` + // 3: the port
		`)?` +
		`(\$\{request_uri\}|/[^$?#]*|)$`) // 4: ${request_uri}, or a path without variables and query
)

func trimTrailingSlashes(p string) string { return cmp.Or(strings.TrimRight(p, "/"), "/") }

func escapePath(p string) string { return (&url.URL{Path: p}).EscapedPath() }

// The rules for the path's canaries come first, and its own rule last.
func (t *translation) convertPath(h *host, p path) []*framework.Rule {
	match := t.convertMatch(p)
	if *match.Type != gatewayv1.PathMatchRegularExpression && unmatchable.MatchString(*match.Value) {
		addFinding(&t.Notes, p.ingress, "path %s is left out: no request matches it", p.Value)
		return nil
	}
	rule := gatewayv1.HTTPRouteRule{Matches: []gatewayv1.HTTPRouteMatch{{Path: match}}, Filters: t.convertCORS(p)}
	var closedReason string
	var policies []*framework.Policy
	if redirectFilter, found := model.FilterOf[redirect.Filter](p.Filters.List); found {
		closedReason = t.addRedirect(p, redirectFilter, &rule) // An Ingress redirects before it checks access.
	} else {
		accessProblem := t.access[p.ingress].whyUnconverted(p)
		backendProblem := t.addBackend(h, p, &rule)
		closedReason = cmp.Or(accessProblem, h.failClosedReason, backendProblem)
		policies = t.policies(p.ingress)
	}
	if closedReason != "" {
		addFinding(&t.Closed, p.ingress, "%s%s: %s", string(h.name), p.Value, closedReason)
		markedField := t.newClosedField(p.ingress, closedReason)
		return []*framework.Rule{{HTTPRouteRule: rule, Policies: policies, From: []framework.Field{markedField}}}
	}
	var converted []*framework.Rule
	for _, variant := range t.withCanaries(h, p, rule) {
		variantRule := &framework.Rule{HTTPRouteRule: variant, Policies: policies}
		t.convertSessionAffinity(p, variantRule)
		converted = append(converted, variantRule)
	}
	return converted
}

func (t *translation) convertMatch(p path) *gatewayv1.HTTPPathMatch {
	kind := gatewayv1.PathMatchPathPrefix
	var value string
	isLiteral := !p.Regex || p.HasOnlyPlainCharacters() // a path such as /api is literal even if regexes are enabled
	parts := prefixPattern.FindStringSubmatch(p.Value)
	switch {
	case p.Exact && isLiteral:
		kind = gatewayv1.PathMatchExact
		value = escapePath(p.Value)
	case !p.Regex:
		value = escapePath(trimTrailingSlashes(p.Value))
	case parts != nil: // a regex that only stands for a prefix
		prefix := parts[1]
		value = trimTrailingSlashes(prefix)
		addFinding(&t.Notes, p.ingress,
			"path %s becomes the prefix %s, which matches only whole path segments and is case-sensitive", p.Value, value)
	default:
		kind = gatewayv1.PathMatchRegularExpression
		// ingress-nginx ignores case, and anchors the regex only at the start.
		value = "(?i)(?:" + p.Value + ").*"
		addFinding(&t.Notes, p.ingress, "path %s stays a regular expression, which now takes precedence over longer prefixes", p.Value)
	}
	return &gatewayv1.HTTPPathMatch{Type: &kind, Value: &value}
}

func (t *translation) addRedirect(p path, r redirect.Filter, rule *gatewayv1.HTTPRouteRule) (closedReason string) {
	parts := redirectURL.FindStringSubmatch(string(r.To))
	if parts == nil || !slices.Contains([]int{301, 302, 303, 307, 308}, r.Status) {
		return "its redirect has a status, query or variable that a RequestRedirect filter does not support"
	}
	scheme, hostname, portText, targetPath := parts[1], parts[2], parts[3], parts[4]
	port, _ := strconv.ParseUint(portText, 10, 16) // 0 if the URL has no port
	f := &gatewayv1.HTTPRequestRedirectFilter{
		Scheme: pointerOrNil(scheme), Hostname: pointerOrNil(gatewayv1.PreciseHostname(hostname)),
		Port: pointerOrNil(gatewayv1.PortNumber(port)), StatusCode: &r.Status,
	}
	if targetPath != requestURI { // Without a path modifier, the redirect keeps the request's URI.
		f.Path = &gatewayv1.HTTPPathModifier{Type: gatewayv1.FullPathHTTPPathModifier, ReplaceFullPath: new(cmp.Or(targetPath, "/"))}
		addFinding(&t.Notes, p.ingress, "the redirect to %s keeps the query of the request", r.To)
	}
	rule.Filters = append(rule.Filters, gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterRequestRedirect, RequestRedirect: f})
	return ""
}

func (t *translation) addBackend(h *host, p path, rule *gatewayv1.HTTPRouteRule) (closedReason string) {
	backend, closedReason := t.convertBackend(p)
	if closedReason != "" {
		return closedReason
	}
	// A host with ssl-passthrough becomes a TLSRoute to the same Service. A BackendTLSPolicy would apply to that route too, whose
	// traffic is already encrypted, so such a host gets none.
	if h.passthrough == nil {
		t.addBackendTLSPolicy(p)
	}
	t.noteRequestBodies(p)
	rule.BackendRefs = []gatewayv1.HTTPBackendRef{backend}
	rule.Filters = slices.Concat(rule.Filters, t.convertMirror(p), t.convertRequestHeaders(p))
	return addURLRewrite(h, p, rule)
}

func addURLRewrite(h *host, p path, rule *gatewayv1.HTTPRouteRule) (closedReason string) {
	var rewrite gatewayv1.HTTPURLRewriteFilter
	if p.Regex && p.Filters.Rewrite.Text != "" {
		rewrite.Path = convertRewrite(p)
		if rewrite.Path == nil {
			closedReason = "its rewrite-target replaces neither a prefix nor the whole path"
		}
	}
	variableValues := map[claim.PeerHostField]string{
		claim.RequestHost: cmp.Or(string(h.name), "*"), claim.RouteNamespace: p.ingress.Meta.Namespace, claim.RouteName: p.ingress.Meta.Name,
		claim.RouteService: p.Backend.Service, claim.RoutePort: p.Backend.Port(),
	}
	backendHost := p.Settings.PeerHost.Expand(func(f claim.PeerHostField) string { return variableValues[f] })
	if strings.ContainsAny(backendHost, ":*_") { // a port, a wildcard or an underscore
		closedReason = "its upstream-vhost is not a plain hostname"
	} else {
		rewrite.Hostname = pointerOrNil(gatewayv1.PreciseHostname(strings.ToLower(backendHost)))
	}
	if f := pointerOrNil(rewrite); f != nil {
		rule.Filters = append(rule.Filters, gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterURLRewrite, URLRewrite: f})
	}
	return closedReason
}

func convertRewrite(p path) *gatewayv1.HTTPPathModifier {
	target := p.Filters.Rewrite
	// Origin is set if the target is a full URL, which makes it a redirect.
	if target.Origin != "" || strings.Contains(target.Text, "?") {
		return nil
	}
	fixedPart, referencedGroup, hasGroup := strings.Cut("/"+strings.TrimPrefix(target.Text, "/"), "$")
	if !hasGroup {
		return &gatewayv1.HTTPPathModifier{Type: gatewayv1.FullPathHTTPPathModifier, ReplaceFullPath: new(escapePath(fixedPart))}
	}
	parts := prefixPattern.FindStringSubmatch(p.Value)
	if parts == nil {
		return nil
	}
	// The target must end with a reference to the path's last capture group, which holds the rest of the request path. For example, the path
	// "/api(/|$)(.*)" has two groups, so the target must end with $2.
	afterPrefix := parts[2]
	lastGroup := strings.Count(afterPrefix, "(")
	if referencedGroup != strconv.Itoa(lastGroup) {
		return nil
	}
	// When Gateway API replaces a prefix, it keeps the slash that follows the prefix. So the Ingress must keep that slash too, either in the
	// capture group or at the end of the target's fixed part. For the request /api/users:
	//
	//	path        target   result
	//	/api(/.*)   /v2$1    /v2/users
	//	/api/(.*)   /v2/$1   /v2/users
	//	/api/(.*)   /v2$1    /v2users, which Gateway API cannot express
	slashIsCaptured := afterPrefix == "(.*)" || afterPrefix == "(/.*)"
	if !slashIsCaptured && !strings.HasSuffix(fixedPart, "/") {
		return nil
	}
	return &gatewayv1.HTTPPathModifier{
		Type: gatewayv1.PrefixMatchHTTPPathModifier, ReplacePrefixMatch: new(escapePath(trimTrailingSlashes(fixedPart))),
	}
}
