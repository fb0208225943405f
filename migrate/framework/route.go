package framework

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/migrate/report"
)

// Route is a converter's description of a route. The framework then writes each Route as one or more Gateway API routes. If the input
// already has Gateway API routes, the framework turns them into Routes itself. These are called "copied" routes.
//
// A failed conversion should close as little as possible. So routes, rules and policies remember the input fields that they were made from,
// in From. If the faulty field belongs to Source, and no rule lists it, the whole route is affected.
type Route struct {
	// Source is the input object.
	Source *Object
	// Kind defaults to HTTPRoute. A TCPRoute, UDPRoute or TLSRoute uses only the backends of its first rule.
	Kind string
	// Name defaults to the name of Source. The framework makes it unique.
	Name      string
	Hostnames []string
	// On lists the listeners that the framework must generate for the route.
	On          []Listener
	Rules       []*Rule
	Policies    []*Policy
	From        []Field
	Annotations map[string]string
	// Installation is the deployment of the old gateway that serves the route. It may be nil for a copied Gateway API route.
	Installation *Installation
	// Parents are the route's parentRefs, and Gateways[i] is the Gateway of Parents[i]. Initially, only a copied route has them.
	Parents  []gatewayv1.ParentReference
	Gateways []*Gateway

	// originalBackends are the Services that the original route references. They need no new ReferenceGrants.
	originalBackends []snapshot.Key
}

func (r *Route) NamespaceOf(ref gatewayv1.BackendObjectReference) string {
	if ref.Namespace == nil {
		return r.Source.Namespace
	}
	return string(*ref.Namespace)
}

// Rule is a rule of a Route. For gRPC its paths are /service/method.
type Rule struct {
	gatewayv1.HTTPRouteRule
	Policies []*Policy
	From     []Field
	// StringPrefix holds the original path if the product compares prefixes as strings, so that /admin also matches /admin.php.
	StringPrefix string
	// Session is the zero value unless the converter has called SetSession.
	Session Session
	// Extensions are the ExtensionRef filters of a rule in a copied route. The converter must mark the Field of each as converted, or else
	// the rule fails closed.
	Extensions []Extension

	// grpcMatches are the matches of a copied rule of a GRPCRoute.
	grpcMatches any
	closed      bool // the rule must reject all requests
}

// Extension is an ExtensionRef filter, which references an object in the route's namespace. Field is the filter in the input.
type Extension struct {
	Group, Kind, Name string
	Field             Field
}

// Listener is where a route is served.
type Listener struct {
	Port     int
	Protocol gatewayv1.ProtocolType
	// Secret holds the certificate. If it is empty, another route's certificate for the host is used, or else the Gateway's default.
	Secret snapshot.Key
	// With Passthrough, the backend terminates TLS. With ACME, headgate orders the certificate.
	Passthrough, ACME bool
	// Wildcard is the name of the certificate to order, if the old gateway served the host with a wildcard.
	Wildcard string
	// Gateway selects one of the generated Gateways by the suffix of its name, such as "internal". "" selects the main one.
	Gateway string
}

func (l Listener) IsHTTPS() bool { return l.Protocol == gatewayv1.HTTPSProtocolType }

// HTTP returns a listener for HTTP on port 80.
func HTTP() Listener { return Listener{Port: 80, Protocol: gatewayv1.HTTPProtocolType} }

// HTTPS returns a listener for HTTPS on port 443. secret may be "".
func HTTPS(namespace, secret string) Listener {
	l := Listener{Port: 443, Protocol: gatewayv1.HTTPSProtocolType}
	if secret != "" {
		l.Secret = snapshot.Key{Namespace: namespace, Name: secret}
	}
	return l
}

// Policy is an EdgePolicy. It appears in the output only if something uses it.
type Policy struct {
	Namespace, Name string
	Spec            Map

	from     []Field
	manifest *Manifest // its object in the output; nil until something uses it
	// exemptsHosts is set for a policy that protects a whole Gateway, except for the hosts in its "except" list.
	exemptsHosts bool
}

// Policy creates an EdgePolicy for the input field from, in the namespace of that field's object. A second call with the same name and spec
// returns the same Policy.
func (c *Conversion) Policy(from Field, name string, spec Map) *Policy {
	return c.PolicyIn(from.object.Namespace, from, name, spec)
}

// PolicyIn is like Policy, but creates the EdgePolicy in the given namespace. "" means the namespace of the generated Gateway.
func (c *Conversion) PolicyIn(namespace string, from Field, name string, spec Map) *Policy {
	namespace = cmp.Or(namespace, c.options.Gateway.Namespace)
	checkNetworks(from, spec)
	if limits, has := spec["limits"].([]Map); has {
		spec["limits"] = validLimits(from, limits)
	}
	key := snapshot.Key{Namespace: namespace, Name: name}
	at := slices.IndexFunc(c.policies[key], func(p *Policy) bool { return report.CompactJSON(p.Spec) == report.CompactJSON(spec) })
	if at < 0 {
		if c.policies == nil {
			c.policies = map[snapshot.Key][]*Policy{}
		}
		at = len(c.policies[key])
		c.policies[key] = append(c.policies[key], &Policy{Namespace: namespace, Name: name, Spec: spec})
	}
	policy := c.policies[key][at]
	policy.from = append(policy.from, from)
	return policy
}

// The caller may still change the route.
func (c *Conversion) AddRoute(r *Route) *Route {
	c.routes, c.routesBySource = append(c.routes, r), nil
	return r
}

func (c *Conversion) deleteRoutes(isUnwanted func(*Route) bool) {
	c.routes, c.routesBySource = slices.DeleteFunc(c.routes, isUnwanted), nil
}

// routesFrom returns the routes that come from objects of that name. The name "" stands for the whole namespace.
func (c *Conversion) routesFrom(source snapshot.Key) []*Route {
	if c.routesBySource == nil {
		c.routesBySource = map[snapshot.Key][]*Route{}
		for _, r := range c.routes {
			if r.Source == nil {
				continue
			}
			for _, name := range slices.Compact([]string{r.Source.Name, ""}) {
				key := snapshot.Key{Namespace: r.Source.Namespace, Name: name}
				c.routesBySource[key] = append(c.routesBySource[key], r)
			}
		}
	}
	return c.routesBySource[source]
}

func (c *Conversion) Routes() []*Route { return slices.Clone(c.routes) }

// RedirectToHTTPS makes a route redirect plain HTTP. It moves the HTTP listeners of r to a second route, which redirects the same matches
// to HTTPS, and returns that route. The second route is added to the conversion only if it has a listener. Call this after r has all its
// rules.
func (c *Conversion) RedirectToHTTPS(r *Route, status int) *Route {
	redirect := &Route{Source: r.Source, Name: cmp.Or(r.Name, r.Source.Name) + "-to-https", Hostnames: r.Hostnames}
	isHTTP := func(l Listener) bool { return l.Protocol == gatewayv1.HTTPProtocolType }
	for _, l := range r.On {
		if isHTTP(l) {
			redirect.On = append(redirect.On, l)
		}
	}
	r.On = slices.DeleteFunc(slices.Clone(r.On), isHTTP)
	for _, rule := range r.Rules {
		redirect.Rules = append(redirect.Rules, &Rule{
			HTTPRouteRule: gatewayv1.HTTPRouteRule{Matches: rule.Matches, Filters: []gatewayv1.HTTPRouteFilter{ToHTTPS(status)}},
			StringPrefix:  rule.StringPrefix,
		})
	}
	if len(redirect.On) > 0 {
		c.AddRoute(redirect)
	}
	return redirect
}

func (r *Route) IsHTTP() bool { return r.Kind == "" || r.Kind == "HTTPRoute" || r.Kind == "GRPCRoute" }

func pathMatch(kind gatewayv1.PathMatchType, value string) gatewayv1.HTTPRouteMatch {
	return gatewayv1.HTTPRouteMatch{Path: &gatewayv1.HTTPPathMatch{Type: &kind, Value: &value}}
}

// Prefix returns a match for whole path segments: "/api" matches "/api/v1", but not "/apis".
func Prefix(path string) gatewayv1.HTTPRouteMatch {
	return pathMatch(gatewayv1.PathMatchPathPrefix, path)
}

// Exact matches one path.
func Exact(path string) gatewayv1.HTTPRouteMatch { return pathMatch(gatewayv1.PathMatchExact, path) }

// Regex returns a match for a regular expression, which must match the whole path.
func Regex(pattern string) gatewayv1.HTTPRouteMatch {
	return pathMatch(gatewayv1.PathMatchRegularExpression, pattern)
}

// ToHTTPS is the filter that redirects to https.
func ToHTTPS(status int) gatewayv1.HTTPRouteFilter {
	return gatewayv1.HTTPRouteFilter{
		Type:            gatewayv1.HTTPRouteFilterRequestRedirect,
		RequestRedirect: &gatewayv1.HTTPRequestRedirectFilter{Scheme: new("https"), StatusCode: &status},
	}
}

// Duration formats d for Gateway API, which allows only whole numbers of at most five digits per unit.
func Duration(d time.Duration) *gatewayv1.Duration {
	text := ""
	d = min(d, 99999*time.Hour)
	suffixes := []string{"h", "m", "s", "ms"}
	for i, unit := range []time.Duration{time.Hour, time.Minute, time.Second, time.Millisecond} {
		if d >= unit {
			text += fmt.Sprintf("%d%s", int64(d/unit), suffixes[i])
			d %= unit
		}
	}
	return new(gatewayv1.Duration(cmp.Or(text, "0s")))
}

func (r *Rule) ensureFilter(newFilter gatewayv1.HTTPRouteFilter) gatewayv1.HTTPRouteFilter {
	if at := slices.IndexFunc(r.Filters, func(f gatewayv1.HTTPRouteFilter) bool { return f.Type == newFilter.Type }); at >= 0 {
		return r.Filters[at]
	}
	// Clip makes append copy the list, which other rules may share.
	r.Filters = append(slices.Clip(r.Filters), newFilter)
	return newFilter
}

func (r *Rule) RequestHeaders() *gatewayv1.HTTPHeaderFilter {
	f := r.ensureFilter(gatewayv1.HTTPRouteFilter{
		Type: gatewayv1.HTTPRouteFilterRequestHeaderModifier, RequestHeaderModifier: &gatewayv1.HTTPHeaderFilter{},
	})
	// The pointer is nil if a copied filter has the type but lacks its settings. Return a throwaway value then, so that callers need no nil
	// check. The next two methods do the same.
	return cmp.Or(f.RequestHeaderModifier, &gatewayv1.HTTPHeaderFilter{})
}

func (r *Rule) ResponseHeaders() *gatewayv1.HTTPHeaderFilter {
	f := r.ensureFilter(gatewayv1.HTTPRouteFilter{
		Type: gatewayv1.HTTPRouteFilterResponseHeaderModifier, ResponseHeaderModifier: &gatewayv1.HTTPHeaderFilter{},
	})
	return cmp.Or(f.ResponseHeaderModifier, &gatewayv1.HTTPHeaderFilter{})
}

func (r *Rule) Rewrite() *gatewayv1.HTTPURLRewriteFilter {
	f := r.ensureFilter(gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterURLRewrite, URLRewrite: &gatewayv1.HTTPURLRewriteFilter{}})
	return cmp.Or(f.URLRewrite, &gatewayv1.HTTPURLRewriteFilter{})
}

func (r *Rule) HasFilter(kind gatewayv1.HTTPRouteFilterType) bool {
	return slices.ContainsFunc(r.Filters, func(f gatewayv1.HTTPRouteFilter) bool { return f.Type == kind })
}

// grpcPath matches /package.Service/Method. Group 1 is the service and group 2 the method; both are optional.
var grpcPath = lazyregexp.New(`^/(?:([A-Za-z_]\w*(?:\.[A-Za-z_]\w*)*)(?:/([A-Za-z_]\w*)?)?)?$`)

func grpcMatchOf(httpMatch gatewayv1.HTTPRouteMatch) (gatewayv1.GRPCRouteMatch, bool) {
	var grpcMatch gatewayv1.GRPCRouteMatch
	// Gateway API's default path is the prefix "/".
	path := cmp.Or(httpMatch.Path, Prefix("/").Path)
	value := cmp.Or(path.Value, new("/"))
	parts := grpcPath.FindStringSubmatch(*value)
	if parts == nil || httpMatch.Method != nil || len(httpMatch.QueryParams) > 0 {
		return grpcMatch, false
	}
	serviceName, methodName := parts[1], parts[2]
	// An exact path must name a method, because a gRPC match without one would cover the whole service.
	if path.Type != nil && *path.Type == gatewayv1.PathMatchExact && methodName == "" {
		return grpcMatch, false
	}
	if methodName != "" {
		grpcMatch.Method = &gatewayv1.GRPCMethodMatch{Service: &serviceName, Method: &methodName}
	} else if serviceName != "" {
		grpcMatch.Method = &gatewayv1.GRPCMethodMatch{Service: &serviceName}
	}
	for _, h := range httpMatch.Headers {
		grpcMatch.Headers = append(grpcMatch.Headers, gatewayv1.GRPCHeaderMatch{
			Type: (*gatewayv1.GRPCHeaderMatchType)(h.Type), Name: gatewayv1.GRPCHeaderName(h.Name), Value: h.Value,
		})
	}
	return grpcMatch, true
}

// GRPCRules converts HTTPRoute rules to GRPCRoute rules. It returns nil if a rule has no equivalent.
func GRPCRules(rules []gatewayv1.HTTPRouteRule) []gatewayv1.GRPCRouteRule {
	var all []gatewayv1.GRPCRouteRule
	for _, httpRule := range rules {
		grpcRule := gatewayv1.GRPCRouteRule{Name: httpRule.Name, SessionPersistence: httpRule.SessionPersistence}
		matchesAll := false
		for _, m := range httpRule.Matches {
			match, ok := grpcMatchOf(m)
			if !ok {
				return nil
			}
			if match.Method == nil && len(match.Headers) == 0 {
				matchesAll = true
			}
			grpcRule.Matches = append(grpcRule.Matches, match)
		}
		if matchesAll {
			grpcRule.Matches = nil // A rule without matches gets all requests.
		}
		for _, f := range httpRule.Filters {
			modifiesHeaders := f.RequestHeaderModifier != nil || f.ResponseHeaderModifier != nil
			isSupportedInGRPCRoute := modifiesHeaders || f.ExtensionRef != nil || f.RequestMirror != nil
			if !isSupportedInGRPCRoute {
				return nil
			}
			grpcRule.Filters = append(grpcRule.Filters, gatewayv1.GRPCRouteFilter{
				Type: gatewayv1.GRPCRouteFilterType(f.Type), ExtensionRef: f.ExtensionRef, RequestMirror: f.RequestMirror,
				RequestHeaderModifier: f.RequestHeaderModifier, ResponseHeaderModifier: f.ResponseHeaderModifier,
			})
		}
		for _, b := range httpRule.BackendRefs {
			grpcRule.BackendRefs = append(grpcRule.BackendRefs, gatewayv1.GRPCBackendRef{BackendRef: b.BackendRef})
		}
		all = append(all, grpcRule)
	}
	return all
}
