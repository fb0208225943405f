package traefik

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
	"headgate/migrate/traefik/rule"
)

// router is a Traefik router: a match rule with its middlewares and backends. Each route of an IngressRoute and each path of an
// Ingress becomes one router.
type router struct {
	source   *framework.Object
	from     framework.Field
	matches  []rule.Match // the alternatives of the rule; Host(`a`) || Host(`b`) has two
	priority int
	steps    []*step
	service  *service
	// tls is nil unless the router itself enables TLS.
	tls *routerTLS
}

// Like Traefik, annotation ignores the case of the name.
func annotation(object *framework.Object, name string) framework.Field {
	for _, fullName := range object.Annotations(annotationPrefix) {
		if strings.EqualFold(fullName, annotationPrefix+name) {
			return object.Annotation(fullName)
		}
	}
	return object.Annotation(annotationPrefix + name)
}

// supportedAnnotation matches the annotations that Traefik 2 and 3 read. accessAnnotation matches names that suggest access control.
var (
	supportedAnnotation = lazyregexp.New(`(?i)/(router|service)\.`)
	accessAnnotation    = lazyregexp.New(`(?i)/.*(auth|list|allow|deny|source|cert|secur|snippet|middleware|entry-?points)`)
)

// reportIgnoredAnnotations reports annotations that have Traefik's prefix but no effect, such as leftovers from Traefik 1 or names
// copied from other products.
func reportIgnoredAnnotations(object *framework.Object) {
	for _, name := range object.Annotations(annotationPrefix) {
		if supportedAnnotation.MatchString(name) {
			continue
		}
		if accessAnnotation.MatchString(name) {
			object.Annotation(name).FailClosed("Traefik 2 and 3 ignore it, but it may be meant to restrict access; remove it, or write a Middleware")
		} else {
			object.Annotation(name).Note("this annotation is left out, because Traefik 2 and 3 ignore it")
		}
	}
}

func (t *translation) readRoutes(object *framework.Object) {
	provider := "kubernetescrd"
	if object.Kind == "Ingress" {
		provider = "kubernetesingress"
	}
	switch install, unwatched := t.installationFor(object, provider); {
	case unwatched: // Traefik does not serve the object, so converting it would publish something that was private. Leave it out.
		t.DropUnwatched(object)
	case install == nil:
		object.Get("spec").FailClosed("this object has no class, and each Traefik in the input serves only its own class")
	case object.Kind == "Ingress":
		t.readIngress(install, object)
	default:
		t.readIngressRoute(scope{installation: install, namespace: object.Namespace}, object)
	}
}

// The requests of a router that restricts access must never fall through to another router.
func (r *router) restrictsAccess() bool {
	limitsHostnames := func(middleware *step) bool { return len(middleware.allowedHosts) > 0 }
	if anyRestrictsAccess(r.steps) || slices.ContainsFunc(r.steps, limitsHostnames) {
		return true
	}
	// TCP middlewares are not converted to steps, so each counts as a restriction.
	return r.source.Kind == "IngressRouteTCP" && len(r.from.Get("middlewares").Items()) > 0
}

// r.steps must already be set. An invalid rule gets no matches, unless the router restricts access: then it matches everything that the
// rule could mean, and fails closed.
func (r *router) parseRule(text string, priority int) {
	var err error
	r.matches, err = rule.Parse(text)
	switch {
	case errors.Is(err, rule.ErrTooLarge):
		// Match everything. OmittedMatcher describes the condition that could not be converted, and makes the rule fail closed later.
		r.matches = []rule.Match{{OmittedMatcher: "so many alternatives"}}
	case err != nil && r.restrictsAccess():
		r.matches = rule.Widen(text)
		r.from.FailClosed(
			"its rule cannot be converted and its middlewares may restrict access, so every request that the rule might match fails closed; "+
				"correct the rule, and convert again: %v", err)
	case err != nil:
		r.from.Differs("its rule is left out: %v", err)
	}
	r.priority = cmp.Or(priority, len(text)) // Traefik's default priority is the length of the rule.
}

func (t *translation) readIngressRoute(s scope, object *framework.Object) {
	entryPoints := s.selectEntryPoints(object.Get("spec.entryPoints").Texts(), object.Get("spec.entryPoints"))
	var tls *routerTLS
	if f := object.Get("spec.tls"); f.Exists() {
		tls = t.readTLS(s, f)
	}
	// The report does not count an object whose routes all lead to Traefik's built-in services, such as its dashboard.
	t.Uncounted[object] = len(object.Get("spec.routes").Items()) > 0
	var leftOut []framework.Field
	for _, route := range object.Get("spec.routes").Items() {
		r := t.routerOfRoute(s, object, route, tls)
		if !r.service.isBuiltIn {
			t.Uncounted[object] = false
		} else {
			// A route to a built-in service is normally left out. But suppose that /dashboard has a login: without its route, the requests for
			// /dashboard would fall through to a public rule such as /. Such a route stays, and fails closed.
			mustKeepBlocking := r.restrictsAccess() && len(entryPoints) > 0
			if !mustKeepBlocking {
				leftOut = append(leftOut, route)
				continue
			}
			route.FailClosed(
				"this route protects Traefik's own pages, so it fails closed to keep its requests from reaching another rule; " +
					"remove it if that is no risk, and use 'headgate dashboard' instead")
		}
		for _, m := range r.matches {
			if tls != nil && tls.secret.Name != "" {
				t.certificates = append(t.certificates, certificate{secret: tls.secret, hosts: []string{m.Host.Name}})
			}
		}
		isUDP := object.Kind == "IngressRouteUDP"
		for _, e := range entryPoints {
			if e.udp != isUDP {
				continue
			}
			if object.Kind == "IngressRoute" {
				e.routers = append(e.routers, r)
			} else {
				e.streamRouters = append(e.streamRouters, r)
			}
		}
	}
	const message = "this route leads to Traefik's own pages, so it is left out; use 'headgate dashboard' instead"
	for _, route := range leftOut {
		if t.Uncounted[object] {
			route.Note(message)
		} else {
			route.Differs(message)
		}
	}
}

func (t *translation) routerOfRoute(s scope, object *framework.Object, route framework.Field, tls *routerTLS) *router {
	// The empty match takes all traffic. Only UDP routers keep it, because they have no rule.
	r := &router{source: object, from: route, tls: tls, matches: []rule.Match{{}}}
	// The kind is always Rule, the parser knows both syntaxes, and observability concerns only logs, metrics and traces.
	for _, key := range []string{"kind", "syntax", "observability"} {
		route.Get(key).MarkConverted()
	}
	const nestingDepth = 0
	r.service = t.readServices(s, route.Get("services").Items(), nestingDepth)
	if object.Kind == "IngressRoute" {
		r.steps = t.resolveMiddlewareRefs(s, route.Get("middlewares"), nil)
		r.steps = append(r.steps, r.service.steps...)
	} else if list := route.Get("middlewares"); len(list.Items()) > 0 {
		list.FailClosed(
			"a TCP, TLS or UDP route cannot restrict clients or limit connections; use a Service of type LoadBalancer with loadBalancerSourceRanges")
	}
	if object.Kind != "IngressRouteUDP" {
		r.parseRule(route.Get("match").Text(), route.Get("priority").Int())
	}
	return r
}

// With Traefik's option strictPrefixMatching, the prefix /app matches only /app and the paths below /app/, and not /apple.
func (in *installation) pathMatcher(matcher, path string) string {
	if in.get("providers.kubernetesingress.strictprefixmatching").isTrue() && matcher == "PathPrefix" && path != "/" {
		path = strings.TrimSuffix(path, "/")
		return fmt.Sprintf("(Path(%q) || PathPrefix(%q))", path, path+"/")
	}
	return fmt.Sprintf("%s(%q)", matcher, path)
}

// readIngress builds the same rule text as Traefik does, because the length of that text is the default priority.
func (t *translation) readIngress(install *installation, object *framework.Object) {
	entryPointNames := annotation(object, "router.entrypoints")
	middlewares := annotation(object, "router.middlewares")
	entryPoints := install.selectEntryPoints(commaList(entryPointNames.Text()), entryPointNames)
	steps := t.resolveMiddlewareNames(install, middlewares.Text(), middlewares)
	priority := annotation(object, "router.priority").Int()
	annotatedMatcher := annotation(object, "router.pathmatcher").Text()
	tls := t.readIngressTLS(install, object)
	annotation(object, "router.rulesyntax").MarkConverted() // The parser knows both syntaxes.
	reportIgnoredAnnotations(object)
	addRouter := func(from, backend framework.Field) *router {
		r := &router{source: object, from: from, tls: tls, service: t.readIngressBackend(install, object.Namespace, backend)}
		r.steps = slices.Concat(steps, r.service.steps)
		for _, e := range entryPoints {
			if !e.udp {
				e.routers = append(e.routers, r)
			}
		}
		return r
	}
	rules := object.Get("spec.rules").Items()
	if defaultBackend := object.Get("spec.defaultBackend"); defaultBackend.Exists() && len(rules) == 0 {
		addRouter(defaultBackend, defaultBackend).parseRule(`PathPrefix("/")`, math.MinInt32) // A default backend has the lowest priority.
	} else if defaultBackend.Exists() {
		defaultBackend.Note("the default backend is left out, because Traefik ignores it in an Ingress with rules")
	}
	for _, ingressRule := range rules {
		hostname := ingressRule.Get("host").Text()
		for _, ingressPath := range ingressRule.Get("http.paths").Items() {
			matcherByPathType := map[string]string{"Exact": "Path", "Prefix": "PathPrefix"}
			pathType := ingressPath.Get("pathType").Text()
			matcher := cmp.Or(matcherByPathType[pathType], annotatedMatcher, "PathPrefix")
			var parts []string
			if hostname != "" {
				parts = append(parts, fmt.Sprintf("Host(%q)", hostname))
			}
			if path := ingressPath.Get("path").Text(); path != "" || hostname == "" {
				parts = append(parts, install.pathMatcher(matcher, cmp.Or(path, "/")))
			}
			addRouter(ingressPath, ingressPath.Get("backend")).parseRule(strings.Join(parts, " && "), priority)
		}
	}
	t.collectIngressCertificates(object, rules)
}

func (t *translation) collectIngressCertificates(object *framework.Object, rules []framework.Field) {
	for _, tlsEntry := range object.Get("spec.tls").Items() {
		hosts := tlsEntry.Get("hosts").Texts()
		secretName := tlsEntry.Get("secretName").Text()
		if secretName == "" {
			continue
		}
		if len(tlsEntry.Get("hosts").Items()) == 0 { // A TLS entry without hosts applies to the hosts of all rules.
			for _, ingressRule := range rules {
				hosts = append(hosts, ingressRule.Get("host").Text())
			}
		}
		secret := snapshot.Key{Namespace: object.Namespace, Name: secretName}
		t.certificates = append(t.certificates, certificate{secret: secret, hosts: hosts})
	}
}
