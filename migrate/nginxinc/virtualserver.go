package nginxinc

import (
	"cmp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
)

// virtualServer converts a VirtualServer and the VirtualServerRoutes that it delegates paths to into HTTPRoutes.
// Problems are reported on the input field: with Close if the route must reject all requests, and otherwise with Differs or Note.
type virtualServer struct {
	server
	on []framework.Listener
}

func (c *converter) convertVirtualServers() {
	reached := map[*framework.Object]bool{}
	for _, root := range slices.DeleteFunc(c.Objects(kindServer), rejected) {
		v := &virtualServer{server: server{converter: c, root: root}}
		v.listen()
		own := v.newPart(root, nil)
		for _, route := range root.Get("spec.routes").Items() {
			if !route.Get("route").Exists() {
				v.convertRoute(&own, route, route)
			} else if child := v.delegate(&own, route); child != nil {
				reached[child] = true
			}
		}
		if own.locations != nil {
			v.parts = slices.Insert(v.parts, 0, own)
		}
		for _, p := range v.parts {
			c.AddRoute(p.route)
			for _, upstream := range p.route.Source.Get("spec.upstreams").Items() {
				// Converting an action reads its upstream, so an unread upstream is unused.
				if upstream.Get("service").Unread() != nil {
					upstream.Note("no action names it")
				}
			}
		}
		if owner := c.ownerOf(root, root.Get("spec.host").Text()); owner != root {
			root.Get("spec.host").Close(lostHost, owner)
		}
		v.finish()
	}
	for _, child := range c.Objects(kindServerRoute) {
		if !reached[child] {
			child.Get("spec").Differs("no VirtualServer in the input names it, so it is not converted; add that to the input, or delete it")
		}
	}
}

// readListeners determines the HTTP and HTTPS listeners of the VirtualServer, and its redirect to HTTPS.
func (v *virtualServer) listen() {
	spec := v.root.Get("spec")
	spec.Get("ingressClassName").AcceptText()
	v.on = []framework.Listener{framework.HTTP()}
	if tls := spec.Get("tls"); tls.Exists() {
		v.on = append(v.on, framework.HTTPS(v.root.Namespace, tls.Get("secret").Text()))
		tls.Get("redirect.basedOn").AcceptText() // With no proxy in front, both of its values mean the request's scheme.
		if status := cmp.Or(tls.Get("redirect.code").Int(), movedPermanently); tls.Get("redirect.enable").Bool() {
			v.redirect = status
		}
		if issuer := tls.Get("cert-manager"); issuer.Exists() {
			issuer.Differs("the Certificate is deleted with the VirtualServer; write one of your own for the same Secret")
		}
	}
	if custom := spec.Get("listener"); custom.Exists() {
		all := v.on
		v.on = nil
		for _, l := range all {
			if name := custom.Get(strings.ToLower(string(l.Protocol))); name.Exists() {
				l.Port = v.portOf(name)
				v.on = append(v.on, l)
			}
		}
	}
}

// newServerRoute creates an empty route for the VirtualServer or one of its VirtualServerRoutes. from lists the input fields whose
// findings apply to the route; the host-wide fields of the VirtualServer are added to it.
func (v *virtualServer) newPart(source *framework.Object, from []framework.Field) part {
	spec := v.root.Get("spec")
	for _, key := range spec.Keys() {
		if key != "routes" && key != "upstreams" {
			from = append(from, spec.Key(key))
		}
	}
	return part{route: &framework.Route{Source: source, Hostnames: []string{spec.Get("host").Text()}, On: slices.Clone(v.on), From: from}}
}

// convertDelegation converts the VirtualServerRoute that a route refers to, and returns that object. If the object is missing or the
// controller would not serve it, the delegated path fails closed and the result is nil.
func (v *virtualServer) delegate(own *part, route framework.Field) *framework.Object {
	namespace, name := reference(v.root.Namespace, route.Get("route").Text())
	child := v.Find(kindServerRoute, namespace, name)
	path := route.Get("path").Text()
	leaves := func(sub framework.Field) bool { return !strings.HasPrefix(sub.Get("path").Text(), path) }
	if child == nil || rejected(child) || child.Get("spec.host").Text() != v.root.Get("spec.host").Text() || slices.ContainsFunc(child.Get("spec.subroutes").Items(), leaves) {
		l := v.newLocation(own, route)
		l.close(route, "VirtualServerRoute %s/%s is not in the input, is rejected, or has another host or a path outside of this one; add or correct it", namespace, name)
		own.locations = append(own.locations, l)
		return nil
	}
	child.Get("spec.ingressClassName").AcceptText()
	p := v.newPart(child, []framework.Field{route})
	for _, sub := range child.Get("spec.subroutes").Items() {
		v.convertRoute(&p, sub, route)
	}
	v.parts = append(v.parts, p)
	return child
}

// newLocation creates a location that matches a route's path. The path may start with one of nginx's modifiers: "~" (regular
// expression), "~*" (case-insensitive regular expression), "=" (exact) or "^~" (prefix that beats regular expressions).
func (v *virtualServer) newLocation(p *part, route framework.Field) *location {
	l := &location{converter: v.converter, Rule: &framework.Rule{From: []framework.Field{route}}, of: p.route.Source}
	path := route.Get("path").Text()
	switch rest := strings.TrimSpace(strings.TrimLeft(path, "=~*")); {
	case strings.HasPrefix(path, "~*"):
		l.matchRegex("(?i)", rest)
	case strings.HasPrefix(path, "~"):
		l.matchRegex("", rest)
	case strings.HasPrefix(path, "="):
		l.Matches = []gatewayv1.HTTPRouteMatch{framework.Exact(rest)}
	default:
		l.StringPrefix = cmp.Or(strings.TrimSpace(strings.TrimPrefix(path, "^~")), "/")
		l.Matches = []gatewayv1.HTTPRouteMatch{framework.Prefix(l.StringPrefix)}
	}
	if strings.HasPrefix(path, "^~") {
		l.beforeRegexes = l.StringPrefix
	}
	return l
}

// convertRoute adds a location for each conditional match of a route, and a last one for all other requests. parent is the delegating
// route, from which a subroute inherits policies and snippets. For a top-level route, it is the route itself.
func (v *virtualServer) convertRoute(p *part, route, outer framework.Field) {
	inherited := func(key string) framework.Field {
		if outer.Get(key).Use(); route.Get(key).Exists() {
			return route.Get(key)
		}
		return outer.Get(key)
	}
	previous := -1
	for _, holder := range append(route.Get("matches").Items(), route) {
		l := v.newLocation(p, route)
		conditions := holder.Get("conditions").Items()
		for _, condition := range conditions {
			l.addCondition(condition)
		}
		// nginx tries matches in the order written, but Gateway API orders them by the kind and number of their conditions.
		if rank := l.rank(); previous >= 0 && rank > previous {
			holder.Get("conditions").Differs("this match now goes before the one above it, for it has more conditions, or one on the method")
		}
		previous = l.rank()
		l.act(holder)
		l.applyPolicies(policyRefs(v.root.Get("spec.policies")), policyRefs(inherited("policies")))
		l.convertSnippet(v.orDefault(v.root.Get("spec.server-snippets"), "server-snippets"))
		l.convertSnippet(v.orDefault(inherited("location-snippets"), "location-snippets"))
		p.locations = append(p.locations, l)
	}
}

func policyRefs(field framework.Field) (refs []policyRef) {
	for _, item := range field.Items() {
		refs = append(refs, policyRef{item, cmp.Or(item.Get("namespace").Text(), field.Object().Namespace), item.Get("name").Text()})
	}
	return refs
}

// listenerPort returns the port of a named listener in the GlobalConfiguration, or 0 if there is no such listener.
func (c *converter) portOf(name framework.Field) int {
	for _, global := range c.Objects(kindGlobal) {
		for _, listener := range global.Get("spec.listeners").Items() {
			if listener.Get("name").Text() == name.Text() {
				listener.Get("protocol").AcceptText()
				listener.Get("ssl").AcceptBool()
				if listener.Get("ipv4").Exists() || listener.Get("ipv6").Exists() {
					name.Close("the listener is bound to one address, and a Gateway serves all of its own; give the route a Gateway with that address")
				}
				return listener.Get("port").Int()
			}
		}
	}
	name.Close("no GlobalConfiguration in the input has this listener; add it")
	return 0
}

// convertTransportServer converts a TransportServer into a TLSRoute, TCPRoute or UDPRoute.
func (c *converter) convertTransportServer(o *framework.Object) {
	spec := o.Get("spec")
	spec.Get("ingressClassName").AcceptText()
	r := &framework.Route{Source: o, Kind: "TLSRoute", From: c.globalCode(o)}
	on := framework.Listener{Port: 443, Protocol: gatewayv1.TLSProtocolType, Gateway: c.gatewayOf(o)}
	if host := spec.Get("host").Text(); host != "" {
		r.Hostnames = []string{host}
	}
	protocol := spec.Get("listener.protocol").Text()
	name := spec.Get("listener.name")
	if on.Passthrough = protocol == "TLS_PASSTHROUGH"; on.Passthrough {
		name.AcceptText()
	} else if on.Port = c.portOf(name); on.Port == 0 {
		return
	}
	switch secret := spec.Get("tls.secret").Text(); {
	case on.Passthrough:
	case secret != "":
		on.Secret = framework.HTTPS(o.Namespace, secret).Secret
		if r.Hostnames == nil {
			r.Kind = "TCPRoute"
		}
	case protocol == "UDP":
		r.Kind = "UDPRoute"
		r.Hostnames = nil
		on.Protocol = gatewayv1.UDPProtocolType
	default:
		r.Kind = "TCPRoute"
		r.Hostnames = nil
		on.Protocol = gatewayv1.TCPProtocolType
	}
	l := &location{converter: c, Rule: &framework.Rule{}, of: o}
	if backend, upstream := l.upstream(spec.Get("action.pass")); upstream.Exists() {
		l.BackendRefs = []gatewayv1.HTTPBackendRef{backend}
	}
	r.On, r.Rules = []framework.Listener{on}, []*framework.Rule{l.Rule}
	c.AddRoute(r)
}
