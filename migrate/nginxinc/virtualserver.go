package nginxinc

import (
	"cmp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
)

// virtualServer converts one VirtualServer of F5's NGINX Ingress Controller into HTTPRoutes.
//
// A VirtualServer (the "root") defines a host. Each entry of its spec.routes either has an action, as in {path: /tea, action: {pass: tea}},
// or delegates its path to a VirtualServerRoute (a "child"), which has further entries in spec.subroutes. The conversion maps them so:
//   - The root and each child become one HTTPRoute each. While it is being built, that HTTPRoute is a serverRoute.
//   - Each entry with an action becomes a rule of its HTTPRoute. While it is being built, that rule is a location.
type virtualServer struct {
	server
	listeners []framework.Listener
}

func (c *converter) convertVirtualServers() {
	referenced := map[*framework.Object]bool{}
	for _, root := range slices.DeleteFunc(c.Objects(kindVirtualServer), reportIfRejected) {
		v := &virtualServer{server: server{converter: c, root: root}}
		for _, child := range v.convertHost() {
			referenced[child] = true
		}
	}
	for _, child := range c.Objects(kindVirtualServerRoute) {
		if !referenced[child] {
			child.Get("spec").Differs(
				"no VirtualServer in the input refers to this object, so it is not converted; add its VirtualServer to the input, or delete it")
		}
	}
}

func (v *virtualServer) convertHost() (children []*framework.Object) {
	v.readListeners()
	rootRoute := v.newServerRoute(v.root, nil)
	for _, entry := range v.root.Get("spec.routes").Items() {
		if !entry.Get("route").Exists() {
			v.convertEntry(&rootRoute, entry, entry) // no other entry delegates to it, so it inherits only from itself
		} else if child := v.convertDelegation(&rootRoute, entry); child != nil {
			children = append(children, child)
		}
	}
	if rootRoute.locations != nil { // If all entries delegate, the VirtualServer itself needs no route.
		v.serverRoutes = slices.Insert(v.serverRoutes, 0, rootRoute)
	}
	for _, converted := range v.serverRoutes {
		v.AddRoute(converted.route)
		noteUnusedUpstreams(converted.route.Source)
	}
	// If several objects have the same host, the controller serves only the oldest.
	host := v.root.Get("spec.host")
	if owner := v.ownerOf(v.root, host.Text()); owner != v.root {
		host.FailClosed(hostConflictMessage, owner)
	}
	v.finish()
	return children
}

// noteUnusedUpstreams must run after the object's actions are converted, because it takes an upstream whose field "service" is unread for
// unused.
func noteUnusedUpstreams(object *framework.Object) {
	for _, upstream := range object.Get("spec.upstreams").Items() {
		if upstream.Get("service").Unread() != nil {
			upstream.Note("no action uses this upstream, so it is left out")
		}
	}
}

func (v *virtualServer) readListeners() {
	spec := v.root.Get("spec")
	spec.Get("ingressClassName").AcceptText() // It has chosen the installation.
	v.listeners = []framework.Listener{framework.HTTP()}
	if tls := spec.Get("tls"); tls.Exists() {
		v.listeners = append(v.listeners, framework.HTTPS(v.root.Namespace, tls.Get("secret").Text()))
		if basedOn := tls.Get("redirect.basedOn"); basedOn.Text() == "x-forwarded-proto" && tls.Get("redirect.enable").Bool() {
			basedOn.Differs("headgate redirects every request on port 80, which loops behind a proxy that terminates TLS; " +
				"make that proxy connect to port 443")
		}
		status := cmp.Or(tls.Get("redirect.code").Int(), statusMovedPermanently)
		if tls.Get("redirect.enable").Bool() {
			v.redirectCode = status
		}
		if issuer := tls.Get("cert-manager"); issuer.Exists() {
			issuer.Differs("cert-manager's Certificate is deleted together with the VirtualServer; create your own Certificate for the same Secret")
		}
	}
	// spec.listener.http and spec.listener.https name custom listeners. A protocol that is not named there is not served.
	if custom := spec.Get("listener"); custom.Exists() {
		defaults := v.listeners
		v.listeners = nil
		for _, listener := range defaults {
			if name := custom.Get(strings.ToLower(string(listener.Protocol))); name.Exists() {
				listener.Port = v.listenerPort(name)
				v.listeners = append(v.listeners, listener)
			}
		}
	}
}

func (v *virtualServer) newServerRoute(source *framework.Object, from []framework.Field) serverRoute {
	spec := v.root.Get("spec")
	for _, key := range spec.Keys() {
		if key != "routes" && key != "upstreams" {
			from = append(from, spec.Key(key))
		}
	}
	return serverRoute{
		route: &framework.Route{Source: source, Hostnames: []string{spec.Get("host").Text()}, On: slices.Clone(v.listeners), From: from},
	}
}

func (v *virtualServer) convertDelegation(rootRoute *serverRoute, entry framework.Field) *framework.Object {
	namespace, name := parseReference(v.root.Namespace, entry.Get("route").Text())
	child := v.Find(kindVirtualServerRoute, namespace, name)
	path := entry.Get("path").Text()
	if !v.canDelegateTo(child, path) {
		l := v.newLocation(rootRoute, entry)
		l.failClosed(entry,
			"VirtualServerRoute %s/%s is not in the input, is rejected, or has another host or a path outside of this one; add or correct it",
			namespace, name)
		rootRoute.locations = append(rootRoute.locations, l)
		return nil
	}
	child.Get("spec.ingressClassName").AcceptText() // It must equal the class of the VirtualServer.
	childRoute := v.newServerRoute(child, []framework.Field{entry})
	for _, sub := range child.Get("spec.subroutes").Items() {
		v.convertEntry(&childRoute, sub, entry)
	}
	v.serverRoutes = append(v.serverRoutes, childRoute)
	return child
}

func (v *virtualServer) canDelegateTo(child *framework.Object, path string) bool {
	if child == nil || reportIfRejected(child) {
		return false
	}
	if child.Get("spec.host").Text() != v.root.Get("spec.host").Text() {
		return false
	}
	isOutsidePath := func(sub framework.Field) bool { return !strings.HasPrefix(sub.Get("path").Text(), path) }
	return !slices.ContainsFunc(child.Get("spec.subroutes").Items(), isOutsidePath)
}

// The path may start with one of nginx's modifiers: "~" (regular expression), "~*" (case-insensitive regular expression), "=" (exact) or
// "^~" (prefix that beats regular expressions).
func (v *virtualServer) newLocation(target *serverRoute, entry framework.Field) *location {
	l := &location{converter: v.converter, Rule: &framework.Rule{From: []framework.Field{entry}}, source: target.route.Source}
	path := entry.Get("path").Text()
	switch withoutModifier := strings.TrimSpace(strings.TrimLeft(path, "=~*")); {
	case strings.HasPrefix(path, "~*"):
		l.matchRegex("(?i)", withoutModifier)
	case strings.HasPrefix(path, "~"):
		const noFlags = ""
		l.matchRegex(noFlags, withoutModifier)
	case strings.HasPrefix(path, "="):
		l.Matches = []gatewayv1.HTTPRouteMatch{framework.Exact(withoutModifier)}
	default:
		// nginx compares prefixes as strings, so /app also matches /apple.
		l.StringPrefix = cmp.Or(strings.TrimSpace(strings.TrimPrefix(path, "^~")), "/")
		l.Matches = []gatewayv1.HTTPRouteMatch{framework.Prefix(l.StringPrefix)}
	}
	if strings.HasPrefix(path, "^~") {
		l.priorityPrefix = l.StringPrefix
	}
	return l
}

// An entry of a child inherits policies and snippets from delegatingEntry. For an entry of the root, pass the entry itself.
func (v *virtualServer) convertEntry(target *serverRoute, entry, delegatingEntry framework.Field) {
	inherited := func(key string) framework.Field {
		delegatingEntry.Get(key).MarkConverted() // counts as converted even if the subroute overrides it
		if entry.Get(key).Exists() {
			return entry.Get(key)
		}
		return delegatingEntry.Get(key)
	}
	previousRank := -1 // the Gateway API precedence of the previous match, where the highest wins; -1 before the first match
	for _, entryOrMatch := range append(entry.Get("matches").Items(), entry) {
		l := v.newLocation(target, entry)
		conditions := entryOrMatch.Get("conditions").Items()
		for _, condition := range conditions {
			l.addCondition(condition)
		}
		// nginx tries matches in the order written, but Gateway API orders them by the kind and number of their conditions. Warn if that makes
		// this match overtake the previous one.
		rank := l.precedence()
		if previousRank >= 0 && rank > previousRank {
			entryOrMatch.Get("conditions").Differs(
				"in Gateway API, this match takes precedence over the previous one, because it has more conditions or matches on the method")
		}
		previousRank = rank
		l.convertAction(entryOrMatch)
		l.applyPolicies(policyRefs(v.root.Get("spec.policies")), policyRefs(inherited("policies")))
		l.convertSnippet(v.orConfigMapDefault(v.root.Get("spec.server-snippets"), "server-snippets"))
		l.convertSnippet(v.orConfigMapDefault(inherited("location-snippets"), "location-snippets"))
		target.locations = append(target.locations, l)
	}
}

func policyRefs(field framework.Field) (refs []policyRef) {
	for _, item := range field.Items() {
		namespace := cmp.Or(item.Get("namespace").Text(), field.Object().Namespace)
		refs = append(refs, policyRef{field: item, namespace: namespace, name: item.Get("name").Text()})
	}
	return refs
}

func (c *converter) listenerPort(name framework.Field) int {
	for _, global := range c.Objects(kindGlobalConfiguration) {
		for _, listener := range global.Get("spec.listeners").Items() {
			if listener.Get("name").Text() == name.Text() {
				// The controller accepts only a listener that fits the protocol of the object that names it.
				listener.Get("protocol").AcceptText()
				listener.Get("ssl").AcceptBool()
				if listener.Get("ipv4").Exists() || listener.Get("ipv6").Exists() {
					name.FailClosed(
						"the listener is bound to one address, but a Gateway listens on all of its addresses; " +
							"give the route a Gateway that has only that address")
				}
				return listener.Get("port").Int()
			}
		}
	}
	name.FailClosed("no GlobalConfiguration in the input has this listener; add it")
	return 0
}

func (c *converter) convertTransportServer(object *framework.Object) {
	spec := object.Get("spec")
	spec.Get("ingressClassName").AcceptText() // It has chosen the installation.
	// The controller's ConfigMap may have raw nginx configuration for all TCP and UDP routes, which cannot be converted. Listing those entries
	// in From makes their findings affect this route, so that it fails closed.
	route := &framework.Route{Source: object, From: c.globalSnippets(object)}
	listener := framework.Listener{Port: 443, Protocol: gatewayv1.TLSProtocolType, Gateway: c.gatewayLabelOf(object)}
	if host := spec.Get("host").Text(); host != "" {
		route.Hostnames = []string{host}
	}
	protocol := spec.Get("listener.protocol").Text()
	listenerName := spec.Get("listener.name")
	// TLS passthrough always uses port 443. Any other listener is defined in the GlobalConfiguration.
	listener.Passthrough = protocol == "TLS_PASSTHROUGH"
	if listener.Passthrough {
		listenerName.AcceptText() // It can only be "tls-passthrough".
	} else {
		listener.Port = c.listenerPort(listenerName)
		if listener.Port == 0 {
			return // listenerPort has reported the missing listener
		}
	}
	switch secret := spec.Get("tls.secret").Text(); {
	case listener.Passthrough:
		route.Kind = "TLSRoute"
	case secret != "":
		listener.Secret = framework.HTTPS(object.Namespace, secret).Secret // HTTPS is called only to build the reference to the Secret.
		route.Kind = "TLSRoute"
		if route.Hostnames == nil { // A TLSRoute needs a hostname to route by.
			route.Kind = "TCPRoute"
		}
	case protocol == "UDP":
		route.Kind = "UDPRoute"
		route.Hostnames = nil
		listener.Protocol = gatewayv1.UDPProtocolType
	default:
		route.Kind = "TCPRoute"
		route.Hostnames = nil
		listener.Protocol = gatewayv1.TCPProtocolType
	}
	// A location is used to build the rule, because that type can resolve the name of an upstream.
	l := &location{converter: c, Rule: &framework.Rule{}, source: object}
	if backend, upstream := l.findUpstream(spec.Get("action.pass")); upstream.Exists() {
		l.BackendRefs = []gatewayv1.HTTPBackendRef{backend}
	}
	route.On = []framework.Listener{listener}
	route.Rules = []*framework.Rule{l.Rule}
	c.AddRoute(route)
}
