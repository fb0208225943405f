package reach

import (
	"net/netip"
	"slices"
	"time"
)

// leftover is an installed IP route to pods that the plan no longer contains, for example because its Node was deleted. It is kept
// while endpoints depend on it, and then for the drain period, so that open connections can finish.
type leftover struct {
	route     Route
	needed    bool      // whether it was needed at the last check
	nextCheck time.Time // zero before the first check
}

// setRoutes replaces the routes of a path (the way to one node's pods) by a copy of next. Dropped routes become leftovers.
func (p *Planner) setRoutes(podPath *podPath, next []Route) {
	if slices.Equal(podPath.routes, next) {
		return
	}
	// First turn all old routes into leftovers, and then take back the routes that next still contains, recording this path as their owner.
	for _, r := range podPath.routes {
		delete(p.routeOwners, r.To)
		p.leftovers[r.To] = &leftover{route: r}
	}
	for _, r := range next {
		p.routeOwners[r.To] = podPath
		delete(p.leftovers, r.To)
	}
	podPath.routes = slices.Clone(next)
	p.routesChanged = true
	p.needsAnotherRound = true // other nodes may be affected, so the planner must look at them again
}

// adoptInstalledRoutes takes over the routes that are installed when the daemon starts. Only the VIP process, which installs the routes,
// knows all of them. So this is repeated until that process responds.
func (p *Planner) adoptInstalledRoutes() {
	if p.adopted {
		return
	}
	p.adopted = p.in.Observed.UnavailableReason == "" // the VIP process has responded
	p.routesChanged = true
	for to, state := range p.in.Observed.Routes {
		// Adopt each route that no path owns. Until the VIP process responds, the list comes from the kernel, and only routes without a
		// tunnel are adopted.
		if p.routeOwners[to] == nil && (p.adopted || state.Route.isOnLink()) {
			p.leftovers[to] = &leftover{route: state.Route}
		}
	}
	if !p.adopted {
		return
	}
	for _, n := range p.nodeList {
		// Earlier probes may have succeeded through the adopted routes, and not through the host's own routes.
		n.managedPath(ipv4).hostWorked, n.managedPath(ipv6).hostWorked = false, false
	}
}

// sweepLeftovers removes the leftovers that are drained or harmful.
func (p *Planner) sweepLeftovers() {
	var due prefixMap[*leftover]
	for to, l := range p.leftovers {
		switch {
		case p.isHarmful(l.route):
			delete(p.leftovers, to)
			p.routesChanged = true
		case !p.waitingUntil(l.nextCheck): // the check is due
			due.add(to, l)
		}
	}
	if len(due.values) == 0 {
		return
	}
	needed := p.neededLeftovers(&due)
	for to, l := range due.values {
		isFirstCheck := l.nextCheck.IsZero()
		// Also keep the route while the proxy may still use the peers of an earlier plan.
		keep := needed[to] || !isFirstCheck && !p.in.Applied
		// Remove a route only if it was unneeded at two consecutive checks, which are one drain period apart.
		if !isFirstCheck && !keep && !l.needed {
			delete(p.leftovers, to)
			p.routesChanged = true
			continue
		}
		l.needed, l.nextCheck = keep, p.in.Now.Add(p.in.Options.Drain)
		p.waitingUntil(l.nextCheck) // schedules a new plan for that time
	}
}

// isHarmful reports whether a route is forbidden, or sends the packets for pods of one node to another.
func (p *Planner) isHarmful(r Route) bool {
	options := &p.in.Options
	// The route is forbidden if routes are disabled, if it needs a tunnel and VXLAN is disabled, or if its destination or next hop is denied.
	if !options.Routes || !r.isOnLink() && !options.VXLAN || p.guard.refuse(r.To) != "" || p.in.Deny.refuseNode(r.Via) != Allowed {
		return true
	}
	// A route to a node of an additional cluster must not divert the traffic to a server that the main cluster uses.
	if p.otherNodes[r.Via] && p.hijackReason(r.To) != "" {
		return true
	}
	// The route is wrong if its pod CIDR now belongs to a node other than the next hop, and that node has endpoints in it.
	_, owner := p.blocks.find(r.To)
	return owner != nil && !slices.Contains(owner.addresses, r.Via) &&
		slices.ContainsFunc(owner.endpoints, func(u nodeEndpoint) bool { return r.To.Contains(u.address.Addr()) })
}

// neededLeftovers returns the leftover routes that are still the only route to some endpoint. That is the case if the endpoint's Node is
// deleted or unusable, or if the link to it is down.
func (p *Planner) neededLeftovers(routes *prefixMap[*leftover]) map[netip.Prefix]bool {
	needed := map[netip.Prefix]bool{}
	for b := range p.backends.All() {
		for _, e := range b.Endpoints {
			a := e.Address.Addr()
			// Ignore the endpoints of a cluster whose pod network overlaps that of an earlier cluster, because they are never reached by routes.
			if to, l := routes.find(singleIPPrefix(a)); l != nil && p.podNetworks[b.Cluster].Overlaps == "" {
				n := p.nodes[e.Node]
				needed[to] = needed[to] || n == nil || n.linkDown || !n.sites[familyOf(a)].route.Via.IsValid()
			}
		}
	}
	return needed
}

func (p *Planner) listRoutes() []Route {
	var routes []Route
	for _, n := range p.nodeList {
		for i := range n.paths {
			routes = append(routes, n.paths[i].routes...)
		}
	}
	for _, l := range p.leftovers {
		routes = append(routes, l.route)
	}
	slices.SortFunc(routes, func(a, b Route) int { return a.To.Compare(b.To) })
	return routes
}
