package framework

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/migrate/overlap"
)

// This file decides whether headgate can serve an Ingress of the old gateway unchanged ("in place"). Sample requests are routed as the old
// gateway would and as headgate would, and the results are compared.
//
// The old gateway itself is not available for the comparison. But its objects have already been converted to routes that reproduce its
// behavior. So "the old gateway's rule" for a request is the converted rule that gets the request.

// redirectMode says which HTTP requests headgate redirects to HTTPS. It applies to all Ingresses.
type redirectMode string

const (
	redirectNever   redirectMode = "never"
	redirectWithTLS redirectMode = "hosts in spec.tls"
	redirectAlways  redirectMode = "always"
)

// ingressPath is a path of an Ingress, as headgate reads it. A default backend is the prefix / without a host.
type ingressPath struct {
	ingress             *Object
	host, path, service string
	exact               bool
}

func pathsOf(ingress *Object) (paths []ingressPath) {
	for _, rule := range ingress.Get("spec.rules").Items() {
		for _, f := range rule.Get("http.paths").Items() {
			paths = append(paths, ingressPath{
				ingress: ingress, host: rule.Key("host").peekText(), path: cmp.Or(f.Key("path").peekText(), "/"),
				service: f.Get("backend.service.name").peekText(), exact: f.Key("pathType").peekText() == "Exact",
			})
		}
	}
	if backend := ingress.Get("spec.defaultBackend"); backend.Exists() {
		paths = append(paths, ingressPath{ingress: ingress, path: "/", service: backend.Get("service.name").peekText()})
	}
	return paths
}

type comparison struct {
	// conflict is the first difference that forbids serving the Ingress in place, or "".
	conflict string
	// notes is the set of messages about harmless differences. A difference is harmless if it admits no client that was rejected before.
	notes map[string]bool
}

// matchedRule is the converted rule that gets a request. The zero value means 404.
type matchedRule struct {
	route *Route
	rule  *Rule
}

// compareRequests routes sample requests for the hosts of an Ingress twice: by the converted routes, which behave like the old gateway, and
// by the Ingresses as headgate reads them.
func (p *classPlan) compareRequests(ingress *Object, mode redirectMode) comparison {
	result := comparison{notes: map[string]bool{}}
	for _, ownPath := range pathsOf(ingress) {
		if strings.ContainsAny(ownPath.path, `*+?()[]{}|^$\`) {
			result.conflict = fmt.Sprintf("its path %s may be a regular expression", ownPath.path)
			return result
		}
		redirects := mode == redirectAlways
		if mode == redirectWithTLS {
			redirects = len(p.secretsFor(ownPath.host)) > 0
		}
		samples := p.samplesOf(ownPath.host)
		for other := range samples.losesRequests {
			if other != ingress {
				result.notes[fmt.Sprintf("other paths of its host may no longer reach %s; check that with 'headgate compare'", other)] = true
			}
		}
		for _, request := range samples.byObject[ingress] {
			request.redirected = redirects
			p.compareSchemes(&result, request)
			if result.conflict != "" {
				return result
			}
		}
	}
	return result
}

func (p *classPlan) indexHosts() {
	p.pathsByHost, p.samplesByHost = map[string][]ingressPath{}, map[string]hostSamples{}
	p.secretsByHost = map[string]map[snapshot.Key]bool{}
	for _, ingress := range p.ingresses {
		for _, path := range pathsOf(ingress) {
			p.pathsByHost[path.host] = append(p.pathsByHost[path.host], path)
		}
	}
	for i, r := range p.gateway.routes {
		for _, host := range r.Hostnames {
			p.routesByHost.Add(overlap.Area{Host: host}, i)
		}
		if len(r.Hostnames) == 0 {
			p.routesByHost.Add(overlap.Area{}, i)
		}
	}
}

// sample is a request, and what the old gateway does with it, and headgate if the Ingresses are served in place.
type sample struct {
	host, path                string
	oldHTTPRule, oldHTTPSRule matchedRule
	inHeadgate                ingressPath // the path that matches; the zero value means 404
	redirected                bool        // whether headgate redirects the HTTP request to HTTPS
}

// hostSamples holds the samples of one host. Their field redirected is false, because that depends on the redirect mode.
type hostSamples struct {
	// byObject has the samples that reach an object, today or in headgate.
	byObject map[*Object][]sample
	// losesRequests has the objects, such as a catch-all route, that get a sample today for which headgate would return 404. A route that
	// merely redirects a whole port to HTTPS does not count.
	losesRequests map[*Object]bool
}

func (p *classPlan) samplesOf(host string) hostSamples {
	if samples, known := p.samplesByHost[host]; known {
		return samples
	}
	var routes []*Route
	for _, at := range p.routesByHost.Find(overlap.Area{Host: host}) {
		if _, serves := rankHost(p.gateway.routes[at].Hostnames, host); serves {
			routes = append(routes, p.gateway.routes[at])
		}
	}
	pathsNear := indexByPath(p.pathsByHost[host], func(path ingressPath) []string { return []string{path.path} })
	routesNear := indexByPath(routes, pathPrefixesOf)
	samples := hostSamples{byObject: map[*Object][]sample{}, losesRequests: map[*Object]bool{}}
	for _, path := range samplePaths(p.pathsByHost[host], routes) {
		candidates := routesNear(path)
		p.addSample(samples, sample{
			host: host, path: path, inHeadgate: matchInHeadgate(pathsNear(path), path),
			oldHTTPRule:  oldGatewayRule(candidates, gatewayv1.HTTPProtocolType, host, path),
			oldHTTPSRule: oldGatewayRule(candidates, gatewayv1.HTTPSProtocolType, host, path),
		})
	}
	p.samplesByHost[host] = samples
	return samples
}

func (p *classPlan) addSample(samples hostSamples, s sample) {
	oldRoute := cmp.Or(s.oldHTTPSRule.route, s.oldHTTPRule.route)
	if s.inHeadgate.ingress == nil && oldRoute != nil && !p.isPortRedirect(oldRoute) {
		samples.losesRequests[oldRoute.Source] = true
	}
	for _, o := range appendUnique(nil, s.inHeadgate.ingress, s.oldHTTPRule.source(), s.oldHTTPSRule.source()) {
		if o != nil {
			samples.byObject[o] = append(samples.byObject[o], s)
		}
	}
}

// indexByPath returns a function that lists, in their order, the items that may match a path. An item matches only paths that begin with
// one of its prefixes, apart from a slash at the prefix's end.
func indexByPath[T any](items []T, prefixesOf func(T) []string) func(path string) []T {
	var index overlap.Index
	for i, item := range items {
		for _, prefix := range prefixesOf(item) {
			index.Add(overlap.Area{PathPrefix: strings.TrimSuffix(prefix, "/")}, i)
		}
	}
	return func(path string) (candidates []T) {
		for _, at := range index.Find(overlap.Area{PathPrefix: path}) {
			candidates = append(candidates, items[at])
		}
		return candidates
	}
}

func pathPrefixesOf(r *Route) (prefixes []string) {
	for _, rule := range r.Rules {
		if len(rule.Matches) == 0 {
			return []string{""}
		}
		for _, m := range rule.Matches {
			kind, prefix := PathOf(m)
			if kind == gatewayv1.PathMatchRegularExpression {
				pattern, err := regexp.Compile(prefix)
				if err != nil { // rankMatch assumes that it matches.
					return []string{""}
				}
				prefix, _ = pattern.LiteralPrefix()
			}
			prefixes = append(prefixes, prefix)
		}
	}
	return prefixes
}

func (p *classPlan) compareSchemes(result *comparison, s sample) {
	oldHTTPRule, oldHTTPSRule := s.oldHTTPRule, s.oldHTTPSRule
	wasServedOverHTTP := oldHTTPRule.rule != nil && !redirectsToHTTPS(oldHTTPRule.rule)
	servedInHeadgate := s.inHeadgate.ingress != nil
	if servedInHeadgate {
		if wasServedOverHTTP && s.redirected {
			result.conflict = "it is served over HTTP, but headgate would redirect it to HTTPS like the other Ingresses"
			return
		}
		if !wasServedOverHTTP && !s.redirected {
			result.conflict = "it is served only over HTTPS, but headgate would also serve it over HTTP like the other Ingresses"
			return
		}
		result.noteSchemeDifferences(s)
	}
	if wasServedOverHTTP {
		p.compareBackends(result, s, oldHTTPRule)
	}
	// Compare HTTPS too. The exception is a request that the old gateway served only over HTTP: serving it over HTTPS as well is harmless.
	if oldHTTPSRule.rule != nil || !wasServedOverHTTP {
		p.compareBackends(result, s, oldHTTPSRule)
	}
}

func (result *comparison) noteSchemeDifferences(s sample) {
	switch {
	case s.redirected && s.oldHTTPRule.rule == nil:
		result.notes["requests over HTTP are redirected to HTTPS, instead of getting 404"] = true
	case s.redirected:
		result.notes["the redirect to HTTPS has the status 308; the key http.redirectCode changes that"] = true
	case s.oldHTTPSRule.rule == nil:
		result.notes["headgate also serves this Ingress over HTTPS"] = true
	}
}

func (p *classPlan) compareBackends(result *comparison, s sample, oldRule matchedRule) {
	request := cmp.Or(s.host, "HOST") + s.path
	servedBefore := oldRule.rule != nil
	servedInHeadgate := s.inHeadgate.ingress != nil
	if !servedBefore && !servedInHeadgate {
		return
	}
	// headgate ignores the slash at the end of a prefix. For example, it gives the request /app to the prefix /app/.
	equalsPrefixWithoutSlash := strings.TrimSuffix(s.inHeadgate.path, "/") == s.path
	if !servedBefore {
		if equalsPrefixWithoutSlash {
			result.notes[fmt.Sprintf("%s is served, too, because an Ingress ignores the slash at the end of a prefix", request)] = true
		} else {
			result.conflict = fmt.Sprintf("headgate would serve %s, which gets 404 today", request)
		}
		return
	}
	if servedInHeadgate && oldRule.route.policySignature(oldRule.rule) != p.ingressPolicySignature(s.inHeadgate.ingress) {
		result.conflict = fmt.Sprintf("headgate would not apply the same policies to %s", request)
		return
	}
	if servedInHeadgate && oldRule.leadsTo(s.inHeadgate) {
		return
	}
	switch {
	case oldRule.matchedOnlyAsStringPrefix(s.path):
		const note = "an Ingress prefix matches only whole path segments, so a request such as %s no longer matches this path"
		result.notes[fmt.Sprintf(note, request)] = true
	case servedInHeadgate && equalsPrefixWithoutSlash:
		result.notes[fmt.Sprintf("%s now goes to the path %s", request, s.inHeadgate.path)] = true
	default:
		result.conflict = fmt.Sprintf("headgate would not send %s to the same Service port", request)
	}
}

// Routing can only change at a configured path, so the samples lie at and around the paths of the host's Ingresses, and of all converted
// rules that may get its requests. For /admin, the samples are /admin, /admin/, /admin/~, /admin~ and /~/admin. The "~" is a literal
// character that stands in for any other text, such as ".php".
func samplePaths(paths []ingressPath, routes []*Route) []string {
	var boundaries []string
	for _, path := range paths {
		boundaries = append(boundaries, path.path)
	}
	for _, r := range routes {
		for _, rule := range r.Rules {
			for _, m := range rule.Matches {
				kind, value := PathOf(m)
				if kind == gatewayv1.PathMatchRegularExpression {
					value = LiteralPrefix(value)
				}
				boundaries = append(boundaries, value)
			}
		}
	}
	samples := []string{"/", "/~"}
	for _, boundary := range boundaries {
		if base := strings.TrimSuffix(boundary, "/"); base != "" {
			samples = append(samples, base, base+"/", base+"/~", base+"~", "/~"+base)
		}
	}
	slices.Sort(samples)
	return slices.Compact(samples)
}

func matchInHeadgate(paths []ingressPath, requestPath string) (best ingressPath) {
	for _, candidate := range paths {
		if candidate.exact && candidate.path == requestPath {
			return candidate
		}
		if !candidate.exact && hasPathPrefix(requestPath, candidate.path) && len(candidate.path) > len(best.path) {
			best = candidate
		}
	}
	return best
}

func hasPathPrefix(requestPath, prefix string) bool {
	return strings.HasPrefix(requestPath+"/", strings.TrimSuffix(prefix, "/")+"/")
}

// oldGatewayRule ranks the converted rules as headgate does, for a GET request without special headers.
func oldGatewayRule(routesOfHost []*Route, protocol gatewayv1.ProtocolType, host, path string) (best matchedRule) {
	isIngressListener := func(l Listener) bool {
		onIngressPort := l.Port == 80 || l.Port == 443
		return onIngressPort && l.Protocol == protocol
	}
	var bestRank []int
	for _, r := range routesOfHost {
		hostRank, _ := rankHost(r.Hostnames, host)
		if !slices.ContainsFunc(r.On, isIngressListener) {
			continue
		}
		for _, rule := range r.Rules {
			matches := rule.Matches
			if len(matches) == 0 {
				matches = []gatewayv1.HTTPRouteMatch{Prefix("/")}
			}
			for _, m := range matches {
				kindRank, matched := rankMatch(m, path)
				_, value := PathOf(m)
				rank := []int{hostRank, kindRank, len(value)} // compared from left to right
				if matched && slices.Compare(rank, bestRank) > 0 {
					best = matchedRule{r, rule}
					bestRank = rank
				}
			}
		}
	}
	return best
}

func rankHost(hostnames []string, host string) (rank int, serves bool) {
	for _, name := range hostnames {
		suffix, isWildcard := strings.CutPrefix(name, "*")
		wildcardMatches := isWildcard && strings.HasSuffix(host, suffix)
		if name == host || wildcardMatches {
			rank = max(rank, 1+len(suffix)) // The 1 keeps the rank above 0.
		}
	}
	return rank, rank > 0 || len(hostnames) == 0
}

// The rank is 2 for an exact path, 1 for a regex and 0 for a prefix.
func rankMatch(m gatewayv1.HTTPRouteMatch, path string) (rank int, matched bool) {
	needsOtherMethod := m.Method != nil && *m.Method != gatewayv1.HTTPMethodGet
	if needsOtherMethod || len(m.Headers) > 0 || len(m.QueryParams) > 0 {
		return 0, false
	}
	kind, value := PathOf(m)
	if kind == gatewayv1.PathMatchExact {
		return 2, value == path
	}
	if kind == gatewayv1.PathMatchRegularExpression {
		pattern, err := regexp.Compile("^(?:" + value + ")$")
		// A pattern that only PCRE understands is assumed to match. At worst, the Ingress is then converted without need.
		return 1, err != nil || pattern.MatchString(path)
	}
	return 0, hasPathPrefix(path, value)
}

// source returns nil for 404.
func (match matchedRule) source() *Object {
	if match.route == nil {
		return nil
	}
	return match.route.Source
}

func (match matchedRule) leadsTo(path ingressPath) bool {
	if len(match.rule.BackendRefs) != 1 {
		return false
	}
	service := serviceOf(match.route, &match.rule.BackendRefs[0].BackendObjectReference)
	return service.Namespace == path.ingress.Namespace && service.Name == path.service
}

// matchedOnlyAsStringPrefix reports whether the request only reached the rule because the old gateway compares prefixes as strings.
// An example is the sample /admin~ for the prefix /admin.
func (match matchedRule) matchedOnlyAsStringPrefix(requestPath string) bool {
	return slices.ContainsFunc(pathsOf(match.route.Source), func(p ingressPath) bool { return requestPath == p.path+"~" && p.path != "/" })
}

func redirectsToHTTPS(rule *Rule) bool {
	if len(rule.Filters) != 1 || rule.Filters[0].RequestRedirect == nil {
		return false
	}
	to := rule.Filters[0].RequestRedirect
	toHTTPS := to.Scheme != nil && *to.Scheme == "https"
	keepsHostAndPath := to.Hostname == nil && to.Path == nil
	toDefaultPort := to.Port == nil || *to.Port == 443
	return toHTTPS && keepsHostAndPath && toDefaultPort
}

// policySignature returns a text that is equal for two rules if they have the same access control, such as "false 0xc000123450". Pointers
// are enough, because the conversion reuses one Policy for the same name and spec.
func (r *Route) policySignature(rule *Rule) string {
	text := fmt.Sprint(rule.closed)
	for _, p := range r.policiesOf(rule) {
		text += fmt.Sprintf(" %p", p)
	}
	return text
}

func (r *Route) policiesOf(rule *Rule) []*Policy { return slices.Concat(r.Policies, rule.Policies) }

// All paths of an Ingress get the same policies, so the first converted rule that is not an HTTPS redirect stands for all.
func (p *classPlan) ingressPolicySignature(o *Object) string {
	for _, r := range p.routesOf(o) {
		for _, rule := range r.Rules {
			if !redirectsToHTTPS(rule) {
				return r.policySignature(rule)
			}
		}
	}
	return ""
}
