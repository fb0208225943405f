package framework

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/migrate/report"
)

// Route becomes one or more routes of Gateway API.
//
// A finding at a field reaches each Rule, Route and Gateway whose From, or whose policy's, contains the field. It also reaches all
// routes whose Source has the field, unless that lies in the From of one of their rules.
type Route struct {
	// Source gets the verdict, and gives the namespace, the labels and the annotations.
	Source *Object
	// Kind is HTTPRoute if it is "". Routes for streams use only the backends of their first rule.
	Kind string
	// Name is that of Source if it is "". The frame makes it unique.
	Name      string
	Hostnames []string
	// On says which listeners the frame makes for the route.
	On          []Listener
	Rules       []*Rule
	Policies    []*Policy
	From        []Field
	Annotations map[string]string
	// Installation is the one that serves the route today. It may be nil for a copy of a route of the input.
	Installation *Installation
	// Parents and Gateways are set in a copy of a route of the input, and have the same order.
	Parents  []gatewayv1.ParentReference
	Gateways []*Gateway

	// named are the backends of the original, which get no new grants.
	named []snapshot.Key
}

// NamespaceOf returns the namespace of a backend, which is that of the route's source unless the reference names one.
func (r *Route) NamespaceOf(ref gatewayv1.BackendObjectReference) string {
	return string(*cmp.Or(ref.Namespace, new(gatewayv1.Namespace(r.Source.Namespace))))
}

// Rule is a rule of a Route. For gRPC its paths are /service/method.
type Rule struct {
	gatewayv1.HTTPRouteRule
	Policies []*Policy
	From     []Field
	// StringPrefix is set if the product compares the path of the matches as a string, so that /admin also matches /admin.php.
	// It is that path as the product has it.
	StringPrefix string
	// Extensions are the ExtensionRef filters of a copied rule. Each closes the rule unless its Field is used.
	Extensions []Extension

	// methods are the matches of a copied rule of a GRPCRoute.
	methods any
	closed  bool
}

// Extension is a reference to an object of the route's namespace.
type Extension struct {
	Group, Kind, Name string
	Field             Field
}

// Listener is where a route is served.
type Listener struct {
	Port     int
	Protocol gatewayv1.ProtocolType
	// Secret has the certificate. Without it, that of another route for the host counts, or else the Gateway's default.
	Secret snapshot.Key
	// With ACME, headgate orders the certificate.
	Passthrough, ACME bool
	// Gateway is the argument of Conversion.Gateway.
	Gateway string
}

// IsHTTPS reports whether it speaks HTTP over TLS.
func (l Listener) IsHTTPS() bool { return l.Protocol == gatewayv1.HTTPSProtocolType }

// HTTP is port 80.
func HTTP() Listener { return Listener{Port: 80, Protocol: gatewayv1.HTTPProtocolType} }

// HTTPS is port 443. secret may be "".
func HTTPS(namespace, secret string) Listener {
	l := Listener{Port: 443, Protocol: gatewayv1.HTTPSProtocolType}
	if secret != "" {
		l.Secret = snapshot.Key{Namespace: namespace, Name: secret}
	}
	return l
}

// Policy is an EdgePolicy. It is written if something uses it.
type Policy struct {
	Namespace, Name string
	Spec            Map

	from     []Field
	manifest *Manifest
	// exemptsHosts is set for the variant of a gateway-wide check that leaves some hosts out.
	exemptsHosts bool
}

// From returns the first field that the policy was made from.
func (p *Policy) From() Field { return p.from[0] }

// Policy makes an EdgePolicy in the namespace of from. The same name and spec give the same one.
func (c *Conversion) Policy(from Field, name string, spec Map) *Policy {
	return c.PolicyIn(from.object.Namespace, from, name, spec)
}

// PolicyIn makes an EdgePolicy in another namespace.
func (c *Conversion) PolicyIn(namespace string, from Field, name string, spec Map) *Policy {
	namespace = cmp.Or(namespace, c.options.Gateway.Namespace)
	checkNetworks(from, spec)
	if limits, has := spec["limits"].([]Map); has {
		spec["limits"] = validLimits(from, limits)
	}
	at := slices.IndexFunc(c.policies, func(p *Policy) bool {
		return p.Namespace == namespace && p.Name == name && report.Compact(p.Spec) == report.Compact(spec)
	})
	if at < 0 {
		at = len(c.policies)
		c.policies = append(c.policies, &Policy{Namespace: namespace, Name: name, Spec: spec})
	}
	c.policies[at].from = append(c.policies[at].from, from)
	return c.policies[at]
}

// AddRoute returns its argument, which may still be changed.
func (c *Conversion) AddRoute(r *Route) *Route {
	c.routes = append(c.routes, r)
	return r
}

// Routes returns the copies of the input's routes, and those that were added.
func (c *Conversion) Routes() []*Route { return slices.Clone(c.routes) }

// RedirectToHTTPS takes a finished route off its HTTP listeners, and adds one there that redirects its matches. It returns the latter.
func (c *Conversion) RedirectToHTTPS(r *Route, status int) *Route {
	to := &Route{Source: r.Source, Name: cmp.Or(r.Name, r.Source.Name) + "-to-https", Hostnames: r.Hostnames}
	r.On = slices.DeleteFunc(slices.Clone(r.On), func(l Listener) bool {
		if l.Protocol == gatewayv1.HTTPProtocolType {
			to.On = append(to.On, l)
		}
		return l.Protocol == gatewayv1.HTTPProtocolType
	})
	for _, rule := range r.Rules {
		to.Rules = append(to.Rules, &Rule{HTTPRouteRule: gatewayv1.HTTPRouteRule{Matches: rule.Matches, Filters: []gatewayv1.HTTPRouteFilter{ToHTTPS(status)}}, StringPrefix: rule.StringPrefix})
	}
	if len(to.On) > 0 {
		c.AddRoute(to)
	}
	return to
}

// HTTP reports whether the route is for requests, and not for streams.
func (r *Route) HTTP() bool { return r.Kind == "" || r.Kind == "HTTPRoute" || r.Kind == "GRPCRoute" }

func pathMatch(kind gatewayv1.PathMatchType, value string) gatewayv1.HTTPRouteMatch {
	return gatewayv1.HTTPRouteMatch{Path: &gatewayv1.HTTPPathMatch{Type: &kind, Value: &value}}
}

// Prefix matches whole elements of a path.
func Prefix(path string) gatewayv1.HTTPRouteMatch {
	return pathMatch(gatewayv1.PathMatchPathPrefix, path)
}

// Exact matches one path.
func Exact(path string) gatewayv1.HTTPRouteMatch { return pathMatch(gatewayv1.PathMatchExact, path) }

// Regex must match the whole path.
func Regex(pattern string) gatewayv1.HTTPRouteMatch {
	return pathMatch(gatewayv1.PathMatchRegularExpression, pattern)
}

// ToHTTPS is the filter that redirects to https.
func ToHTTPS(status int) gatewayv1.HTTPRouteFilter {
	return gatewayv1.HTTPRouteFilter{
		Type: gatewayv1.HTTPRouteFilterRequestRedirect, RequestRedirect: &gatewayv1.HTTPRequestRedirectFilter{Scheme: new("https"), StatusCode: &status},
	}
}

// Duration writes a time as Gateway API wants it: in whole units, of at most five digits each.
func Duration(d time.Duration) *gatewayv1.Duration {
	text := ""
	d = min(d, 99999*time.Hour)
	for i, unit := range []time.Duration{time.Hour, time.Minute, time.Second, time.Millisecond} {
		if d >= unit {
			text = text + fmt.Sprint(int64(d/unit), []string{"h", "m", "s", "ms"}[i])
			d = d % unit
		}
	}
	return new(gatewayv1.Duration(cmp.Or(text, "0s")))
}

// filter returns the rule's filter of a type, and adds empty if there is none.
func (r *Rule) filter(empty gatewayv1.HTTPRouteFilter) gatewayv1.HTTPRouteFilter {
	if at := slices.IndexFunc(r.Filters, func(f gatewayv1.HTTPRouteFilter) bool { return f.Type == empty.Type }); at >= 0 {
		return r.Filters[at]
	}
	r.Filters = append(slices.Clip(r.Filters), empty)
	return empty
}

// RequestHeaders returns the rule's RequestHeaderModifier, which it adds if need be.
func (r *Rule) RequestHeaders() *gatewayv1.HTTPHeaderFilter {
	f := r.filter(gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterRequestHeaderModifier, RequestHeaderModifier: &gatewayv1.HTTPHeaderFilter{}})
	return cmp.Or(f.RequestHeaderModifier, &gatewayv1.HTTPHeaderFilter{})
}

// ResponseHeaders does the same for the ResponseHeaderModifier.
func (r *Rule) ResponseHeaders() *gatewayv1.HTTPHeaderFilter {
	f := r.filter(gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterResponseHeaderModifier, ResponseHeaderModifier: &gatewayv1.HTTPHeaderFilter{}})
	return cmp.Or(f.ResponseHeaderModifier, &gatewayv1.HTTPHeaderFilter{})
}

// Rewrite does the same for the URLRewrite.
func (r *Rule) Rewrite() *gatewayv1.HTTPURLRewriteFilter {
	f := r.filter(gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterURLRewrite, URLRewrite: &gatewayv1.HTTPURLRewriteFilter{}})
	return cmp.Or(f.URLRewrite, &gatewayv1.HTTPURLRewriteFilter{})
}

// Has reports whether the rule has a filter of a type.
func (r *Rule) Has(kind gatewayv1.HTTPRouteFilterType) bool {
	return slices.ContainsFunc(r.Filters, func(f gatewayv1.HTTPRouteFilter) bool { return f.Type == kind })
}

var grpcPath = regexp.MustCompile(`^/(?:([A-Za-z_]\w*(?:\.[A-Za-z_]\w*)*)(?:/([A-Za-z_]\w*)?)?)?$`)

// GRPCRules gives nil if a rule cannot be written for gRPC.
func GRPCRules(rules []gatewayv1.HTTPRouteRule) []gatewayv1.GRPCRouteRule {
	var all []gatewayv1.GRPCRouteRule
	for _, r := range rules {
		rule := gatewayv1.GRPCRouteRule{Name: r.Name, SessionPersistence: r.SessionPersistence}
		everything := false
		for _, m := range r.Matches {
			path := cmp.Or(m.Path, Prefix("/").Path)
			parts := grpcPath.FindStringSubmatch(*cmp.Or(path.Value, new("/")))
			if parts == nil || m.Method != nil || len(m.QueryParams) > 0 || path.Type != nil && *path.Type == gatewayv1.PathMatchExact && parts[2] == "" {
				return nil
			}
			method := &gatewayv1.GRPCMethodMatch{Service: &parts[1]}
			if everything = everything || parts[1] == "" && len(m.Headers) == 0; parts[2] != "" {
				method.Method = &parts[2]
			} else if parts[1] == "" {
				method = nil
			}
			match := gatewayv1.GRPCRouteMatch{Method: method}
			for _, h := range m.Headers {
				match.Headers = append(match.Headers, gatewayv1.GRPCHeaderMatch{Type: (*gatewayv1.GRPCHeaderMatchType)(h.Type), Name: gatewayv1.GRPCHeaderName(h.Name), Value: h.Value})
			}
			rule.Matches = append(rule.Matches, match)
		}
		if everything {
			rule.Matches = nil
		}
		for _, f := range r.Filters {
			if f.ExtensionRef == nil && f.RequestMirror == nil && f.RequestHeaderModifier == nil && f.ResponseHeaderModifier == nil {
				return nil
			}
			rule.Filters = append(rule.Filters, gatewayv1.GRPCRouteFilter{
				Type: gatewayv1.GRPCRouteFilterType(f.Type), ExtensionRef: f.ExtensionRef, RequestMirror: f.RequestMirror,
				RequestHeaderModifier: f.RequestHeaderModifier, ResponseHeaderModifier: f.ResponseHeaderModifier,
			})
		}
		for _, b := range r.BackendRefs {
			rule.BackendRefs = append(rule.BackendRefs, gatewayv1.GRPCBackendRef{BackendRef: b.BackendRef})
		}
		all = append(all, rule)
	}
	return all
}
