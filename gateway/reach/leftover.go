package reach

import (
	"net/netip"
	"slices"
	"time"
)

// leftover is an installed IP route to pods that the plan no longer contains, for example because its Node was deleted. It is kept
// while endpoints depend on it, and then for the drain period, so that open connections can finish.
type leftover struct {
	route  Route
	needed bool      // whether it was needed at the last check
	until  time.Time // zero before the first check
}

// setRoutes replaces the routes of a path (the way to one node's pods) by a copy of next. Dropped routes become leftovers.
func (p *Planner) setRoutes(pa *path, next []Route) {
	if slices.Equal(pa.routes, next) {
		return
	}
	for _, r := range pa.routes {
		delete(p.holders, r.To)
		p.leftovers[r.To] = &leftover{route: r}
	}
	for _, r := range next {
		p.holders[r.To] = pa
		delete(p.leftovers, r.To)
	}
	pa.routes = slices.Clone(next)
	p.routesChanged = true
	p.unsettled = true
}

// adopt takes over the routes that are installed when the daemon starts. Only the VIP process, which installs the routes, knows all of
// them. So this is repeated until that process responds.
func (p *Planner) adopt() {
	if p.adopted {
		return
	}
	p.adopted = p.in.Observed.Unavailable == ""
	p.routesChanged = true
	for to, state := range p.in.Observed.Routes {
		if p.holders[to] == nil && (p.adopted || state.Route.direct()) {
			p.leftovers[to] = &leftover{route: state.Route}
		}
	}
	if !p.adopted {
		return
	}
	for _, n := range p.sorted {
		// Earlier probes may have succeeded through the adopted routes, and not through the host's own routes.
		n.open(ipv4).hostWorked, n.open(ipv6).hostWorked = false, false
	}
}

// sweep removes the leftovers that are drained or harmful.
func (p *Planner) sweep() {
	var due prefixMap[*leftover]
	for to, l := range p.leftovers {
		switch {
		case p.harmful(l.route):
			delete(p.leftovers, to)
			p.routesChanged = true
		case !p.before(l.until):
			due.add(to, l)
		}
	}
	if len(due.values) == 0 {
		return
	}
	needed := p.neededOf(&due)
	for to, l := range due.values {
		first := l.until.IsZero()
		// Also keep the route while the proxy may still use the peers of an earlier plan.
		keep := needed[to] || !first && !p.in.Applied
		if !first && !keep && !l.needed {
			delete(p.leftovers, to)
			p.routesChanged = true
			continue
		}
		l.needed, l.until = keep, p.in.Now.Add(p.in.Options.Drain)
		p.before(l.until) // schedules a new plan for that time
	}
}

// harmful reports whether a route is forbidden, or sends the packets for pods of one node to another.
func (p *Planner) harmful(r Route) bool {
	o := &p.in.Options
	if !o.Routes || !r.direct() && !o.VXLAN || p.guard.refuse(r.To) != "" || p.in.Deny.refuseNode(r.Via) != Allowed {
		return true
	}
	if p.otherNodes[r.Via] && p.capturedServer(r.To) != "" {
		return true
	}
	_, owner := p.blocks.find(r.To)
	return owner != nil && !slices.Contains(owner.addresses, r.Via) &&
		slices.ContainsFunc(owner.uses, func(u use) bool { return r.To.Contains(u.address.Addr()) })
}

// neededOf returns the leftover routes that are still the only route to some endpoint. That is the case if the endpoint's Node is
// deleted or unusable, or if the link to it is down.
func (p *Planner) neededOf(routes *prefixMap[*leftover]) map[netip.Prefix]bool {
	needed := map[netip.Prefix]bool{}
	for b := range p.backends.All() {
		for _, e := range b.Endpoints {
			a := e.Address.Addr()
			if to, l := routes.find(single(a)); l != nil && p.podNetworks[b.Cluster].Overlaps == "" {
				n := p.nodes[e.Node]
				needed[to] = needed[to] || n == nil || n.cut || !n.sites[familyOf(a)].route.Via.IsValid()
			}
		}
	}
	return needed
}

func (p *Planner) listRoutes() []Route {
	var routes []Route
	for _, n := range p.sorted {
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
