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
// The methods below belong to nameContest, which decides whether Ingresses or Gateway listeners get one hostname, c.name. The Ingresses
// share one virtual host for that name, whose key is sharedHostKey(c.name). Gateway API routes have one virtual host on each listener,
// whose key is c.name.On(listener).

const (
	challengePort = 80
	// The copied routes do not count towards any namespace's quota, so their number is limited for each hostname.
	maxSolverListeners = 4
	maxSolvers         = 16
)

// pathsOf returns the paths that an Ingress has for the hostname. Served is the version of the Ingress that is in effect: its newest
// version or, if that is invalid, its last good one.
func (c *nameContest) pathsOf(ingressEntry *core.Entry) *claim.Host {
	return ingressEntry.Served.Host(model.HostKey{Name: c.name})
}

// placeSolvers adds the solvers for the hostname to the listeners that receive its challenges.
func (c *nameContest) placeSolvers() {
	previousHosts := c.solverHosts[c.name] // by listener, the virtual hosts to which the previous build has added solvers
	newHosts := c.hostsWithSolvers(previousHosts)
	delete(c.solverHosts, c.name)
	if newHosts != nil {
		c.solverHosts[c.name] = newHosts
	}
	// Each entry of ChangedHosts replaces a host in the proxy's configuration. A host needs a new entry in two cases: its solvers have
	// changed, or an earlier stage has rebuilt it and stored it there without the solvers.
	affectedListeners := slices.Collect(maps.Keys(previousHosts))
	affectedListeners = slices.AppendSeq(affectedListeners, maps.Keys(newHosts))
	for _, id := range affectedListeners {
		key := c.name.On(id)
		_, alreadyChanged := c.ChangedHosts[key]
		if alreadyChanged || previousHosts[id] != newHosts[id] {
			c.ChangedHosts[key] = c.builtHost(key) // the copy from c.solverHosts if there is one, and otherwise the host without solvers
		}
	}
}

// hostsWithSolvers returns the hostname's virtual hosts with the solvers added, by listener, or nil if there are none. last is the result
// from the previous build.
func (c *nameContest) hostsWithSolvers(last map[model.ListenerID]*model.Host) map[model.ListenerID]*model.Host {
	if _, hasSolver := c.ingresses.SolverNames[c.name]; !hasSolver || c.assignment.gateways == nil {
		return nil
	}
	var hosts map[model.ListenerID]*model.Host
	for _, port := range c.assignment.gateways.Ports { // the ports of all Gateways
		if !c.mayReceiveChallenges(port) || len(hosts) == maxSolverListeners {
			continue
		}
		id := c.listenerOn(port)
		if host := c.withSolvers(id, last[id]); host != nil {
			collection.Store(&hosts, id, host) // hosts[id] = host, after creating the map if it is nil
		}
	}
	return hosts
}

// mayReceiveChallenges reports whether the CA's requests may arrive on a port. The CA connects to port 80, but a NAT router may forward
// that to a port such as 8080. So we also accept a port that is shared with Ingresses, and a port on an exclusive address, which the
// administrator has reserved for certain Gateways.
func (c *nameContest) mayReceiveChallenges(port *model.Port) bool {
	if port.Scheme != model.HTTP {
		return false
	}
	return port.Address.Port() == challengePort || port.Shared || c.Options.IsExclusive(port.Address.Addr())
}

// listenerOn returns the listener that serves the hostname on a port, or "". chooseListener finds that listener, but also records conflicts
// and problems in its receiver. They must not be recorded twice, so it is called on a temporary nameContest.
func (c *nameContest) listenerOn(port *model.Port) model.ListenerID {
	id, _ := (&nameContest{Stage: c.Stage, name: c.name}).chooseListener(port)
	return id
}

// withSolvers returns the listener's virtual host with the permitted solvers added, or nil if there are none. A solver is "permitted" if
// its namespace may get a certificate for the hostname, which solverNamespaces decides.
//
// last is the result from the previous build. If nothing has changed, withSolvers returns that same pointer, so that the caller can compare
// pointers.
func (c *nameContest) withSolvers(id model.ListenerID, last *model.Host) *model.Host {
	var listenerRoutes, solverRoutes []*model.Route
	if listenerHost := c.gatewayRoutes.Hosts[c.name.On(id)]; listenerHost != nil {
		listenerRoutes = listenerHost.Result.Routes
	}
	permittedNamespaces := c.solverNamespaces(id)
	// Go through the paths of all Ingresses that have the hostname.
	for _, ingressEntry := range c.Inputs.IngressesByHost[sharedHostKey(c.name)] {
		for _, p := range c.pathsOf(ingressEntry).Paths {
			if !permittedNamespaces[ingressEntry.Served.Meta.Namespace] || !urlmatch.IsACMESolver(p) || len(solverRoutes) == maxSolvers {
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
	rewrites := func(f model.Inline) bool { // an Inline is a route's path rewrite or its redirect to HTTPS
		_, isRewrite := f.(model.RewritePath)
		return isRewrite
	}
	for _, r := range c.ingresses.Hosts[sharedHostKey(c.name)].Host.Routes {
		// The annotation use-regex on another Ingress of the host may have turned the path into a regex. Compare only the part after
		// "/.well-known", because the regex may have escaped that dot.
		matchesAsRegex := r.Match.Path.Type == model.PathRegex && strings.Contains(r.Match.Path.Value, path[len("/.well-known"):])
		samePath := r.Match.Path.Value == path || matchesAsRegex
		if !samePath || versions.KeyOfSource(r.Source) != ingressEntry.Served.Key() { // another path, or the route of another Ingress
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
		host := c.gatewayRoutes.Hosts[urlmatch.HostOfServerName(pattern).On(id)]
		if host != nil && slices.ContainsFunc(host.Routes, func(r *model.Route) bool { return r.Match.Path == path }) {
			return true
		}
	}
	return false
}

// solverNamespaces returns the namespaces whose solvers may be added to an HTTP listener. A solver obtains a certificate, so only a
// namespace that already serves the hostname qualifies. For example, an HTTPRoute in the namespace shop serves it through a Gateway in
// infra. Then shop and infra qualify. The HTTPRoute may be attached to this listener, or to a TLS listener of the same Gateway.
func (c *nameContest) solverNamespaces(id model.ListenerID) map[string]bool {
	if id == "" {
		return nil
	}
	assignment := &c.assignment
	namespaces := map[string]bool{}
	gateway := assignment.listenerOwners[id].gateway
	// Look at the listener id itself, and at the TLS listeners of the same Gateway.
	for _, port := range assignment.gateways.Ports {
		listenerOnPort := c.listenerOn(port)
		isTLSOfSameGateway := port.Scheme != model.HTTP && assignment.listenerOwners[listenerOnPort].gateway == gateway
		if listenerOnPort != id && !isTLSOfSameGateway {
			continue
		}
		routes, host := c.servingRoutes(listenerOnPort)
		for _, route := range routes {
			namespaces[gateway.Namespace] = true
			// The route's namespace qualifies too, with one exception. Suppose that a policy lets it serve only /shop on the host. It must then not
			// serve the challenge path, and ACMEDeniedHosts lists the host.
			if !slices.Contains(route.ACMEDeniedHosts, host.On(listenerOnPort)) {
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
		if r := c.gatewayRoutes.Hosts[host.On(id)]; r != nil {
			for _, part := range r.Parts { // one part for each HTTPRoute or GRPCRoute
				routes = append(routes, part.Version)
			}
			return routes, host
		}
		// The listener has no HTTP routes for this pattern, but it may have a TLSRoute. For TLSRoutes, the catch-all pattern is "*"
		// (AnyServerName) instead of "".
		slot := l4.RouteSlot{Listener: id, Name: cmp.Or(host, model.AnyServerName)}
		if tlsRoute := c.assignment.tlsRoutes[slot]; tlsRoute != nil {
			return []*versions.Version{tlsRoute.Served}, host
		}
	}
	return nil, model.AnyHost
}

// competingIngress returns the Ingress that competes with the listener id for the hostname. Normally that is the argument oldest, the
// oldest Ingress for the hostname. But creating a solver must not change who serves the hostname, which takes two corrections.
//
// First, a permitted solver does not compete, because its path has been copied to the listener. If no other Ingress competes,
// competingIngress reserves the hostname for the listener, and returns nil.
//
// Second, a solver may "displace" another Ingress. For example, an Ingress for *.example.com serves shop.example.com, until a solver for
// exactly that name takes precedence over the wildcard. The displaced Ingress still wants the hostname, so it competes in the solver's
// place.
func (c *nameContest) competingIngress(port *model.Port, id model.ListenerID, oldest *versions.Version) *versions.Version {
	if _, hasSolver := c.ingresses.SolverNames[c.name]; !hasSolver || id == "" {
		return oldest
	}
	routes, routePattern := c.servingRoutes(id) // routePattern is the hostname in these routes, such as *.example.com
	displaced, alias := c.displacedIngress()
	// In the next three cases, the listener would not serve the hostname even if there were no solver, so the normal result applies.
	if routes == nil {
		return oldest // The listener has no route for the hostname.
	}
	if routePattern != c.name && displaced != nil {
		return oldest // The routes do not name the hostname exactly, so without the solver the displaced Ingress would serve it.
	}
	if routePattern == model.AnyHost && c.ingresses.Hosts[sharedHostKey(model.AnyHost)] != nil {
		return oldest // A catch-all Ingress takes precedence over catch-all routes.
	}

	oldestRoute := slices.MinFunc(routes, func(a, b *versions.Version) int { return a.Meta.Created.Compare(b.Meta.Created) })
	ingressesOldestFirst := c.Inputs.IngressesByHost[sharedHostKey(c.name)]
	// If all Ingresses with a rule for the hostname are solvers, the displaced Ingress is the competitor, unless the route is older.
	if displaced != nil && !slices.ContainsFunc(ingressesOldestFirst, c.hasNonSolverPaths) {
		if !oldestRoute.Meta.Created.Before(displaced.Meta.Created) {
			return displaced
		}
		// The route is older, so the displaced Ingress is out of the contest. If that Ingress has served the hostname as an alias, its requests
		// go to the route instead. Record that conflict, so that BlockCheckBypasses can make sure that they do not bypass the Ingress's access
		// control.
		if alias != nil && !alias.Redirect {
			c.conflicts = append(c.conflicts, core.HostConflict{
				Winner: c.name.On(id), Loser: alias.OriginalHost, MutualTLSListener: c.listenerIfMutualTLS(id),
			})
		}
	}
	// The oldest Ingress that is not a permitted solver competes. If there is none, add a reservation, which tells the proxy to use the
	// listener although an Ingress has the hostname.
	permittedNamespaces := c.solverNamespaces(id)
	for _, ingressEntry := range ingressesOldestFirst {
		isPermittedSolver := permittedNamespaces[ingressEntry.Served.Meta.Namespace] && !c.hasNonSolverPaths(ingressEntry)
		if !isPermittedSolver {
			return ingressEntry.Served
		}
	}
	c.reservations = append(c.reservations, reservation{
		port: port.Address, name: c.name, listener: id, routeCreated: oldestRoute.Meta.Created,
	})
	return nil
}

// hasNonSolverPaths reports whether an Ingress serves more than ACME challenges on the hostname. Its default backend (Fallback) counts too.
func (c *nameContest) hasNonSolverPaths(ingressEntry *core.Entry) bool {
	host := c.pathsOf(ingressEntry)
	return host.Fallback != nil || slices.ContainsFunc(host.Paths, func(p claim.Path) bool { return !urlmatch.IsACMESolver(p) })
}

// displacedIngress returns the Ingress that would serve the hostname through an alias or a wildcard if no Ingress had a rule for it,
// or nil. alias is set if the Ingress lists exactly this hostname as an alias.
func (c *nameContest) displacedIngress() (v *versions.Version, alias *core.AliasClaim) {
	for _, a := range c.Inputs.AliasClaimsByHost[sharedHostKey(c.name)] {
		if c.ingresses.WhyAliasRefused(a) == "" { // There is no reason to refuse the alias.
			return a.Entry.Served, &a
		}
	}
	wildcard, _ := urlmatch.WildcardOf(c.name)
	if c.ingresses.Hosts[sharedHostKey(wildcard)] == nil {
		return nil, nil
	}
	// The wildcard host exists, so it comes either from an Ingress rule or from an alias. The first entry is the oldest.
	if entries := c.Inputs.IngressesByHost[sharedHostKey(wildcard)]; len(entries) > 0 {
		return entries[0].Served, nil
	}
	return c.Inputs.AliasClaimsByHost[sharedHostKey(wildcard)][0].Entry.Served, nil
}
