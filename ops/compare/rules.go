package compare

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
)

// rule is one hostname and path of an Ingress or a Gateway API route.
type rule struct {
	object  string // "Ingress shop/web"
	host    string // may be a wildcard; "" stands for every host
	path    string
	exact   bool
	isRegex bool
	matcher *regexp.Regexp // nil if the regular expression needs PCRE features that Go lacks
	// upstreams are its backends as "namespace/service/port".
	upstreams []string

	method string
	header http.Header
	query  url.Values
}

func (r *rule) setRegex() {
	r.isRegex = true
	r.matcher = compilePathRegex(r.path)
}

func (r *rule) matches(path string) bool {
	switch {
	case r.isRegex:
		return r.matcher != nil && r.matcher.MatchString(path)
	case r.exact:
		return path == r.path
	}
	return strings.HasPrefix(path+"/", strings.TrimSuffix(r.path, "/")+"/")
}

// AddObjects reads the hosts and paths of Ingresses, HTTPRoutes and GRPCRoutes. The Gateways of the routes must be in the same snapshot.
func (p *Plan) AddObjects(s *snapshot.Snapshot) {
	for _, f := range s.Faults {
		if !f.Warning {
			p.Note("%s has an error, so its paths may be missing; headgate render shows it", f.Origin)
		}
	}
	skippedByClass := map[string]int{}
	for _, ingress := range s.Ingresses {
		const noClass = "-"
		class := cmp.Or(deref(ingress.Spec.IngressClassName), ingress.Annotations["kubernetes.io/ingress.class"], noClass)
		if p.wantsClass(class) {
			p.addIngress(ingress)
		} else {
			skippedByClass[class]++
		}
	}
	// Mention the skipped classes, because the old controller may serve those Ingresses too.
	for _, class := range slices.Sorted(maps.Keys(skippedByClass)) {
		p.Note("Ingresses that are compared only if you add --class=%s: %d", class, skippedByClass[class])
	}
	for _, route := range s.HTTPRoutes {
		for _, host := range p.routeHosts(s, route.Namespace, route.Spec.Hostnames, route.Spec.ParentRefs) {
			p.addHTTPRoute(route, host)
		}
	}
	for _, route := range s.GRPCRoutes {
		for _, host := range p.routeHosts(s, route.Namespace, route.Spec.Hostnames, route.Spec.ParentRefs) {
			// gRPC methods are not called. A request for "/" still compares the host, for example its certificate.
			p.addRule(rule{object: "GRPCRoute " + route.String(), host: host, path: "/", exact: true})
		}
	}
}

func (p *Plan) wantsClass(class string) bool {
	return len(p.Classes) == 0 || slices.Contains(p.Classes, class)
}

func (p *Plan) addRule(r rule) {
	if p.byHost == nil {
		p.byHost, p.byUpstream = map[string][]*rule{}, map[string][]*rule{}
	}
	r.host = strings.ToLower(r.host)
	p.rules = append(p.rules, &r)
	p.byHost[r.host] = append(p.byHost[r.host], &r)
	for _, upstream := range r.upstreams {
		// Index the rule by the upstream's name as access logs show it. "shop/web/80" becomes "shop-web-80" for the logs of ingress-nginx, and
		// "shop/web" for those of headgate.
		for _, name := range []string{strings.ReplaceAll(upstream, "/", "-"), withoutPort(upstream)} {
			p.byUpstream[name] = append(p.byUpstream[name], &r)
		}
	}
}

// headgate logs the port's number even if the Ingress uses its name, so the port cannot be compared.
func withoutPort(upstream string) string {
	service, _, _ := strings.CutLast(upstream, "/")
	return service
}

func (p *Plan) addIngress(ingress *snapshot.Ingress) {
	annotation := func(name string) string { return ingress.Annotations[p.AnnotationPrefix+"/"+name] }
	base := rule{object: "Ingress " + ingress.String(), path: "/"}
	// To reach a canary Ingress, a request needs its header. Without a configured value or pattern, the value "always" selects the canary.
	if name := annotation("canary-by-header"); name != "" {
		value := cmp.Or(annotation("canary-by-header-value"), exampleMatching(annotation("canary-by-header-pattern")), "always")
		base.header = http.Header{name: {value}}
	}
	defaultBackendRule := base
	defaultBackendRule.upstreams = upstreamsOf(ingress.Namespace, ingress.Spec.DefaultBackend)
	if len(ingress.Spec.Rules) == 0 && ingress.Spec.DefaultBackend != nil {
		p.addRule(defaultBackendRule)
	}
	for _, specRule := range ingress.Spec.Rules {
		aliases := strings.Fields(strings.ReplaceAll(annotation("server-alias"), ",", " "))
		hosts := append([]string{specRule.Host}, aliases...)
		if annotation("from-to-www-redirect") == "true" && specRule.Host != "" {
			hosts = append(hosts, wwwCounterpart(specRule.Host))
		}
		for _, host := range hosts {
			base.host = host
			defaultBackendRule.host = host
			if specRule.HTTP == nil || ingress.Spec.DefaultBackend != nil {
				p.addRule(defaultBackendRule)
			}
			for _, path := range deref(specRule.HTTP).Paths {
				p.addRule(withIngressPath(base, ingress.Namespace, path))
			}
		}
	}
	for _, tls := range ingress.Spec.TLS {
		for _, host := range tls.Hosts {
			if len(p.byHost[strings.ToLower(host)]) == 0 {
				p.addRule(rule{object: base.object, host: host, path: "/", exact: true})
			}
		}
	}
}

func wwwCounterpart(host string) string {
	if bareHost, hasWWW := strings.CutPrefix(host, "www."); hasWWW {
		return bareHost
	}
	return "www." + host
}

func withIngressPath(r rule, namespace string, path networkingv1.HTTPIngressPath) rule {
	r.path = cmp.Or(path.Path, "/")
	r.exact = deref(path.PathType) == networkingv1.PathTypeExact
	r.upstreams = upstreamsOf(namespace, &path.Backend)
	// Detect a regular expression by its characters. The annotation use-regex is not reliable, because in ingress-nginx it also affects
	// other Ingresses with the same host.
	if strings.ContainsAny(r.path, `\^$*+?()[]{}|`) {
		r.setRegex()
	}
	return r
}

func upstreamsOf(namespace string, backend *networkingv1.IngressBackend) []string {
	service := deref(backend).Service
	if service == nil {
		return nil
	}
	return []string{namespace + "/" + service.Name + "/" + cmp.Or(service.Port.Name, strconv.Itoa(int(service.Port.Number)))}
}

// routeHosts returns a route's hostnames, or the hostnames of its listeners if it has none. It returns nil if no parent Gateway of the
// route has a class that the user has asked for.
func (p *Plan) routeHosts(
	s *snapshot.Snapshot, namespace string, routeHostnames []gatewayv1.Hostname, parents []gatewayv1.ParentReference,
) []string {
	hasWantedClass := len(p.Classes) == 0
	var hosts []string
	for _, parent := range parents {
		class, names := listenersOf(s, namespace, parent)
		if p.wantsClass(class) {
			hasWantedClass = true
			hosts = append(hosts, names...)
		}
	}
	if !hasWantedClass {
		return nil
	}
	if len(routeHostnames) > 0 {
		hosts = nil
		for _, name := range routeHostnames {
			hosts = append(hosts, string(name))
		}
	}
	if len(hosts) == 0 {
		return []string{""}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

func listenersOf(s *snapshot.Snapshot, namespace string, ref gatewayv1.ParentReference) (class string, hosts []string) {
	key := snapshot.Key{Namespace: cmp.Or(string(deref(ref.Namespace)), namespace), Name: string(ref.Name)}
	addIfSelected := func(name gatewayv1.SectionName, host *gatewayv1.Hostname) {
		if ref.SectionName == nil || *ref.SectionName == name {
			hosts = append(hosts, string(deref(host)))
		}
	}
	for _, set := range s.ListenerSets {
		if set.Key == key && deref(ref.Kind) == "ListenerSet" {
			class, _ = listenersOf(s, key.Namespace, gatewayv1.ParentReference{
				Namespace: set.Spec.ParentRef.Namespace, Name: set.Spec.ParentRef.Name,
			})
			for _, l := range set.Spec.Listeners {
				addIfSelected(l.Name, l.Hostname)
			}
		}
	}
	for _, g := range s.Gateways {
		if g.Key == key && cmp.Or(deref(ref.Kind), "Gateway") == "Gateway" {
			class = string(g.Spec.GatewayClassName)
			for _, l := range g.Spec.Listeners {
				addIfSelected(l.Name, l.Hostname)
			}
		}
	}
	return class, hosts
}

func (p *Plan) addHTTPRoute(route *snapshot.HTTPRoute, host string) {
	for _, specRule := range orDefaultEntry(route.Spec.Rules) {
		base := rule{object: "HTTPRoute " + route.String(), host: host}
		for _, b := range specRule.BackendRefs {
			base.upstreams = append(base.upstreams,
				fmt.Sprintf("%s/%s/%d", cmp.Or(string(deref(b.Namespace)), route.Namespace), b.Name, deref(b.Port)))
		}
		for _, match := range orDefaultEntry(specRule.Matches) {
			p.addRule(withRouteMatch(base, match))
		}
	}
}

// The values of a match are sent in requests, so a regular expression for a header or query value is replaced by a text that it matches.
func withRouteMatch(r rule, match gatewayv1.HTTPRouteMatch) rule {
	path := deref(match.Path)
	r.path = cmp.Or(deref(path.Value), "/")
	r.exact = deref(path.Type) == gatewayv1.PathMatchExact
	r.method = string(deref(match.Method))
	if deref(path.Type) == gatewayv1.PathMatchRegularExpression {
		r.setRegex()
	}
	r.header = http.Header{}
	r.query = url.Values{}
	for _, h := range match.Headers {
		if deref(h.Type) == gatewayv1.HeaderMatchRegularExpression {
			h.Value = exampleMatching(h.Value)
		}
		r.header.Set(string(h.Name), h.Value)
	}
	for _, q := range match.QueryParams {
		if deref(q.Type) == gatewayv1.QueryParamMatchRegularExpression {
			q.Value = exampleMatching(q.Value)
		}
		r.query.Set(string(q.Name), q.Value)
	}
	return r
}

func exampleMatching(pattern string) string { return cmp.Or(samples(pattern)...) }

func deref[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}

// orDefaultEntry returns a list with one zero entry in place of an empty list, as Gateway API does for rules and matches.
func orDefaultEntry[T any](list []T) []T {
	if len(list) == 0 {
		return make([]T, 1)
	}
	return list
}
