package conflict

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/l4"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/model"
)

// A solver is the temporary Ingress that cert-manager creates to respond to an ACME HTTP-01 challenge. This file lets solvers work for
// hostnames that a Gateway serves.
//
// For example, an HTTPRoute serves shop.example.com, and cert-manager creates a solver for
// shop.example.com/.well-known/acme-challenge/TOKEN. The challenge arrives at the Gateway and would never reach that Ingress, so
// placeSolvers copies the solver's route to the Gateway's HTTP listeners. competingIngress keeps the solver from taking the whole
// hostname away from the HTTPRoute.
//
// A nameContest decides whether Ingresses or Gateway listeners get one hostname, c.name. It reads this state:
//
//   - c.ingresses.Hosts has the virtual hosts of Ingresses. sharedHostKey(name) is the key of such a host on the addresses that
//     Ingresses share with Gateways.
//   - c.rules.Hosts has the virtual hosts of Gateway API routes, with one for each hostname and listener.
//   - c.names has the ports and listeners of the Gateways, and their TLSRoutes.
//   - c.Inputs.ByHost and ByAlias list the Ingresses that have a hostname in a rule or as an alias, oldest first. The Served version
//     of each is its newest version or, if that is invalid, its last good one.

const (
	challengePort = 80
	// The copied routes do not count towards any namespace's quota, so their number is limited for each hostname.
	maxSolverListeners = 4
	maxSolvers         = 16
)

// pathsOf returns the paths that the served version of an Ingress has for the hostname.
func (c *nameContest) pathsOf(ingressEntry *core.Entry) *claim.Host {
	return ingressEntry.Served.Host(model.HostKey{Name: c.name})
}

// placeSolvers adds the solvers for the hostname to the listeners that receive its challenges.
func (c *nameContest) placeSolvers() {
	// last and next hold the virtual hosts with solvers added, by listener, before and after this call.
	last := c.solverHosts[c.name]
	var next map[model.ListenerID]*model.Host
	_, hasSolver := c.ingresses.SolverNames[c.name]
	if hasSolver && c.names.gateways != nil {
		for _, port := range c.names.gateways.Ports {
			// Challenges arrive on port 80. A router may forward that port to another one, so also accept a port that is shared
			// with Ingresses, and a port on an address that the administrator has reserved for certain Gateways.
			getsChallenges := port.Address.Port() == challengePort || port.Shared || c.Options.IsExclusive(port.Address.Addr())
			if port.Scheme != model.HTTP || !getsChallenges || len(next) == maxSolverListeners {
				continue
			}
			id := c.listenerOn(port)
			if host := c.withSolvers(id, last[id]); host != nil {
				collection.Store(&next, id, host) // next[id] = host, after creating the map if it is nil
			}
		}
	}
	delete(c.solverHosts, c.name)
	if next != nil {
		c.solverHosts[c.name] = next
	}
	// Put the changed hosts into the model. If an earlier stage has rebuilt one of these hosts, replace it by the copy with the solvers.
	affectedListeners := slices.Collect(maps.Keys(last))
	affectedListeners = slices.AppendSeq(affectedListeners, maps.Keys(next))
	for _, id := range affectedListeners {
		key := c.name.On(id)
		_, alreadyChanged := c.ChangedHosts[key]
		if alreadyChanged || last[id] != next[id] {
			c.ChangedHosts[key] = c.builtHost(key) // the copy from c.solverHosts if there is one, and otherwise the host without solvers
		}
	}
}

// listenerOn returns the listener that serves the hostname on a port, or "". It uses a temporary contest, so no problems are recorded.
func (c *nameContest) listenerOn(port *model.Port) model.ListenerID {
	id, _ := (&nameContest{Stage: c.Stage, name: c.name}).chooseListener(port)
	return id
}

// withSolvers returns the listener's virtual host with the permitted solvers added, or nil if there are none. If the result equals
// last, it returns last.
func (c *nameContest) withSolvers(id model.ListenerID, last *model.Host) *model.Host {
	var listenerRoutes, solverRoutes []*model.Route
	if r := c.rules.Hosts[c.name.On(id)]; r != nil {
		listenerRoutes = r.Result.Routes
	}
	admitted := c.solverNamespaces(id)
	// Go through the paths of all Ingresses that have the hostname.
	for _, ingressEntry := range c.Inputs.ByHost[sharedHostKey(c.name)] {
		for _, p := range c.pathsOf(ingressEntry).Paths {
			if !admitted[ingressEntry.Served.Meta.Namespace] || !urlmatch.IsSolver(p) || len(solverRoutes) == maxSolvers {
				continue
			}
			if r := c.solverRoute(ingressEntry, p.Value); r != nil && !c.hasExactRule(id, r.Match.Path) {
				solverRoutes = append(solverRoutes, r)
			}
		}
	}
	if solverRoutes == nil {
		return nil
	}
	return collection.ReuseIfEqual(last, &model.Host{Name: c.name, Listener: id, Routes: append(solverRoutes, listenerRoutes...)})
}

// solverRoute returns a copy of the Ingress's route that matches exactly the challenge path, and keeps its access checks. It returns
// nil if there is no such route, if the route rewrites the path, or if the newest version of the Ingress has removed it.
func (c *nameContest) solverRoute(ingressEntry *core.Entry, path string) *model.Route {
	rewrites := func(f model.Inline) bool {
		_, isRewrite := f.(model.RewritePath)
		return isRewrite
	}
	for _, r := range c.ingresses.Hosts[sharedHostKey(c.name)].Host.Routes {
		// use-regex on another Ingress of the host may have turned the path into a regex. Compare only the part after "/.well-known",
		// because the dot may be escaped.
		matchesAsRegex := r.Match.Path.Type == model.PathRegex && strings.Contains(r.Match.Path.Value, path[len("/.well-known"):])
		samePath := r.Match.Path.Value == path || matchesAsRegex
		if !samePath || versions.KeyOfSource(r.Source) != ingressEntry.Served.Key() {
			continue
		}
		// A route is withdrawn if only the last good version of the Ingress still has it.
		if r.Withdrawn || slices.ContainsFunc(r.Inline, rewrites) {
			continue
		}
		exact := *r
		exact.Match = model.Match{Path: model.PathMatch{Type: model.PathExact, Value: path}}
		return &exact
	}
	return nil
}

// hasExactRule reports whether a route on the listener already matches exactly this path. Such a route wins over the solver.
func (c *nameContest) hasExactRule(id model.ListenerID, path model.PathMatch) bool {
	for pattern := range model.ServerNamePatterns(string(c.name)) { // the hostname itself, then ever wider wildcards
		r := c.rules.Hosts[urlmatch.HostOfServerName(pattern).On(id)]
		if r != nil && slices.ContainsFunc(r.Routes, func(r *model.Route) bool { return r.Match.Path == path }) {
			return true
		}
	}
	return false
}

// solverNamespaces returns the namespaces whose solvers may be added to a listener. These are the namespaces of the routes that serve
// the hostname, either on this listener or on a TLS listener of the same Gateway, plus the Gateway's namespace. The result is empty if
// there is no such route. A route's namespace is left out if it may serve only certain ("delegated") paths of the hostname, and the
// challenge path is not among them.
func (c *nameContest) solverNamespaces(id model.ListenerID) map[string]bool {
	if id == "" {
		return nil
	}
	names := &c.names
	namespaces := map[string]bool{}
	gateway := names.listeners[id].gateway
	for _, port := range names.gateways.Ports {
		other := c.listenerOn(port)
		isTLSOfSameGateway := port.Scheme != model.HTTP && names.listeners[other].gateway == gateway
		if other != id && !isTLSOfSameGateway {
			continue
		}
		routes, host := c.servingRoutes(other)
		for _, route := range routes {
			namespaces[gateway.Namespace] = true
			// ACMEDeniedHosts lists the hosts on which the challenge path is not delegated to the route's namespace.
			if !slices.Contains(route.ACMEDeniedHosts, host.On(other)) {
				namespaces[route.Meta.Namespace] = true
			}
		}
	}
	return namespaces
}

// servingRoutes returns the routes on a listener whose hostname pattern matches c.name most specifically, and that pattern.
func (c *nameContest) servingRoutes(id model.ListenerID) (routes []*versions.Version, host model.HostName) {
	for pattern := range model.ServerNamePatterns(string(c.name)) {
		host = urlmatch.HostOfServerName(pattern)
		if r := c.rules.Hosts[host.On(id)]; r != nil {
			for _, part := range r.Parts { // one part for each HTTPRoute or GRPCRoute
				routes = append(routes, part.Version)
			}
			return routes, host
		}
		slot := l4.RouteSlot{Listener: id, Name: cmp.Or(host, model.AnyServerName)}
		if tlsRoute := c.names.tlsRoutes[slot]; tlsRoute != nil {
			return []*versions.Version{tlsRoute.Served}, host
		}
	}
	return nil, model.AnyHost
}

// competingIngress returns the Ingress that competes with a listener for the hostname, ignoring the solvers that the listener permits.
// That is the oldest other Ingress, or the alias or wildcard Ingress that the solvers have displaced. If there is no competitor, it
// assigns the hostname to the listener and returns nil. oldest is the Ingress that would compete if solvers got no special treatment.
//
// For example, a solver for shop.example.com "displaces" an Ingress for *.example.com, because an exact host wins over a wildcard.
func (c *nameContest) competingIngress(port *model.Port, id model.ListenerID, oldest *versions.Version) *versions.Version {
	if _, hasSolver := c.ingresses.SolverNames[c.name]; !hasSolver || id == "" {
		return oldest
	}
	// A solver must not help routes to get a hostname that an Ingress would serve without the solver. So the Ingresses still compete if
	// no route matches, if the routes match only by wildcard while an Ingress is displaced, or if both sides are catch-alls.
	routes, routePattern := c.servingRoutes(id)
	displaced, alias := c.displacedIngress()
	wildcardDisplacesIngress := routePattern != c.name && displaced != nil
	bothAreCatchAlls := routePattern == model.AnyHost && c.ingresses.Hosts[sharedHostKey(model.AnyHost)] != nil
	if routes == nil || wildcardDisplacesIngress || bothAreCatchAlls {
		return oldest
	}
	oldestRoute := slices.MinFunc(routes, func(a, b *versions.Version) int { return a.Meta.Created.Compare(b.Meta.Created) })
	// If the hostname has only solver Ingresses, the real competitor is the displaced Ingress. It wins unless the route is older.
	if displaced != nil && !slices.ContainsFunc(c.Inputs.ByHost[sharedHostKey(c.name)], c.hasNonSolverPaths) {
		if !oldestRoute.Meta.Created.Before(displaced.Meta.Created) {
			return displaced
		}
		// The route takes the requests of an alias. Record that, so that CloseGaps can check that no access control is bypassed.
		if alias != nil && !alias.Redirect {
			c.conflicts = append(c.conflicts, core.HostConflict{
				Winner: c.name.On(id), Loser: alias.OriginalHost, MutualTLSListener: c.listenerIfMutualTLS(id),
			})
		}
	}
	// Any Ingress that is more than a permitted solver competes. The list is sorted oldest first.
	admitted := c.solverNamespaces(id)
	for _, ingressEntry := range c.Inputs.ByHost[sharedHostKey(c.name)] {
		if !admitted[ingressEntry.Served.Meta.Namespace] || c.hasNonSolverPaths(ingressEntry) {
			return ingressEntry.Served
		}
	}
	// No Ingress competes, so reserve the hostname on this address for the listener.
	c.reservations = append(c.reservations, reservation{port.Address, c.name, id, oldestRoute.Meta.Created})
	return nil
}

func (c *nameContest) hasNonSolverPaths(ingressEntry *core.Entry) bool {
	host := c.pathsOf(ingressEntry)
	return host.Fallback != nil || slices.ContainsFunc(host.Paths, func(p claim.Path) bool { return !urlmatch.IsSolver(p) })
}

// displacedIngress returns the Ingress that would serve the hostname through an alias or a wildcard if no Ingress had a rule for it,
// or nil. alias is set if the Ingress lists exactly this hostname as an alias.
func (c *nameContest) displacedIngress() (v *versions.Version, alias *core.AliasClaim) {
	for _, a := range c.Inputs.ByAlias[sharedHostKey(c.name)] {
		if c.ingresses.WhyAliasRefused(a) == "" { // There is no reason to refuse the alias.
			return a.Entry.Served, &a
		}
	}
	wildcard, _ := urlmatch.WildcardOf(c.name)
	if c.ingresses.Hosts[sharedHostKey(wildcard)] == nil {
		return nil, nil
	}
	// The wildcard host exists, so it comes either from an Ingress rule or from an alias. The first entry is the oldest.
	if entries := c.Inputs.ByHost[sharedHostKey(wildcard)]; len(entries) > 0 {
		return entries[0].Served, nil
	}
	return c.Inputs.ByAlias[sharedHostKey(wildcard)][0].Entry.Served, nil
}
