package reach

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"headgate/internal/retry"
)

const (
	// If adding routes did not help, the next attempt comes after trialIntervals probe intervals. The delay doubles with each attempt, at
	// most maxDoublings times.
	trialIntervals, maxDoublings = 3, 5
	// repairTime is how long a route may be missing from the kernel before its pods count as down. After a link flap, the route is
	// restored within this time.
	repairTime = 3 * time.Second
	// maxRoutes limits the routes to single pods. The VIP process, which installs the routes, rejects a list twice this long.
	maxRoutes = 1 << 16
)

// path is the state machine that decides how this host reaches a group of pod addresses (destinations) on one node, in one IP family.
// It first probes through the host's existing routes. If that fails, it adds headgate's "own" routes, either via the node or through
// flannel's VXLAN. If these do not help either, it may remove them and try again later.
type path struct {
	family       family
	given        bool // the host already has exact routes to the destinations, so headgate adds none
	destinations []destination

	own    bool
	routes []Route
	// hostWorked is set once a probe has succeeded through the host's routes, and ownWorked once one has through headgate's routes.
	hostWorked, ownWorked bool
	trials                int // how often headgate's routes did not help
	nextTrial             time.Time
	brokenSince           time.Time // since when a route has been missing from the kernel

	way   Way   // the current method, such as WayDefault or WayVXLAN
	via   Route // the next hop that the probes test
	check check
	state State
}

// direct reports whether r leads to a node on a connected network.
func (r Route) direct() bool { return r.Via.IsValid() && r.Tunnel == Tunnel{} }

// hostRoute returns the route that the host uses if headgate adds none.
func (pa *path) hostRoute() *hop {
	at := slices.IndexFunc(pa.destinations, func(d destination) bool { return len(d.uses) > 0 })
	return &pa.destinations[max(at, 0)].hop
}

func (pa *path) stateOf(d *destination) State {
	switch {
	case d.blocker != "":
		return Down
	case d.waiting && pa.state == Up:
		return Pending
	}
	return pa.state
}

// follow advances the state machine of a path.
func (p *Planner) follow(n *node, pa *path) {
	switch {
	case len(pa.destinations) == 0:
		p.setRoutes(pa, nil)
		p.stop(&pa.check)
		pa.state = Pending
		return
	case n.cut: // probes would only fail; keep the routes for when the link is back
		p.stop(&pa.check)
		return
	}
	pa.own = pa.own || !pa.given && p.needsRoutes(n, pa)
	p.route(n, pa)
	silent := n.dead || n.silent[pa.family]
	if silent && (n.heard || pa.own) || pa.way == WayNone {
		p.stop(&pa.check)
		pa.state = Down
		return
	}
	switch state := p.probe(n, pa); {
	case silent: // no ARP reply, but keep probing, because the node may not be on this link at all
		pa.state = Down
	case state == Up:
		pa.state = Up
		pa.ownWorked = pa.ownWorked || pa.routed()
		pa.hostWorked = pa.hostWorked || !pa.own
	// Decide in the next round, when the new probe results of the other nodes are known.
	case state == Down && pa.state == Pending && p.round == 0:
		p.unsettled = true
	case state == Down:
		p.fail(n, pa)
	case pa.state == Down && !slices.ContainsFunc(pa.destinations, func(d destination) bool { return len(d.uses) > 0 }):
		pa.state = Pending
	}
}

// rejects reports whether the node itself rejects connections to its pods. This is only certain with headgate's own routes, because
// otherwise a router may have sent the rejection.
func (pa *path) rejects() bool { return pa.routed() && pa.check.rejected }

func (pa *path) routed() bool { return pa.way == WayRoute || pa.way == WayVXLAN }

func (p *Planner) canRoute(n *node, pa *path) bool {
	return !pa.given && n.sites[pa.family].route.Via.IsValid() && p.in.Observed.Unavailable == "" &&
		slices.ContainsFunc(pa.destinations, func(d destination) bool { return d.refused == "" })
}

// needsRoutes reports whether it is clear without a probe that the host's own routes do not work.
func (p *Planner) needsRoutes(n *node, pa *path) bool {
	for i := range pa.destinations {
		// a route is still installed from before a restart, or from before the Node was recreated
		if p.leftovers[pa.destinations[i].to] != nil {
			return true
		}
	}
	if !p.canRoute(n, pa) || p.before(pa.nextTrial) {
		return false
	}
	for i := range pa.destinations {
		d := &pa.destinations[i]
		if !d.hop.usable() || n.unproven { // the host's own route may still lead to the cluster that had these addresses
			return true
		}
		// d.lender is another node, whose pod CIDR contains this pod's address.
		if d.lender != nil && (d.lender.open(pa.family).own || slices.Contains(d.lender.addresses, d.hop.Via)) {
			return true // packets would go to the wrong node
		}
	}
	return pa.trials == 0 && !pa.hostWorked && p.evidence[n.hostRouteKey(pa)] == Down
}

// route sets the method of a path and the routes that it needs.
func (p *Planner) route(n *node, pa *path) {
	h := pa.hostRoute()
	via := n.sites[pa.family].route
	way := WayExisting
	switch {
	case pa.own && via.direct():
		way = WayRoute
	case pa.own && via.Via.IsValid():
		way = WayVXLAN
	case !h.usable():
		way = WayNone
	case h.To.Bits() == 0:
		way = WayDefault
	}
	changed := way != pa.way
	if pa.way = way; !pa.routed() {
		via = Route{Via: h.Via, Interface: h.Interface}
	}
	pa.check.stale = pa.check.stale || changed || via != pa.via
	pa.via = via
	routes := p.routeBuffer[:0]
	broken := false
	for i := range pa.destinations {
		d := &pa.destinations[i]
		blocker := ""
		waiting := false
		if pa.routed() {
			if blocker = p.obstacle(pa, d); blocker == "" {
				via.To = d.to
				routes = append(routes, via)
				blocker, waiting = p.progress(via)
				if broken = broken || blocker != ""; blocker != "" && p.repairing(pa) {
					blocker = ""
					waiting = d.waiting
				}
			}
		}
		pa.check.stale = pa.check.stale || blocker != d.blocker || waiting != d.waiting
		d.blocker = blocker
		d.waiting = waiting
	}
	if !broken {
		pa.brokenSince = time.Time{}
	}
	p.routeBuffer = routes
	p.setRoutes(pa, routes)
}

// obstacle returns the reason why a destination gets no route, or "". Among other things, it keeps an EndpointSlice from hijacking the
// address of another pod.
func (p *Planner) obstacle(pa *path, d *destination) string {
	if d.refused != "" {
		return d.refused
	}
	if d.lender != nil && d.lender.runs(d.to.Addr()) {
		return "a pod on node " + d.lender.object.Name + " has the same address"
	}
	if holder := p.holders[d.to]; holder != nil && holder != pa {
		return "another node has the same address"
	}
	if d.stray && len(p.holders)+len(p.leftovers) >= maxRoutes && p.holders[d.to] == nil && p.leftovers[d.to] == nil {
		return "this host has too many routes to single pods"
	}
	return ""
}

// progress returns the error from installing a route, and whether the installation is still pending.
func (p *Planner) progress(r Route) (failure string, waiting bool) {
	switch o := p.in.Observed.Routes[r.To]; {
	case o.Route == r:
		return o.Error, false
	case p.in.Observed.Unavailable != "":
		return noVIPProcess, false
	}
	return "", true
}

const noVIPProcess = "the VIP process, which adds routes, does not answer (systemctl restart headgate-vip)"

// repairing records that a route of the path is missing, and reports whether repairTime is still running.
func (p *Planner) repairing(pa *path) bool {
	if pa.brokenSince.IsZero() {
		pa.brokenSince = p.in.Now
	}
	return p.before(pa.brokenSince.Add(repairTime))
}

// probe checks the pods whose route is installed.
func (p *Planner) probe(n *node, pa *path) State {
	c := &pa.check
	if !pa.brokenSince.IsZero() && p.repairing(pa) {
		p.stop(c)
		return Pending
	}
	if c.stale {
		var uses []use
		// Until headgate's route has been tried, probe only addresses in the node's pod CIDRs. Any other address may be a server elsewhere,
		// whose response would prove nothing.
		inBlock := func(d destination) bool {
			return !d.stray && slices.ContainsFunc(d.uses, func(u use) bool { return !u.draining })
		}
		blocksOnly := !pa.own && pa.trials == 0 && p.canRoute(n, pa) && slices.ContainsFunc(pa.destinations, inBlock)
		for _, d := range pa.destinations {
			if d.blocker == "" && !d.waiting && (!blocksOnly || !d.stray) {
				uses = append(uses, d.uses...)
			}
		}
		method := fmt.Sprintf("%s %t %s %s", pa.way, pa.given, pa.via.Via, pa.via.Tunnel.MAC)
		p.setCandidates(c, ProbeKey{n.probeName, pa.family == ipv6, method}, uses)
	}
	state := p.evaluate(c)
	// On the default route, resets alone are no proof of success, because a firewall may send them.
	if state == Up && !c.connected && pa.way == WayDefault && !pa.hostWorked && (!c.udpOnly || p.canRoute(n, pa) && p.routeIsLikely(n, pa)) {
		return Down
	}
	return state
}

// fail marks a path as down, and switches between the host's routes and headgate's routes if that may help.
func (p *Planner) fail(n *node, pa *path) {
	first := pa.state != Down
	pa.state = Down
	switch {
	case pa.check.searching() && !p.routeIsLikely(n, pa): // try the other pods first
	case !pa.own && p.canRoute(n, pa) && !p.before(pa.nextTrial):
		pa.own, p.unsettled = true, true
		if first {
			pa.state = Pending
		}
	case pa.routed() && !pa.ownWorked && (pa.way == WayVXLAN && !pa.rejects() || pa.hostWorked || p.evidence[n.hostRouteKey(pa)] == Up):
		// The routes did not help, and would mask a recovery of the host's own route. They never carried a request, so remove them without
		// draining.
		routes := pa.routes
		p.setRoutes(pa, nil)
		for _, r := range routes {
			delete(p.leftovers, r.To)
		}
		firstDelay := trialIntervals * p.in.Options.ProbeInterval
		backoff := retry.Backoff{Initial: firstDelay, Max: firstDelay << maxDoublings}
		pa.nextTrial = p.in.Now.Add(backoff.Delay(pa.trials))
		pa.own = false
		p.unsettled = true
		pa.trials++
	}
}

// routeIsLikely reports whether a route via the node is probably the fix, so that one failed round is enough to add it. This is the
// usual case: the node is on a connected network, and nothing suggests that the default route leads to pods.
func (p *Planner) routeIsLikely(n *node, pa *path) bool {
	return pa.way == WayDefault && n.sites[pa.family].route.direct() && !pa.hostWorked && p.evidence[n.hostRouteKey(pa)] != Up
}

// hostRouteKey identifies one of the host's routes, as used for the pods of one cluster.
type hostRouteKey struct {
	to      netip.Prefix
	cluster string
}

func (n *node) hostRouteKey(pa *path) hostRouteKey {
	return hostRouteKey{pa.hostRoute().To, n.cluster.name}
}

// gatherEvidence records for each of the host's routes whether it leads to pods: Up if it works for some node, and Down if only
// headgate's routes work. The result is applied to nodes that have no pods to probe.
func (p *Planner) gatherEvidence() map[hostRouteKey]State {
	evidence := map[hostRouteKey]State{}
	for _, n := range p.sorted {
		for f := range families {
			switch pa := n.open(f); {
			case pa.state != Up:
			case !pa.own:
				evidence[n.hostRouteKey(pa)] = Up
			case pa.ownWorked && evidence[n.hostRouteKey(pa)] == "":
				evidence[n.hostRouteKey(pa)] = Down
			}
		}
	}
	return evidence
}
