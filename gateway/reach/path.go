package reach

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"headgate/internal/retry"
)

const (
	// If adding routes did not help, the next attempt comes after trialIntervals probe intervals. That delay then doubles, at most
	// maxDoublings times: 3, 6, 12, 24, 48 and finally 96 intervals.
	trialIntervals = 3
	maxDoublings   = 5
	// repairTime is how long a route may be missing from the kernel before its pods count as down. After a link flap, the route is
	// restored within this time.
	repairTime = 3 * time.Second
	// maxRoutes limits the routes to single pods. The VIP process, which installs the routes, rejects a list twice this long.
	maxRoutes = 1 << 16
)

// podPath is the state machine that decides how this host reaches a group of pod addresses (destinations) on one node, in one IP family.
// It first probes through the host's existing routes. If that fails, headgate adds "managed" routes, either via the node or through
// flannel's VXLAN. If these do not help either, it may remove them and try again later. Each such attempt is a "trial".
//
// For example, the probes of the pods in 10.244.1.0/24 time out over the default route (WayDefault). headgate then adds the route
// "10.244.1.0/24 via 192.0.2.11", the node's address (WayRoute). The next probe succeeds, and the state becomes Up.
//
// The Planner only decides. The VIP process installs the routes, and its results come back in p.input.Observed.
type podPath struct {
	family       family
	isUnmanaged  bool // the host already has exact routes to the destinations, so headgate adds none
	destinations []destination

	// wantsManagedRoutes is the decision to add routes. The method usesManagedRoutes says whether that decision is in effect, which it is not
	// if no route via the node is possible.
	wantsManagedRoutes bool
	routes             []Route // the managed routes
	// Each of these flags is set once a probe has succeeded, through the host's own routes or through managed routes.
	hostRoutesWorked, managedRoutesWorked bool
	failedTrials                          int // how often managed routes did not help
	nextTrial                             time.Time
	routeMissingSince                     time.Time // zero unless a managed route is missing from the kernel

	way      Way        // how packets reach the pods, such as WayDefault or WayVXLAN
	nextHop  Route      // the route through which the probes go, without its destination
	tcpProbe probeState // the TCP probes of the pods
	state    State
}

// isOnLink reports whether r leads directly to a node on a connected network, without a tunnel.
func (r Route) isOnLink() bool { return r.Via.IsValid() && r.Tunnel == Tunnel{} }

func (pa *podPath) hasEndpoints() bool {
	return slices.ContainsFunc(pa.destinations, func(d destination) bool { return len(d.endpoints) > 0 })
}

// hostRoute returns the route that the host uses if headgate adds none. It looks at the first destination with endpoints, or else at
// the first destination.
func (pa *podPath) hostRoute() *hostRouteEntry {
	at := slices.IndexFunc(pa.destinations, func(d destination) bool { return len(d.endpoints) > 0 })
	return &pa.destinations[max(at, 0)].hostRoute
}

// stateOf returns the state of one destination. It is worse than the path's state if its route has failed or is still being added.
func (pa *podPath) stateOf(d *destination) State {
	switch {
	case d.routeError != "":
		return Down
	case d.routePending && pa.state == Up:
		return Pending
	}
	return pa.state
}

// advancePath runs one step of a path's state machine. It chooses the routes, evaluates the probes, and sets path.state to Up, Down, or
// Pending if there is no result yet.
func (p *Planner) advancePath(n *node, path *podPath) {
	switch {
	case len(path.destinations) == 0:
		p.setRoutes(path, nil)
		p.stopProbe(&path.tcpProbe)
		path.state = Pending
		return
	case n.linkDown: // probes would only fail; keep the routes for when the link is back
		p.stopProbe(&path.tcpProbe)
		return
	}
	if !path.wantsManagedRoutes && !path.isUnmanaged {
		path.wantsManagedRoutes = p.surelyNeedsManagedRoutes(n, path)
	}
	p.updatePathRoutes(n, path)
	// n.dead means that the node ignores ARP or NDP in some IP family, and answers in none.
	ignoresARP := n.dead || n.ignoresARP[path.family]
	// Ignoring ARP makes the path useless in two cases: the node has answered ARP before, or managed routes need it as their next hop.
	// Otherwise the node may be alive behind a router, and only its address looks local. That is worth a probe.
	isSurelyDown := ignoresARP && (n.hasAnsweredARP || path.wantsManagedRoutes)
	hasNoRoute := path.way == WayNone
	if isSurelyDown || hasNoRoute {
		p.stopProbe(&path.tcpProbe)
		path.state = Down
		return
	}
	probeResult := p.probePath(n, path)
	if ignoresARP {
		// Unlike above, the probe keeps running. The path counts as down until the probe succeeds, and readNeighbours then stops judging this
		// node by ARP.
		path.state = Down
		return
	}
	p.applyPathProbeResult(n, path, probeResult)
}

// applyPathProbeResult updates a path from the result of its probe, which is Up, Down, or Pending if there is none yet.
func (p *Planner) applyPathProbeResult(n *node, path *podPath, probeResult State) {
	if probeResult == Up {
		path.state = Up
		// Record which kind of route has worked. If managed routes are wanted but impossible, the success counts for neither kind.
		path.managedRoutesWorked = path.managedRoutesWorked || path.usesManagedRoutes()
		path.hostRoutesWorked = path.hostRoutesWorked || !path.wantsManagedRoutes
		return
	}
	if probeResult != Down { // The probe has no result.
		if path.state == Down && !path.hasEndpoints() {
			path.state = Pending // There is nothing left to probe, so forget the earlier failure.
		}
		return
	}
	// What to do after a first failure depends on whether the host's route works for other nodes. For each plan, the planner updates all nodes
	// in several rounds. In round 0, it has not seen the new results of all other nodes yet, so wait for round 1.
	if path.state == Pending && p.round == 0 {
		p.needsAnotherRound = true
		return
	}
	p.handleProbeFailure(n, path)
}

// nodeRejectsConnections reports whether the node itself rejects connections to its pods. This is only certain with managed routes, because
// otherwise a router may have sent the rejection.
func (pa *podPath) nodeRejectsConnections() bool {
	return pa.usesManagedRoutes() && pa.tcpProbe.rejected
}

func (pa *podPath) usesManagedRoutes() bool { return pa.way == WayRoute || pa.way == WayVXLAN }

// canAddRoutes reports whether headgate could add a route: the host has no exact route, the node has a next hop, the process that installs
// routes is available, and at least one destination is allowed.
func (p *Planner) canAddRoutes(n *node, path *podPath) bool {
	hasNextHop := n.accessByFamily[path.family].podRouteTemplate.Via.IsValid()
	canInstall := p.input.Observed.UnavailableReason == ""
	if path.isUnmanaged || !hasNextHop || !canInstall {
		return false
	}
	return slices.ContainsFunc(path.destinations, func(d destination) bool { return d.refusalReason == "" })
}

// surelyNeedsManagedRoutes reports whether it is clear without a probe that the host's existing routes do not work.
func (p *Planner) surelyNeedsManagedRoutes(n *node, path *podPath) bool {
	for i := range path.destinations {
		// A route that is about to be removed ("draining") is still installed from before a restart, or from before the Node was recreated.
		if p.drainingRoutes[path.destinations[i].prefix] != nil {
			return true
		}
	}
	if !p.canAddRoutes(n, path) || p.waitingUntil(path.nextTrial) {
		return false
	}
	for i := range path.destinations {
		d := &path.destinations[i]
		// The host has no route, or its route may still lead to another cluster that had the same pod addresses.
		if !d.hostRoute.usable() || n.mayOverlapOtherCluster {
			return true
		}
		// blockOwner is set if the destination is a single pod whose address lies in the pod CIDR of another node.
		if d.blockOwner == nil {
			continue
		}
		// If headgate or the host routes that CIDR to the other node, the pod needs a more specific route (/32 or /128) to its own node.
		routedByHeadgate := d.blockOwner.managedPath(path.family).wantsManagedRoutes
		if routedByHeadgate || slices.Contains(d.blockOwner.addresses, d.hostRoute.Via) {
			return true
		}
	}
	// If this path has no result of its own yet, learn from other nodes. For example, the host's route to these pods is the default route. If
	// the pods of other nodes behind that route could only be reached through managed routes, the route's state is Down.
	return path.failedTrials == 0 && !path.hostRoutesWorked && p.hostRouteStates[n.hostRouteKey(path)] == Down
}

// chooseWay returns how packets reach the pods of the path, given the host's existing route and the route that headgate would add.
func (pa *podPath) chooseWay(existing *hostRouteEntry, managed Route) Way {
	switch {
	case pa.wantsManagedRoutes && managed.isOnLink():
		return WayRoute
	case pa.wantsManagedRoutes && managed.Via.IsValid(): // a next hop that is not on the link is reached through the tunnel
		return WayVXLAN
	case !existing.usable():
		return WayNone
	case existing.To.Bits() == 0:
		return WayDefault
	}
	return WayExisting // one of the host's routes other than the default route
}

// updatePathRoutes sets the way and the next hop of a path, and the routes that it needs.
func (p *Planner) updatePathRoutes(n *node, path *podPath) {
	previousWay, previousNextHop := path.way, path.nextHop
	existing := path.hostRoute()
	managed := n.accessByFamily[path.family].podRouteTemplate // a route via this node, which lacks only the destination
	path.way = path.chooseWay(existing, managed)
	if path.usesManagedRoutes() {
		path.nextHop = managed
	} else {
		path.nextHop = Route{Via: existing.Via, Interface: existing.Interface}
	}
	if path.way != previousWay || path.nextHop != previousNextHop { // the earlier probe results are now meaningless
		path.tcpProbe.stale = true // makes probePath set up the probe again
	}
	p.updateDestinationRoutes(path)
}

// updateDestinationRoutes gives a path the managed routes that its destinations are allowed to have. For each destination, it records
// whether the route has failed (routeError) or is still being installed (routePending).
func (p *Planner) updateDestinationRoutes(path *podPath) {
	routes := p.routeBuffer[:0] // reuses the memory of the previous call; setRoutes stores a copy
	installFailed := false
	for i := range path.destinations {
		d := &path.destinations[i]
		routeError := ""
		routePending := false
		if path.usesManagedRoutes() {
			routeError = p.whyRouteIsForbidden(path, d)
			if routeError == "" {
				route := path.nextHop
				route.To = d.prefix
				routes = append(routes, route)
				routeError, routePending = p.installStatus(route)
				installFailed = installFailed || routeError != ""
				// Hide a failed installation for repairTime, because the route may be restored by then. The destination keeps its previous state.
				if routeError != "" && p.awaitRepair(path) {
					routeError = ""
					routePending = d.routePending
				}
			}
		}
		if routeError != d.routeError || routePending != d.routePending {
			path.tcpProbe.stale = true
		}
		d.routeError = routeError
		d.routePending = routePending
	}
	if !installFailed {
		path.routeMissingSince = time.Time{}
	}
	p.routeBuffer = routes
	p.setRoutes(path, routes)
}

// whyRouteIsForbidden returns the reason why a destination gets no route, or "". Among other things, it keeps an EndpointSlice from
// hijacking the address of another pod.
func (p *Planner) whyRouteIsForbidden(path *podPath, d *destination) string {
	if d.refusalReason != "" {
		return d.refusalReason
	}
	if d.blockOwner != nil && d.blockOwner.hasReadyPod(d.prefix.Addr()) {
		return "a pod on node " + d.blockOwner.object.Name + " has the same address"
	}
	if routeOwner := p.routeOwners[d.prefix]; routeOwner != nil && routeOwner != path {
		return "another node has the same address"
	}
	// Routes to single pods outside their node's pod CIDRs (blocks) can be numerous. Once the host has maxRoutes routes, refuse new ones of
	// that kind. Keep those that are already planned (routeOwners), or that stay until running requests have finished (drainingRoutes).
	atLimit := d.outsideBlocks && len(p.routeOwners)+len(p.drainingRoutes) >= maxRoutes
	if atLimit && p.routeOwners[d.prefix] == nil && p.drainingRoutes[d.prefix] == nil {
		return "this host has too many routes to single pods"
	}
	return ""
}

// installStatus returns what the VIP process has reported about a route: the error from installing it, and whether the report is still
// outstanding.
func (p *Planner) installStatus(r Route) (failure string, waiting bool) {
	switch observed := p.input.Observed.Routes[r.To]; {
	case observed.Route == r:
		return observed.Error, false
	case p.input.Observed.UnavailableReason != "":
		return noVIPProcess, false
	}
	return "", true
}

const noVIPProcess = "the VIP process, which adds routes, does not answer (systemctl restart headgate-vip)"

// awaitRepair records that a route of the path is missing. It returns true until the route has been missing for repairTime, and schedules a
// new plan for that moment.
func (p *Planner) awaitRepair(path *podPath) bool {
	if path.routeMissingSince.IsZero() {
		path.routeMissingSince = p.input.Now
	}
	return p.waitingUntil(path.routeMissingSince.Add(repairTime))
}

// podsToProbe returns the endpoints of a path whose route is in place.
func (p *Planner) podsToProbe(n *node, path *podPath) []nodeEndpoint {
	// An address outside the node's pod CIDRs (blocks) may not be a pod at all, but some server that the default route reaches. Its response
	// would make the path look fine, and the real pods would never get a route. So until managed routes have been tried, probe only the
	// addresses in the blocks, if there are any.
	isBlockWithReadyPod := func(d destination) bool {
		return !d.outsideBlocks && slices.ContainsFunc(d.endpoints, func(e nodeEndpoint) bool { return !e.draining })
	}
	managedRoutesUntried := !path.wantsManagedRoutes && path.failedTrials == 0
	blocksOnly := managedRoutesUntried && p.canAddRoutes(n, path) && slices.ContainsFunc(path.destinations, isBlockWithReadyPod)
	var endpoints []nodeEndpoint
	for _, d := range path.destinations {
		if blocksOnly && d.outsideBlocks {
			continue
		}
		if d.routeError == "" && !d.routePending {
			endpoints = append(endpoints, d.endpoints...)
		}
	}
	return endpoints
}

// probePath sets up the probe of a path if necessary, and returns its result.
func (p *Planner) probePath(n *node, path *podPath) State {
	probe := &path.tcpProbe
	if !path.routeMissingSince.IsZero() && p.awaitRepair(path) { // a probe would fail while a route is being restored
		p.stopProbe(probe)
		return Pending
	}
	if probe.stale { // choose the endpoints to probe again
		// The way and the next hop are part of the probe's key, so changing them discards the old results.
		description := fmt.Sprintf("%s %t %s %s", path.way, path.isUnmanaged, path.nextHop.Via, path.nextHop.Tunnel.MAC)
		p.setCandidates(probe, ProbeKey{Node: n.probeName, IPv6: path.family == ipv6, Path: description}, p.podsToProbe(n, path))
	}
	state := p.evaluateProbe(probe)
	onlyResets := state == Up && !probe.everAccepted // a probe is Up even if the pods respond only with TCP resets
	if onlyResets && p.distrustsResets(n, path) {
		return Down
	}
	return state
}

// distrustsResets reports whether the TCP resets that a probe has received may come from a firewall instead of a pod. That is suspected if
// the probe goes through the default route, and that route has never led to this node's pods.
func (p *Planner) distrustsResets(n *node, path *podPath) bool {
	if path.way != WayDefault || path.hostRoutesWorked {
		return false
	}
	// A pod that only serves UDP always responds to the TCP probe with a reset, so a reset is normal there. Distrust the reset only if adding
	// a route is the likely fix.
	if path.tcpProbe.udpOnly {
		return p.canAddRoutes(n, path) && p.managedRouteIsLikelyFix(n, path)
	}
	return true
}

// shouldGiveUpManagedRoutes reports, after a failed probe, whether to remove managed routes that have never worked. That is right in two
// cases: they use a tunnel that gets no reply, or the host's own route is known to lead to pods. Otherwise the routes stay, because no
// better way is known.
func (p *Planner) shouldGiveUpManagedRoutes(n *node, path *podPath) bool {
	if !path.usesManagedRoutes() || path.managedRoutesWorked {
		return false
	}
	if path.way == WayVXLAN && !path.nodeRejectsConnections() { // the tunnel gets no reply at all
		return true
	}
	return p.hostRouteIsProven(n, path)
}

// hostRouteIsProven reports whether the host's existing route has worked for this node, or works for another node.
func (p *Planner) hostRouteIsProven(n *node, path *podPath) bool {
	return path.hostRoutesWorked || p.hostRouteStates[n.hostRouteKey(path)] == Up
}

// handleProbeFailure marks a path as down, and switches between the host's routes and managed routes if that may help.
func (p *Planner) handleProbeFailure(n *node, path *podPath) {
	isFirstFailure := path.state != Down
	path.state = Down
	// While the probe is searching, it has more pods to try. Wait for them, because a NetworkPolicy may block only some pods.
	if path.tcpProbe.searching() && !p.managedRouteIsLikelyFix(n, path) {
		return
	}
	canStartTrial := !path.wantsManagedRoutes && p.canAddRoutes(n, path) && !p.waitingUntil(path.nextTrial)
	if canStartTrial {
		path.wantsManagedRoutes = true
		p.needsAnotherRound = true
		if isFirstFailure {
			path.state = Pending // Do not report the path as down before the trial has a result.
		}
		return
	}
	if p.shouldGiveUpManagedRoutes(n, path) {
		p.endFailedTrial(path)
	}
}

// endFailedTrial removes managed routes that did not help, because they would hide a recovery of the host's route. It also schedules
// the next trial.
func (p *Planner) endFailedTrial(path *podPath) {
	routes := path.routes
	p.setRoutes(path, nil)
	for _, r := range routes {
		delete(p.drainingRoutes, r.To) // The route has never carried a request, so it needs no draining.
	}
	firstDelay := trialIntervals * p.input.Options.ProbeInterval
	backoff := retry.Backoff{Initial: firstDelay, Max: firstDelay << maxDoublings}
	path.nextTrial = p.input.Now.Add(backoff.Delay(path.failedTrials))
	path.wantsManagedRoutes = false
	p.needsAnotherRound = true
	path.failedTrials++
}

// managedRouteIsLikelyFix reports whether a route via the node will probably make the pods reachable. If so, the planner adds the route
// after one failed round of probes, without trying more pods first. This is the usual case: the node is on a connected network, and nothing
// suggests that the default route leads to pods.
func (p *Planner) managedRouteIsLikelyFix(n *node, path *podPath) bool {
	return path.way == WayDefault && n.accessByFamily[path.family].podRouteTemplate.isOnLink() && !p.hostRouteIsProven(n, path)
}

// hostRouteKey identifies one of the host's routes, as used for the pods of one cluster.
type hostRouteKey struct {
	to      netip.Prefix
	cluster string
}

func (n *node) hostRouteKey(path *podPath) hostRouteKey {
	return hostRouteKey{to: path.hostRoute().To, cluster: n.cluster.name}
}

// collectHostRouteStates records for each of the host's routes whether it leads to pods. A route is Up if it works for at least one node.
// It is Down if it works for none, and some node behind it is reached through managed routes instead. The planner uses these states for
// nodes that have no probe result of their own.
func (p *Planner) collectHostRouteStates() map[hostRouteKey]State {
	evidence := map[hostRouteKey]State{}
	for _, n := range p.nodeList {
		for f := range familyCount {
			path := n.managedPath(f)
			if path.state != Up {
				continue
			}
			if !path.wantsManagedRoutes {
				evidence[n.hostRouteKey(path)] = Up
			} else if path.managedRoutesWorked && evidence[n.hostRouteKey(path)] != Up {
				evidence[n.hostRouteKey(path)] = Down
			}
		}
	}
	return evidence
}
