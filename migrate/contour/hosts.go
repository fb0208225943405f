package contour

import (
	"cmp"
	"slices"
	"strings"

	"headgate/migrate/framework"
)

// host is a root HTTPProxy together with all HTTPProxies that it includes.
type host struct {
	*converter
	root        *framework.Object
	virtualHost framework.Field
	name        string
	// gateway says which generated Gateway serves the host. It is a suffix of that Gateway's name, such as "internal", or "" for the default
	// Gateway.
	gateway string
	// sharedFields lists the root's fields that all routes of the host depend on.
	sharedFields []framework.Field
	members      []*member
	// usedChecks holds the paths of the root's access checks that at least one route uses, such as "spec.virtualhost.ipAllowPolicy".
	usedChecks map[string]bool
}

// member is an HTTPProxy at one place in the tree of includes.
type member struct {
	proxy        *framework.Object
	conditions   conditions
	includeChain []framework.Field
	routes       []*route
}

// route is an entry of spec.routes, or an invalid include whose paths must fail closed.
type route struct {
	field framework.Field
	conditions
	namespace      string
	invalidInclude bool
	replaced       bool // another route with the same conditions wins
	// originalPrefix is set if the conversion has changed the route from a prefix match to an exact match. It holds the former prefix.
	originalPrefix string
}

// maxMembers limits the size of an include tree, which doubles at every level if each HTTPProxy includes the next one twice.
const maxMembers = 1000

func (c *converter) convertProxies() (hosts []*host) {
	for _, proxy := range c.Objects(kindProxy) {
		if spec := proxy.Get("spec.virtualhost"); spec.Exists() {
			hosts = append(hosts, &host{
				converter: c, root: proxy, virtualHost: spec, name: strings.ToLower(spec.Get("fqdn").Text()),
				gateway: c.gatewayOf(proxy), usedChecks: map[string]bool{},
			})
		}
	}
	c.closeHostsThatContourRejects(hosts)
	for _, h := range hosts {
		if h.name == "" {
			h.root.Get("spec").FailClosed("the virtualhost has no fqdn, so Contour does not serve it")
			continue
		}
		h.convert()
	}
	c.warnOfUnservedProxies()
	return hosts
}

// closeHostsThatContourRejects makes the hosts fail closed that Contour does not serve, so that the migration does not publish them.
func (c *converter) closeHostsThatContourRejects(hosts []*host) {
	byName := map[string][]*host{}
	for _, h := range hosts {
		byName[h.name] = append(byName[h.name], h)
	}
	for _, h := range hosts {
		namesakes := byName[h.name]
		duplicateIndex := slices.IndexFunc(namesakes, func(other *host) bool { return other != h && other.gateway == h.gateway })
		fqdn := h.virtualHost.Get("fqdn")
		switch {
		case duplicateIndex >= 0:
			fqdn.FailClosed("%s has the same hostname, so Contour serves neither; remove one of them", namesakes[duplicateIndex].root)
		case c.rootNamespaces != nil && !slices.Contains(c.rootNamespaces, h.root.Namespace):
			fqdn.FailClosed("the namespace is not among Contour's root namespaces, so Contour does not serve the host")
		}
	}
}

func (c *converter) warnOfUnservedProxies() {
	for _, proxy := range c.Objects(kindProxy) {
		if status := proxy.Get("status.currentStatus"); status.Peek() == "invalid" {
			status.Differs("Contour reports this object as invalid, so the copy may serve requests that Contour does not; " +
				"fix the error in its status, or delete it")
		}
		if !c.included[proxy] && !proxy.Get("spec.virtualhost").Exists() {
			ignoreClass(proxy)
			proxy.Get("spec").Differs(
				"no root HTTPProxy in the input includes it, so it has no hostname and is not converted; add its root to the input, or delete it")
		}
	}
}

// ignoreClass marks the class of an included HTTPProxy as converted, by reading it. Only the root's class has an effect.
func ignoreClass(proxy *framework.Object) { classOf(proxy) }

func classOf(o *framework.Object) string {
	fromContourAnnotation := o.Annotation(annotationPrefix + "ingress.class").Text()
	fromKubernetesAnnotation := o.Annotation("kubernetes.io/ingress.class").Text()
	fromSpec := o.Get("spec.ingressClassName").Text()
	return cmp.Or(fromContourAnnotation, fromKubernetesAnnotation, fromSpec)
}

// gatewayOf returns the name suffix of the generated Gateway that serves an object. Each ingress class gets its own Gateway, because one
// Contour installation may be private.
func (c *converter) gatewayOf(o *framework.Object) string {
	class := classOf(o)
	suffix := ""
	if class != defaultClass {
		suffix = strings.TrimPrefix(class, defaultClass+"-")
	}
	return c.SeparateGateway(o, class, suffix)
}

// collectSharedFields finds the fields of the root that affect all routes. If one of them cannot be converted, that affects every route of
// the host, which may then fail closed.
func (h *host) collectSharedFields() {
	// A route can override these fields, so they affect only the routes that do not.
	overridable := []string{"authorization", "jwtProviders", "ipAllowPolicy", "ipDenyPolicy", "rateLimitPolicy"}
	for _, key := range h.virtualHost.Keys() {
		if !slices.Contains(overridable, key) {
			h.sharedFields = append(h.sharedFields, h.virtualHost.Key(key))
		}
	}
	convertedSeparately := []string{"virtualhost", "routes", "includes", "tcpproxy"}
	for _, key := range h.root.Get("spec").Keys() {
		if !slices.Contains(convertedSeparately, key) {
			h.sharedFields = append(h.sharedFields, h.root.Get("spec").Key(key))
		}
	}
}

func (h *host) convert() {
	h.collectSharedFields()
	if strings.HasPrefix(h.name, "*") {
		h.virtualHost.Get("fqdn").Note("in headgate, the wildcard also matches deeper subdomains, such as a.b.example.com")
	}
	tlsListener := h.convertTLSListener()
	h.addMemberTree(&member{proxy: h.root}, nil)
	h.resolveRouteOverlaps()
	h.keepBarePaths()
	if h.root.Get("spec.tcpproxy").Exists() {
		h.convertTCP(tlsListener)
	}
	for _, m := range h.members {
		h.addRoutes(m, tlsListener)
	}
	h.noteOverriddenChecks()
}

// The included HTTPProxies come first. The order matters: if two routes have equal conditions, the later one wins, as in Contour.
func (h *host) addMemberTree(m *member, ancestors []*framework.Object) {
	h.included[m.proxy] = true
	ancestors = append(slices.Clip(ancestors), m.proxy)
	ignoreClass(m.proxy)
	var earlierConditions []string
	for _, include := range m.proxy.Get("spec.includes").Items() {
		namespace := cmp.Or(include.Get("namespace").Text(), m.proxy.Namespace)
		name := include.Get("name").Text()
		child := h.Find(kindProxy, namespace, name)
		combined := m.conditions.combinedWith(include.Get("conditions"))
		conditionsKey := combined.key()
		// Two includes without conditions have the same key, but Contour does not treat them as duplicates.
		addsCondition := conditionsKey != m.conditions.key()
		if addsCondition && slices.Contains(earlierConditions, conditionsKey) {
			include.Note("an earlier include has the same conditions, so Contour ignores this one")
			continue
		}
		// An invalid include gets a placeholder route, so that its paths fail closed and do not fall through to another route.
		reject := func(format string, args ...any) {
			include.FailClosed(format, args...)
			m.routes = append(m.routes, &route{field: include, conditions: combined, namespace: m.proxy.Namespace, invalidInclude: true})
		}
		switch {
		case combined.kind != m.conditions.kind:
			reject("Contour ignores this include, because an include cannot have an exact or regex condition")
		case child == nil:
			reject("HTTPProxy %s/%s is not in the input; add it, or remove the include", namespace, name)
		case slices.Contains(ancestors, child):
			reject("this include creates a cycle that leads back to %s; remove the include", child)
		case child.Get("spec.virtualhost").Exists():
			reject("%s has a virtualhost, and Contour cannot include a root HTTPProxy; remove the include", child)
		case len(h.members)+len(ancestors) > maxMembers:
			reject("the host has more than %d includes; split it", maxMembers)
		default:
			earlierConditions = append(earlierConditions, conditionsKey)
			h.addMemberTree(&member{proxy: child, conditions: combined, includeChain: append(slices.Clip(m.includeChain), include)}, ancestors)
		}
	}
	for _, field := range m.proxy.Get("spec.routes").Items() {
		m.routes = append(m.routes, &route{
			field: field, conditions: m.conditions.combinedWith(field.Get("conditions")), namespace: m.proxy.Namespace,
		})
	}
	h.members = append(h.members, m)
}

func (h *host) routes() (all []*route) {
	for _, m := range h.members {
		all = append(all, m.routes...)
	}
	return all
}

func (h *host) addRoutes(m *member, tlsListener *framework.Listener) {
	httpListener := framework.HTTP()
	httpListener.Gateway = h.gateway
	listeners := []framework.Listener{httpListener}
	// A tcpproxy in the root takes all TLS connections of the host, so the HTTP routes get only plain HTTP.
	tcpProxyTakesTLS := h.root.Get("spec.tcpproxy").Exists()
	if tlsListener != nil && !tcpProxyTakesTLS {
		listeners = append(listeners, *tlsListener)
	}
	var httpsOnlyRules, httpRules []*framework.Rule
	for _, r := range m.routes {
		if r.replaced {
			continue
		}
		permitsInsecure := r.field.Get("permitInsecure").Bool() && !h.disablePermitInsecure
		if tlsListener != nil && !permitsInsecure {
			httpsOnlyRules = append(httpsOnlyRules, h.convertRoute(m, r))
		} else {
			httpRules = append(httpRules, h.convertRoute(m, r))
		}
	}
	addHTTPRoute := func(name string, rules []*framework.Rule) *framework.Route {
		return h.AddRoute(&framework.Route{
			Source: m.proxy, Name: name, Hostnames: []string{h.name}, On: slices.Clone(listeners), Rules: rules,
			From: slices.Concat(h.sharedFields, m.includeChain),
		})
	}
	// With a tcpproxy, no request reaches the rules that require HTTPS. All that remains of them is their redirect from HTTP to HTTPS.
	if tcpProxyTakesTLS {
		for _, rule := range httpsOnlyRules {
			reduceToHTTPSRedirect(rule)
		}
		httpRules = append(httpRules, httpsOnlyRules...)
		httpsOnlyRules = nil
	}
	const defaultName = "" // A route with this name is named after its HTTPProxy.
	httpRouteName := defaultName
	if httpsOnlyRules != nil {
		secureRoute := addHTTPRoute(defaultName, httpsOnlyRules)
		h.RedirectToHTTPS(secureRoute, httpsRedirectStatus)
		httpRouteName = m.proxy.Name + "-insecure"
	}
	if httpRules != nil {
		addHTTPRoute(httpRouteName, httpRules)
	}
}

func reduceToHTTPSRedirect(rule *framework.Rule) {
	rule.Filters = append(rule.Filters[:0], framework.ToHTTPS(httpsRedirectStatus))
	rule.BackendRefs = nil
	rule.Policies = nil
}
