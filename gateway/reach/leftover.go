package reach

import (
	"net/netip"
	"slices"
	"time"
)

// drainingRoute is an installed IP route to pods that the plan no longer contains, for example because its Node was deleted. The planner
// checks once per drain period (Options.RouteDrainTime) whether endpoints still depend on the route. It removes the route after two checks
// in a row have found none, so that open connections have a whole period to finish.
type drainingRoute struct {
	route             Route
	neededAtLastCheck bool
	nextCheck         time.Time // zero before the first check
}

func (p *Planner) setRoutes(path *podPath, next []Route) {
	if slices.Equal(path.routes, next) {
		return
	}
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
	p.needsAnotherPass = true
}

// adoptInstalledRoutes takes over the routes that were already installed when the daemon started. It marks them as draining, so that they
// are removed unless a plan needs them.
//
// The complete list of these routes comes from the VIP process. Until that process has responded, the list is read from the kernel, and
// this function runs again in each plan.
func (p *Planner) adoptInstalledRoutes() {
	if p.installedRoutesKnown {
		return
	}
	vipProcessResponded := p.input.Observed.UnavailableReason == ""
	p.installedRoutesKnown = vipProcessResponded
	p.routesChanged = true
	for to, state := range p.input.Observed.Routes {
		if p.routeOwners[to] != nil {
			continue
		}
		if vipProcessResponded || state.Route.isOnLink() {
			p.drainingRoutes[to] = &drainingRoute{route: state.Route}
		}
	}
	if !vipProcessResponded {
		return
	}
	for _, n := range p.nodeList {
		// Earlier probes may have reached the node's pods through a route that was just adopted. The planner would then wrongly believe that the
		// host's own routes are enough, and that headgate need not add any. So clear that belief.
		n.managedPath(ipv4).hostRoutesWorked = false
		n.managedPath(ipv6).hostRoutesWorked = false
	}
}

func (p *Planner) removeDrainedRoutes() {
	var dueForCheck prefixMap[*drainingRoute]
	for to, draining := range p.drainingRoutes {
		switch {
		case p.isHarmful(draining.route):
			delete(p.drainingRoutes, to)
			p.routesChanged = true
		case !p.scheduleIfFuture(draining.nextCheck):
			dueForCheck.add(to, draining)
		}
	}
	if len(dueForCheck.values) == 0 {
		return
	}
	neededByEndpoints := p.neededDrainingRoutes(&dueForCheck)
	for to, draining := range dueForCheck.values {
		isFirstCheck := draining.nextCheck.IsZero()
		// A proxy that has not applied the latest plan may still use the route, for the endpoints of an earlier plan. So the route counts as
		// needed. That does not apply to the first check, which only starts the drain period.
		proxyIsBehind := !isFirstCheck && !p.input.LastPlanIsApplied
		neededNow := neededByEndpoints[to] || proxyIsBehind
		unneededAtLastCheck := !isFirstCheck && !draining.neededAtLastCheck
		if unneededAtLastCheck && !neededNow {
			delete(p.drainingRoutes, to)
			p.routesChanged = true
			continue
		}
		draining.neededAtLastCheck = neededNow
		draining.nextCheck = p.input.Now.Add(p.input.Options.RouteDrainTime)
		p.scheduleIfFuture(draining.nextCheck)
	}
}

func (p *Planner) isHarmful(r Route) bool {
	options := &p.input.Options
	if !options.MayAddRoutes || p.isBehindCNI[r.Via] {
		return true
	}
	needsTunnel := !r.isOnLink()
	if needsTunnel && !options.VXLAN {
		return true
	}
	if p.guard.whyForbidden(r.To) != "" || p.input.Deny.WhyNodeRefused(r.Via) != Allowed {
		return true
	}
	if p.isNodeOfOtherCluster[r.Via] && p.hijackReason(r.To) != "" {
		return true
	}
	// The pod CIDR may have been reassigned to another node than the next hop. The route does harm as soon as that node has endpoints
	// there.
	_, destinationNode := p.nodesByBlock.find(r.To)
	if destinationNode == nil || slices.Contains(destinationNode.addresses, r.Via) {
		return false
	}
	return slices.ContainsFunc(destinationNode.endpoints, func(e nodeEndpoint) bool { return r.To.Contains(e.address.Addr()) })
}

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
