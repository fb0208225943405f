package traefik

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"

	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
	"headgate/migrate/traefik/rule"
)

// router is a Traefik router: a match rule with its middlewares and backends. Each route of an IngressRoute and each path of an
// Ingress becomes one router.
type router struct {
	source *framework.Object
	// from is that route or path in the input. Calling Close on an input field makes the converted rules reject all requests.
	from     framework.Field
	matches  []rule.Match
	priority int
	steps    []*step // the converted middlewares
	service  *service
	// tls is nil unless the router itself enables TLS.
	tls *routerTLS
}

// annotation looks up a Traefik annotation by its name without the prefix. Like Traefik, it ignores case.
func annotation(o *framework.Object, name string) framework.Field {
	for _, written := range o.Annotations(annotationPrefix) {
		if strings.EqualFold(written, annotationPrefix+name) {
			return o.Annotation(written)
		}
	}
	return o.Annotation(annotationPrefix + name)
}

// supportedAnnotation matches the annotations that Traefik 2 and 3 read. accessAnnotation matches names that suggest access control.
var (
	readAnnotation  = regexp.MustCompile(`(?i)/(router|service)\.`)
	checkAnnotation = regexp.MustCompile(`(?i)/.*(auth|list|allow|deny|source|cert|secur|snippet|middleware|entry-?points)`)
)

// reportIgnoredAnnotations reports annotations that have Traefik's prefix but no effect, such as leftovers from Traefik 1 or names
// copied from other products.
func noteIgnored(o *framework.Object) {
	for _, name := range o.Annotations(annotationPrefix) {
		switch {
		case readAnnotation.MatchString(name):
		case checkAnnotation.MatchString(name):
			o.Annotation(name).Close("Traefik 2 and 3 ignore it, but it may be meant to restrict access; remove it, or write a Middleware")
		default:
			o.Annotation(name).Note("Traefik 2 and 3 ignore it")
		}
	}
}

// readRoutes creates the routers of an Ingress or IngressRoute, and adds them to the entry points of the Traefik that serves it.
func (t *translation) readRoutes(o *framework.Object) {
	provider := "kubernetescrd"
	if o.Kind == "Ingress" {
		provider = "kubernetesingress"
	}
	switch in, unwatched := t.installationFor(o, provider); {
	case unwatched:
		t.LeaveUnwatched(o)
	case in == nil:
		o.Get("spec").Close("it names no class, and each Traefik of the input serves only its own")
	case o.Kind == "Ingress":
		t.readIngress(in, o)
	default:
		t.readIngressRoute(scope{installation: in, namespace: o.Namespace}, o)
	}
}

// restrictsAccess reports whether the router has middlewares that may deny requests. If so, its requests must never fall through to
// another router.
func (r *router) restricts() bool {
	return guarded(r.steps) || slices.ContainsFunc(r.steps, func(st *step) bool { return !st.admits() }) ||
		r.source.Kind == "IngressRouteTCP" && len(r.from.Get("middlewares").Items()) > 0
}

// parseRule sets the router's matches and priority. r.steps must already be set. An invalid rule gets no matches, unless the router
// restricts access: then it matches everything that the rule could mean, and fails closed.
func (r *router) parse(text string, priority int) {
	var err error
	if r.matches, err = rule.Parse(text); errors.Is(err, rule.ErrTooLarge) {
		r.matches = []rule.Match{{Vague: "so many alternatives"}}
	} else if err != nil && r.restricts() {
		r.matches = rule.Widen(text)
		r.from.Close("its middlewares may restrict access, so all that its rule may mean is closed; correct the rule, and convert again: %v", err)
	} else if err != nil {
		r.from.Differs("its rule is left out: %v", err)
	}
	r.priority = cmp.Or(priority, len(text))
}

func (t *translation) readIngressRoute(s scope, o *framework.Object) {
	entryPoints := s.selected(o.Get("spec.entryPoints").Texts(), o.Get("spec.entryPoints"))
	var tls *routerTLS
	if f := o.Get("spec.tls"); f.Exists() {
		tls = t.readTLS(s, f)
	}
	// The report does not count an object whose routes all lead to Traefik's internal services, such as its dashboard.
	t.Uncounted[o] = len(o.Get("spec.routes").Items()) > 0
	for _, f := range o.Get("spec.routes").Items() {
		r := &router{source: o, from: f, tls: tls, matches: []rule.Match{{}}}
		for _, key := range []string{"kind", "syntax", "observability"} {
			f.Get(key).Use()
		}
		r.service = t.readServices(s, f.Get("services").Items(), 0)
		t.Uncounted[o] = t.Uncounted[o] && r.service.internal
		if o.Kind == "IngressRoute" {
			r.steps = append(t.referenced(s, f.Get("middlewares"), nil), r.service.steps...)
		} else if list := f.Get("middlewares"); len(list.Items()) > 0 {
			list.Close("a route for streams can limit neither clients nor connections; use a Service of type LoadBalancer with loadBalancerSourceRanges")
		}
		if o.Kind != "IngressRouteUDP" {
			r.parse(f.Get("match").Text(), f.Get("priority").Int())
		}
		if r.service.internal && r.restricts() && len(entryPoints) > 0 {
			f.Close("it protects Traefik's own pages, and no other rule may get its requests; remove it if they may, and see headgate dashboard")
		} else if r.service.internal {
			f.Note("it leads to Traefik's own pages, and is left out; see headgate dashboard")
			continue
		}
		for _, m := range r.matches {
			if tls != nil && tls.secret.Name != "" {
				t.certificates = append(t.certificates, certificate{tls.secret, []string{m.Host.Name}})
			}
		}
		for _, e := range entryPoints {
			if o.Kind == "IngressRoute" && !e.udp {
				e.routers = append(e.routers, r)
			} else if e.udp == (o.Kind == "IngressRouteUDP") {
				e.streams = append(e.streams, r)
			}
		}
	}
}

// pathMatcher returns the path condition of a Traefik rule, such as PathPrefix("/app").
func (in *installation) pathMatcher(matcher, path string) string {
	if in.get("providers.kubernetesingress.strictprefixmatching").on() && matcher == "PathPrefix" && path != "/" {
		path = strings.TrimSuffix(path, "/")
		return fmt.Sprintf("(Path(%q) || PathPrefix(%q))", path, path+"/")
	}
	return fmt.Sprintf("%s(%q)", matcher, path)
}

// readIngress creates a router for each path of an Ingress. It builds the same rule text as Traefik does, because the length of that
// text is the default priority.
func (t *translation) readIngress(in *installation, o *framework.Object) {
	named := annotation(o, "router.entrypoints")
	middlewares := annotation(o, "router.middlewares")
	entryPoints := in.selected(commaList(named.Text()), named)
	steps := t.named(in, middlewares.Text(), middlewares)
	priority := annotation(o, "router.priority").Int()
	ownMatcher := annotation(o, "router.pathmatcher").Text()
	tls := t.readIngressTLS(in, o)
	annotation(o, "router.rulesyntax").Use()
	noteIgnored(o)
	add := func(f, backend framework.Field) *router {
		r := &router{source: o, from: f, tls: tls, service: t.readIngressBackend(in, o.Namespace, backend)}
		r.steps = slices.Concat(steps, r.service.steps)
		for _, e := range entryPoints {
			if !e.udp {
				e.routers = append(e.routers, r)
			}
		}
		return r
	}
	rules := o.Get("spec.rules").Items()
	if f := o.Get("spec.defaultBackend"); f.Exists() && len(rules) == 0 {
		add(f, f).parse(`PathPrefix("/")`, math.MinInt32)
	} else if f.Exists() {
		f.Note("Traefik ignores it beside rules")
	}
	for _, host := range rules {
		name := host.Get("host").Text()
		for _, f := range host.Get("http.paths").Items() {
			matcher := cmp.Or(map[string]string{"Exact": "Path", "Prefix": "PathPrefix"}[f.Get("pathType").Text()], ownMatcher, "PathPrefix")
			var parts []string
			if name != "" {
				parts = append(parts, fmt.Sprintf("Host(%q)", name))
			}
			if path := f.Get("path").Text(); path != "" || name == "" {
				parts = append(parts, in.pathMatcher(matcher, cmp.Or(path, "/")))
			}
			add(f, f.Get("backend")).parse(strings.Join(parts, " && "), priority)
		}
	}
	for _, f := range o.Get("spec.tls").Items() {
		if hosts, name := f.Get("hosts").Texts(), f.Get("secretName").Text(); name != "" {
			// A TLS entry without hosts applies to the hosts of all rules.
			for i := 0; len(f.Get("hosts").Items()) == 0 && i < len(rules); i++ {
				hosts = append(hosts, rules[i].Get("host").Text())
			}
			t.certificates = append(t.certificates, certificate{snapshot.Key{Namespace: o.Namespace, Name: name}, hosts})
		}
	}
}
