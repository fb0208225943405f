package reach

import (
	"net/netip"
	"slices"
	"time"
)

// The Planner decides which kernel routes this host needs to reach the pods. A Route leads to a prefix (To) through a node (Via), for
// example to 10.244.1.0/24 through 192.0.2.11. This file delays the removal of the routes that a new plan has dropped.

// drainingRoute is an installed IP route to pods that the plan no longer contains, for example because its Node was deleted. The planner
// checks once per drain period (Options.RouteDrainTime) whether endpoints still depend on the route. It removes the route after two checks
// in a row have found none, so that open connections have a whole period to finish.
type drainingRoute struct {
	route             Route
	neededAtLastCheck bool
	nextCheck         time.Time // zero before the first check
}

// setRoutes replaces the routes of a path (the way to one node's pods) by a copy of next. The dropped routes start draining.
func (p *Planner) setRoutes(path *podPath, next []Route) {
	if slices.Equal(path.routes, next) {
		return
	}
	// First mark all old routes as draining. Then take back the routes that next contains, and record this path as their owner.
	for _, r := range path.routes {
		delete(p.routeOwners, r.To)
		p.drainingRoutes[r.To] = &drainingRoute{route: r}
	}
	for _, r := range next {
		p.routeOwners[r.To] = path
		delete(p.drainingRoutes, r.To)
	}
	path.routes = slices.Clone(next)
	p.routesChanged = true
	p.needsAnotherRound = true // other nodes may be affected, so the planner must look at them again
}

// adoptInstalledRoutes takes over the routes that were already installed when the daemon started. It marks them as draining, so that they
// are removed unless a plan needs them. Only the VIP process, which installs the routes, knows all of them. So each plan calls this
// function again, until that process has responded.
func (p *Planner) adoptInstalledRoutes() {
	if p.installedRoutesKnown {
		return
	}
	vipProcessResponded := p.input.Observed.UnavailableReason == ""
	p.installedRoutesKnown = vipProcessResponded
	p.routesChanged = true
	for to, state := range p.input.Observed.Routes {
		if p.routeOwners[to] != nil { // the plan already contains the route
			continue
		}
		// Until the VIP process responds, the list comes directly from the kernel. From that list, adopt only the routes without a tunnel
		// ("on-link").
		if vipProcessResponded || state.Route.isOnLink() {
			p.drainingRoutes[to] = &drainingRoute{route: state.Route}
		}
	}
	if !vipProcessResponded {
		return
	}
	for _, n := range p.nodeList {
		// hostRoutesWorked records that probes have reached the node's pods without any route from headgate. That conclusion may be wrong,
		// because the probes may have gone through one of the routes that were just adopted. So forget it.
		n.managedPath(ipv4).hostRoutesWorked = false
		n.managedPath(ipv6).hostRoutesWorked = false
	}
}

// removeDrainedRoutes removes the draining routes that are harmful, or whose drain period is over.
func (p *Planner) removeDrainedRoutes() {
	var due prefixMap[*drainingRoute] // the draining routes to check now, in a map with longest-prefix matching
	for to, draining := range p.drainingRoutes {
		switch {
		case p.isHarmful(draining.route):
			delete(p.drainingRoutes, to)
			p.routesChanged = true
		case !p.waitingUntil(draining.nextCheck): // waitingUntil is false once that time has come
			due.add(to, draining)
		}
	}
	if len(due.values) == 0 {
		return
	}
	needed := p.neededDrainingRoutes(&due)
	for to, draining := range due.values {
		isFirstCheck := draining.nextCheck.IsZero()
		// Until the proxy has applied the latest plan, it may still send requests to the endpoints of an earlier plan. The route then counts as
		// needed. The first check never removes a route, so it leaves this question to the second one.
		proxyIsBehind := !isFirstCheck && !p.input.LastPlanIsApplied
		keep := needed[to] || proxyIsBehind
		// Remove a route only if it was unneeded at two consecutive checks, which are one drain period apart.
		if !isFirstCheck && !keep && !draining.neededAtLastCheck {
			delete(p.drainingRoutes, to)
			p.routesChanged = true
			continue
		}
		draining.neededAtLastCheck = keep
		draining.nextCheck = p.input.Now.Add(p.input.Options.RouteDrainTime)
		p.waitingUntil(draining.nextCheck) // schedules a new plan for that time
	}
}

// isHarmful reports whether a route is forbidden, or sends the packets for pods of one node to another.
func (p *Planner) isHarmful(r Route) bool {
	options := &p.input.Options
	if !options.MayAddRoutes { // headgate may add no routes at all
		return true
	}
	needsTunnel := !r.isOnLink()
	if needsTunnel && !options.VXLAN {
		return true
	}
	if p.guard.whyForbidden(r.To) != "" || p.input.Deny.WhyNodeRefused(r.Via) != Allowed { // the destination or the next hop is denied
		return true
	}
	// A route to a node of an additional cluster must not divert the traffic to a server that the home cluster uses. The home cluster is the
	// one that has the Ingresses and HTTPRoutes.
	if p.isNodeOfOtherCluster[r.Via] && p.hijackReason(r.To) != "" {
		return true
	}
	// The destination may belong to another node than the next hop. For example, the route leads to 10.244.1.0/24 via node a, but that pod
	// CIDR has been reassigned to node b, the owner. The route does harm as soon as b has endpoints there.
	_, owner := p.nodesByBlock.find(r.To)
	if owner == nil || slices.Contains(owner.addresses, r.Via) {
		return false
	}
	return slices.ContainsFunc(owner.endpoints, func(e nodeEndpoint) bool { return r.To.Contains(e.address.Addr()) })
}

// neededDrainingRoutes returns those of the given routes that are still the only route to some endpoint. That is the case if the endpoint's
// Node is deleted or unusable, or if the link to it is down.
func (p *Planner) neededDrainingRoutes(routes *prefixMap[*drainingRoute]) map[netip.Prefix]bool {
	needed := map[netip.Prefix]bool{}
	for b := range p.backends.All() {
		// A cluster whose pod network overlaps that of an earlier cluster is never reached by routes.
		if p.podNetworks[b.Cluster].Overlaps != "" {
			continue
		}
		for _, e := range b.Endpoints {
			podIP := e.Address.Addr()
			to, route := routes.find(singleIPPrefix(podIP))
			if route == nil {
				continue
			}
			n := p.nodes[e.Node]
			// podRouteTemplate is the route that the planner would add for this node's pods. It has no next hop if the node is unusable.
			hasNextHop := n != nil && n.accessByFamily[familyOf(podIP)].podRouteTemplate.Via.IsValid()
			if !hasNextHop || n.linkDown {
				needed[to] = true
			}
		}
	}
	return needed
}

// listRoutes returns all routes that should be installed, both the planned and the draining ones, sorted by destination.
func (p *Planner) listRoutes() []Route {
	var routes []Route
	for _, n := range p.nodeList {
		for i := range n.paths {
			routes = append(routes, n.paths[i].routes...)
		}
	}
	for _, draining := range p.drainingRoutes {
		routes = append(routes, draining.route)
	}
	slices.SortFunc(routes, func(a, b Route) int { return a.To.Compare(b.To) })
	return routes
}
