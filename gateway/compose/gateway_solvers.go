package compose

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

// A solver is the path of an Ingress that answers one HTTP-01 challenge, as cert-manager makes it. Its host may be served by the routes of
// a Gateway. The path is then added to the listener, and the Ingress takes nothing else from the routes.

// challengePath has a token as in RFC 8555 section 8.3.
var challengePath = regexp.MustCompile(`^` + regexp.QuoteMeta(acmeChallenges) + `[A-Za-z0-9_-]+$`)

const (
	challengePort = 80
	// These bound the copies of routes, which no namespace is charged for.
	maxSolverListeners, maxSolvers = 4, 16
)

// solverOutputs are empty unless a certificate is being issued.
type solverOutputs struct {
	// names are the hosts of Ingresses that have a solver.
	names map[model.HostName]struct{}
	// hosts stand in the place of those of listeners, or where those have none of that name.
	hosts map[model.HostName]map[model.ListenerID]*model.Host
}

func isSolver(p claim.Path) bool {
	return strings.HasPrefix(p.Value, acmeChallenges) && challengePath.MatchString(p.Value)
}

func (c *nameContest) pathsOf(e *entry) *claim.Host {
	return e.served.Host(model.HostKey{Name: c.name})
}

// noteSolvers follows the build of a host of Ingresses.
func (b *Builder) noteSolvers(name model.HostName) {
	c := nameContest{Builder: b, name: name}
	has := func(e *entry) bool { return slices.ContainsFunc(c.pathsOf(e).Paths, isSolver) }
	mark(b.solvers.names, name, name != model.AnyHost && !name.Wildcard() && slices.ContainsFunc(b.inputs.byHost[name], has))
}

// placeSolvers adds the solvers of the name to the listeners that get its challenges.
func (c *nameContest) placeSolvers() {
	last := c.solvers.hosts[c.name]
	var next map[model.ListenerID]*model.Host
	if _, has := c.solvers.names[c.name]; has && c.gateways.names.from != nil {
		for _, port := range c.gateways.names.from.Ports {
			if port.Scheme != model.HTTP || !port.Shared && port.Address.Port() != challengePort || len(next) == maxSolverListeners {
				continue
			}
			id := c.listenerOn(port)
			if host := c.withSolvers(id, last[id]); host != nil {
				store(&next, id, host)
			}
		}
	}
	if delete(c.solvers.hosts, c.name); next != nil {
		c.solvers.hosts[c.name] = next
	}
	for _, id := range slices.AppendSeq(slices.Collect(maps.Keys(last)), maps.Keys(next)) {
		key := c.name.On(id)
		if _, joined := c.changedHosts[key]; joined || last[id] != next[id] {
			c.changedHosts[key] = c.builtHost(key)
		}
	}
}

// listenerOn returns the listener of a port that gets the name, or "". It reports nothing.
func (c *nameContest) listenerOn(port *model.Port) model.ListenerID {
	id, _ := (&nameContest{Builder: c.Builder, name: c.name}).amongGateways(port)
	return id
}

// withSolvers returns the host of a listener with the solvers that it admits, or nil without any. It returns last if that is the same.
func (c *nameContest) withSolvers(id model.ListenerID, last *model.Host) *model.Host {
	var own, added []*model.Route
	if r := c.ruleHosts[c.name.On(id)]; r != nil {
		own = r.host.Routes
	}
	admitted := c.solverNamespaces(id)
	for _, e := range c.inputs.byHost[c.name] {
		for _, p := range c.pathsOf(e).Paths {
			if !admitted[e.served.Meta.Namespace] || !isSolver(p) || len(added) == maxSolvers {
				continue
			}
			if r := c.solverRoute(e, p.Value); r != nil && !c.hasExactRule(id, r.Match.Path) {
				added = append(added, r)
			}
		}
	}
	if added == nil {
		return nil
	}
	return sameOr(last, &model.Host{Name: c.name, Listener: id, Routes: append(added, own...)})
}

// solverRoute returns the route of the Ingress, with its own checks, for exactly that path. It is nil if the path has none that can be moved.
func (c *nameContest) solverRoute(e *entry, path string) *model.Route {
	rewrites := func(f model.Inline) bool { _, is := f.(model.RewritePath); return is }
	for _, r := range c.hosts[c.name].host.Routes {
		// Another Ingress of the host may have made a regular expression of the path.
		same := r.Match.Path.Value == path || r.Match.Path.Type == model.PathRegex && strings.Contains(r.Match.Path.Value, path[len("/.well-known"):])
		if same && keyOfSource(r.Source) == e.served.Key() && !r.Withdrawn && !slices.ContainsFunc(r.Inline, rewrites) {
			exact := *r
			exact.Match = model.Match{Path: model.PathMatch{Type: model.PathExact, Value: path}}
			return &exact
		}
	}
	return nil
}

// hasExactRule reports whether a route of the listener has that very path for the name. It keeps it.
func (c *nameContest) hasExactRule(id model.ListenerID, path model.PathMatch) bool {
	for pattern := range model.ServerNamePatterns(string(c.name)) {
		r := c.ruleHosts[hostOfServerName(pattern).On(id)]
		if r != nil && slices.ContainsFunc(r.routes, func(r *model.Route) bool { return r.Match.Path == path }) {
			return true
		}
	}
	return false
}

// solverNamespaces are those of the routes that serve the name on a listener, or over TLS on its Gateway, and that of the Gateway.
// Without such a route there are none. A route that is confined to other paths does not count for its own namespace.
func (c *nameContest) solverNamespaces(id model.ListenerID) map[string]bool {
	if id == "" {
		return nil
	}
	n, namespaces := &c.gateways.names, map[string]bool{}
	gateway := n.listeners[id].gateway
	for _, port := range n.from.Ports {
		other := c.listenerOn(port)
		if other != id && (port.Scheme == model.HTTP || n.listeners[other].gateway != gateway) {
			continue
		}
		routes, host := c.servingRoutes(other)
		for _, route := range routes {
			if namespaces[gateway.Namespace] = true; !slices.Contains(route.noSolvers, host.On(other)) {
				namespaces[route.Meta.Namespace] = true
			}
		}
	}
	return namespaces
}

// servingRoutes returns the routes of a listener that have the most specific host name for the name, and that host name.
func (c *nameContest) servingRoutes(id model.ListenerID) (routes []*version, host model.HostName) {
	for pattern := range model.ServerNamePatterns(string(c.name)) {
		host = hostOfServerName(pattern)
		if r := c.ruleHosts[host.On(id)]; r != nil {
			for _, part := range r.parts {
				routes = append(routes, part.version)
			}
			return routes, host
		}
		if e := c.gateways.names.places[routePlace{id, cmp.Or(host, model.AnyServerName)}]; e != nil {
			return []*version{e.served}, host
		}
	}
	return nil, model.AnyHost
}

// pastSolvers returns the Ingress that competes with a listener for the name: the oldest that is more than a solver which the listener
// admits, or the one that the solvers have displaced. Without one, it returns nil and keeps the name for the listener.
func (c *nameContest) pastSolvers(port *model.Port, id model.ListenerID, oldest *version) *version {
	if _, has := c.solvers.names[c.name]; !has || id == "" {
		return oldest
	}
	// The routes must not get a name that another Ingress would have without the solver.
	routes, host := c.servingRoutes(id)
	displaced, alias := c.displaced()
	if routes == nil || host != c.name && displaced != nil || host == model.AnyHost && c.hosts[model.AnyHost] != nil {
		return oldest
	}
	first := slices.MinFunc(routes, func(a, b *version) int { return a.Meta.Created.Compare(b.Meta.Created) })
	if displaced != nil && !slices.ContainsFunc(c.inputs.byHost[c.name], c.isMoreThanSolver) {
		if !first.Meta.Created.Before(displaced.Meta.Created) {
			return displaced
		}
		if alias != nil && !alias.Redirect {
			c.rivals = append(c.rivals, rivalry{winner: c.name.On(id), loser: model.HostKey{Name: alias.of}, verified: c.verifiedOn(id)})
		}
	}
	admitted := c.solverNamespaces(id)
	for _, e := range c.inputs.byHost[c.name] {
		if !admitted[e.served.Meta.Namespace] || c.isMoreThanSolver(e) {
			return e.served
		}
	}
	c.keep = append(c.keep, keptName{port.Address, c.name, id, first.Meta.Created})
	return nil
}

func (c *nameContest) isMoreThanSolver(e *entry) bool {
	asked := c.pathsOf(e)
	return asked.Fallback != nil || slices.ContainsFunc(asked.Paths, func(p claim.Path) bool { return !isSolver(p) })
}

// displaced returns the Ingress that would serve the name if none had a rule for it, or nil. alias is set if it has that very name as one.
func (c *nameContest) displaced() (v *version, alias *aliasClaim) {
	for _, a := range c.inputs.byAlias[c.name] {
		if c.refuseAlias(a) == "" {
			return a.entry.served, &a
		}
	}
	wildcard, _ := wildcardOf(c.name)
	if c.hosts[wildcard] == nil {
		return nil, nil
	}
	if entries := c.inputs.byHost[wildcard]; len(entries) > 0 {
		return entries[0].served, nil
	}
	return c.inputs.byAlias[wildcard][0].entry.served, nil
}
