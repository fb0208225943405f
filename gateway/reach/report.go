package reach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// Report describes how this host reaches the pods of each node and Service.
// `headgate reach -o json` prints this type, so fields may be added but never removed.
type Report struct {
	Mode           model.ReachMode `json:"mode"`
	FreezeReason   string          `json:"frozen,omitempty"`
	Notes          []string        `json:"notes,omitempty"`
	Nodes          []NodeReport    `json:"nodes"`
	DrainingRoutes []Route         `json:"leftovers,omitempty"`
	Services       []ServiceReport `json:"services"`
}

// NodeReport describes one node in one IP family. A node has two reports if the host already has routes to only some of its pod CIDRs.
type NodeReport struct {
	Node          string         `json:"node"`
	Family        string         `json:"family,omitempty"`
	Address       netip.Addr     `json:"address,omitzero"`
	Neighbour     Neighbour      `json:"neighbour,omitempty"`
	Way           Way            `json:"way"`
	State         State          `json:"state"`
	Why           string         `json:"why"`
	PodPrefixes   []netip.Prefix `json:"pods,omitempty"`
	PodCIDRSource string         `json:"blocksFrom,omitempty"`
	Routes        []RouteState   `json:"routes,omitempty"`
	// Probes and NodePortProbes are the connection attempts of the last probe round.
	Probes         []Attempt `json:"probes,omitempty"`
	NodePortProbes []Attempt `json:"nodePortProbes,omitempty"`
}

// ServiceReport describes how the endpoints (Peers) of one upstream, which is a Service port, are reached.
type ServiceReport struct {
	Upstream model.UpstreamID `json:"upstream"`
	// Cluster is empty for the home cluster, which has the Ingresses and HTTPRoutes. With several clusters, there is a report for each.
	Cluster string          `json:"cluster,omitempty"`
	Mode    model.ReachMode `json:"mode"`
	Peers   []Peer          `json:"peers"`
	// UnreachableNodes lists the live nodes whose pods cannot be reached in any way. Unreachable is set if no endpoint can be reached.
	UnreachableNodes []string `json:"unreached,omitempty"`
	Unreachable      bool     `json:"unreachable,omitempty"`
	// Verdicts are the results of probing this Service, one for each source address that this host can probe from.
	Verdicts []ServiceVerdict `json:"verdicts,omitempty"`
}

// Summary holds the totals of a Report.
type Summary struct {
	FreezeReason string `json:"frozen,omitempty"`
	// Ways counts the nodes by way, once for each IP family. Nodes that are down count as WayNone.
	Ways          map[Way]int `json:"ways,omitempty"`
	DeadNodes     int         `json:"deadNodes"`
	Routes        int         `json:"routes"`
	MissingRoutes int         `json:"missingRoutes"`
}

func (p *Planner) Summary() Summary {
	s := Summary{FreezeReason: p.freezeReason, Ways: map[Way]int{}}
	p.EachWay(func(_, _ string, way Way, state State) {
		if state == Down {
			way = WayNone
		}
		s.Ways[way]++
	})
	for _, n := range p.nodeList {
		if n.dead {
			s.DeadNodes++
		}
	}
	for _, r := range p.desired.Routes {
		if p.input.Observed.Installed(r) {
			s.Routes++
		} else {
			s.MissingRoutes++
		}
	}
	return s
}

// EachWay is cheaper than Report, because it builds no descriptions.
func (p *Planner) EachWay(visit func(node, family string, way Way, state State)) {
	for _, n := range p.nodeList {
		for i := range n.paths {
			if path := &n.paths[i]; n.isReported(path) {
				way, state := n.effectiveWay(path)
				visit(n.object.Name, path.family.String(), way, state)
			}
		}
	}
}

func (n *node) isReported(path *podPath) bool {
	if len(path.destinations) > 0 {
		return true
	}
	// A node that is used only through its NodePorts has no destinations, but still needs one line. Its managed path gets that line.
	if path.isUnmanaged {
		return false
	}
	bothPathsAreEmpty := len(n.unmanagedPath(path.family).destinations) == 0
	return bothPathsAreEmpty && n.nodePortProbes[path.family].active()
}

func (n *node) effectiveWay(path *podPath) (Way, State) {
	state := Down
	for i := range path.destinations {
		if s := path.stateOf(&path.destinations[i]); s.rank() > state.rank() && !n.linkDown {
			state = s
		}
	}
	nodePortState := n.state.NodePortStates[path.family]
	hasUsableNodePorts := nodePortState != Down && n.nodePortProbes[path.family].active()
	fallsBackToNodePort := state == Down && hasUsableNodePorts
	if len(path.destinations) == 0 || fallsBackToNodePort {
		return WayNodePort, nodePortState
	}
	return cmp.Or(path.way, WayNone), state
}

// Report leaves Report.Services empty.
func (p *Planner) Report() Report {
	r := Report{Mode: cmp.Or(p.input.Options.Mode, model.ReachAuto), FreezeReason: p.freezeReason, Nodes: []NodeReport{}}
	for _, u := range p.input.Snapshot.UnreadableKinds {
		kind, _ := snapshot.KindNamed(u.Kind)
		affectsReachability := !kind.IsNeededForGateways() && !kind.Foreign()
		if u.Cause != snapshot.NotInstalled && affectsReachability {
			r.Notes = append(r.Notes, u.Message)
		}
	}
	if len(p.nodeList) == 0 {
		r.Notes = append(r.Notes, "no Nodes are known: endpoints are used as they are, without routes and probes")
	} else if why := p.input.Observed.UnavailableReason; why != "" {
		if p.input.Options.StartedByHand {
			why = "no VIP process answers"
		}
		r.Notes = append(r.Notes, "routes are not updated, and dead nodes are noticed late: "+why)
	}
	for _, n := range p.nodeList {
		countBefore := len(r.Nodes)
		for i := range n.paths {
			if n.isReported(&n.paths[i]) {
				r.Nodes = append(r.Nodes, p.describePath(n, &n.paths[i]))
			}
		}
		if len(r.Nodes) == countBefore { // no path of this node is reported, but every node gets a line
			r.Nodes = append(r.Nodes, describeIdle(n))
		}
	}
	for _, route := range p.desired.Routes {
		if p.drainingRoutes[route.To] != nil {
			r.DrainingRoutes = append(r.DrainingRoutes, route)
		}
	}
	return r
}

const silentNodeMessage = "the node does not answer ARP or neighbor solicitations"

func describeIdle(n *node) NodeReport {
	r := NodeReport{Node: n.object.Name, Way: WayDirect, State: Pending, Why: cmp.Or(n.ignoreReason, "nothing on it needs a route or a probe")}
	if n.cluster.overlappingCluster != "" && n.ignoreReason == "" {
		r.Way = WayNodePort
		r.Why = n.cluster.whyNodePorts()
	}
	if len(n.problems) > 0 {
		r.Why = n.problems[0].Message
	}
	if n.dead {
		r.Way = WayNone
		r.State = Down
		r.Neighbour = NeighbourDead
		r.Why = silentNodeMessage
	}
	return r
}

func (p *Planner) describePath(n *node, path *podPath) NodeReport {
	access := &n.accessByFamily[path.family]
	r := NodeReport{
		Node:           n.object.Name,
		Family:         path.family.String(),
		Address:        access.address,
		Neighbour:      p.input.Observed.Neighbours[access.onLinkAddress],
		Why:            p.explainState(n, path),
		PodCIDRSource:  n.podCIDRSource,
		Probes:         path.tcpProbe.result.Attempts,
		NodePortProbes: n.nodePortProbes[path.family].result.Attempts,
	}
	r.Way, r.State = n.effectiveWay(path)
	for _, d := range path.destinations {
		r.PodPrefixes = append(r.PodPrefixes, d.prefix)
		if path.usesManagedRoutes() {
			route := RouteState{Route: path.nextHop, Error: d.routeError}
			route.Route.To = d.prefix
			if d.routeError == "" && !p.input.Observed.Installed(route.Route) {
				route.Error = cmp.Or(p.input.Observed.Routes[d.prefix].Error, "it is being added")
			}
			r.Routes = append(r.Routes, route)
		}
	}
	return r
}

func (n *node) probeHints(path *podPath) string {
	podProbe := &path.tcpProbe
	nodePortProbe := &n.nodePortProbes[path.family]
	hints := ""
	if nodePortProbe.active() && n.state.NodePortStates[path.family] == Down {
		hints += "; its NodePorts accept no connection"
	}
	switch {
	case podProbe.sawICMPRejection || podProbe.hadOutcome(ProbeICMPRejected) || nodePortProbe.sawICMPRejection:
		hints += "; a NetworkPolicy or a firewall rejects connections from this host"
	case podProbe.hadOutcome(ProbeTimedOut) || nodePortProbe.hadOutcome(ProbeTimedOut):
		hints += "; a time-out can mean that a NetworkPolicy or a firewall drops connections from this host"
	}
	return hints
}

func (p *Planner) explainState(n *node, path *podPath) string {
	if cause := p.explainTunnelFault(n, path); cause != "" {
		return cause
	}
	return p.explainOtherState(n, path) + n.probeHints(path)
}

func (p *Planner) explainOtherState(n *node, path *podPath) string {
	switch {
	case n.linkDown:
		return "the link of this host to the node is down"
	case n.dead || n.ignoresARP[path.family]:
		return silentNodeMessage
	case n.cluster.overlappingCluster != "":
		return n.cluster.whyNodePorts()
	case len(path.destinations) == 0:
		return "only its NodePorts are needed"
	}
	wayText := path.describeWay()
	anyRoutable := slices.ContainsFunc(path.destinations, func(d destination) bool { return d.routeError == "" })
	switch {
	case path.way == WayNone:
		return "this host has no route to the pods; " + p.whyNoRoute(n, path)
	case !anyRoutable:
		return "no route is added: " + path.destinations[0].routeError
	case path.state == Down && path.usesManagedRoutes():
		return "pods do not answer through " + wayText
	case path.state == Down:
		return "pods do not answer through " + wayText + "; " + p.whyNoRoute(n, path)
	case !path.tcpProbe.active():
		return "there is no served pod to probe through " + wayText
	case path.state == Pending:
		return "pods are being probed through " + wayText
	}
	return "pods answer through " + wayText
}

func (path *podPath) describeWay() string {
	switch hostRoute := path.hostRoute(); {
	case path.way == WayRoute:
		return "headgate's route to the node, which is on the link " + path.nextHop.Interface
	case path.way == WayVXLAN:
		return "flannel's VXLAN"
	case path.way == WayDefault:
		return "the default route"
	case hostRoute.Via.IsValid():
		return fmt.Sprintf("the existing route %s via %s%s (%s)", hostRoute.To, hostRoute.Via, hostRoute.tableSuffix(), hostRoute.Protocol)
	default:
		return fmt.Sprintf("the existing route %s dev %s%s", hostRoute.To, hostRoute.Interface, hostRoute.tableSuffix())
	}
}

func (r ForeignRoute) tableSuffix() string {
	if r.Table == 0 {
		return ""
	}
	return fmt.Sprintf(" table %d", r.Table)
}

func (p *Planner) whyNoRoute(n *node, path *podPath) string {
	switch access := &n.accessByFamily[path.family]; {
	case path.hostRoutesWorked && !path.usesManagedRoutes():
		return "that route has worked before, so check the node and the network on the way"
	case path.isUnmanaged && path.hostRoute().Table != 0:
		return "that table comes before the main one, so no route of headgate can replace it: correct the route"
	case path.isUnmanaged:
		return "headgate never overrides a route to the same destination: correct or remove that to " + path.hostRoute().To.String()
	case access.noRouteReason != "":
		return "no route is added: " + access.noRouteReason
	case p.input.Observed.UnavailableReason != "" && p.input.Options.StartedByHand:
		return path.adviseManualRoutes(access.podRouteTemplate)
	case p.input.Observed.UnavailableReason != "":
		return noVIPProcessMessage
	case path.failedTrials == 0:
		// A route via the node is possible, yet headgate has never tried one. That happens only if routes to the destination are forbidden.
		return "no route is added: " + path.destinations[0].refusalReason
	case access.podRouteTemplate.isOnLink():
		return "a route through the node did not help"
	}
	// headgate has tried a route without success. The node is on no connected network, so that route used the VXLAN tunnel.
	return fmt.Sprintf(
		"no replies came through flannel's VXLAN, which needs UDP port %d open, rp_filter other than 1, and no stateful firewall on the way; "+
			"reach.vxlanPort must be flannel's port, which is 8472 by default and 4789 on Talos and RKE2's flannel", p.input.Options.VXLANPort)
}

// adviseManualRoutes never suggests a route that headgate would refuse to add itself.
func (path *podPath) adviseManualRoutes(template Route) string {
	if !template.isOnLink() {
		return "the node is behind a router, so use a NodePort, or run `headgate vip run` as root"
	}
	var commands []string
	for _, d := range path.destinations {
		if d.refusalReason == "" {
			commands = append(commands, fmt.Sprintf("`ip route add %s via %s`", d.prefix, template.Via))
		}
	}
	if len(commands) == 0 {
		return "no route is added: " + path.destinations[0].refusalReason
	}
	return "as root, run " + strings.Join(commands, " and ")
}

func (t *Table) Describe(b *Backend, u *model.Upstream) ServiceReport {
	choice := t.Choose(b)
	r := ServiceReport{Upstream: u.ID, Cluster: b.Cluster, Mode: cmp.Or(b.Mode, model.ReachAuto), Peers: []Peer{}}
	// If requests go to the ClusterIP, the pods are only fallbacks. Their failure then does not make the Service unreachable.
	usesClusterIP := u.Reserve
	if !usesClusterIP {
		r.UnreachableNodes = choice.UnreachedNodes
		r.Unreachable = choice.AllDown
	}
	// List the peers that the proxy really uses (u.Peers). The result of Choose only tells how each of them is reached.
	chosenByAddress := make(map[netip.AddrPort]Peer, len(choice.Peers))
	for _, peer := range choice.Peers {
		chosenByAddress[peer.Address] = peer
	}
	severalClusters := u.Clusters != nil || b.Cluster != ""
	for _, served := range u.Peers {
		peer, found := chosenByAddress[served.Address]
		if !found && severalClusters { // a peer of another cluster
			continue
		}
		if !found { // neither a pod nor a NodePort, so it is the ClusterIP
			peer = Peer{Address: served.Address, Way: WayService, State: Up}
		}
		peer.Weight = served.Weight
		peer.Draining = served.Draining
		if served.Down {
			peer.State = Down
		}
		r.Peers = append(r.Peers, peer)
	}
	return r
}

func (r *Report) AddVerdicts(verdicts []ServiceVerdict) {
	byUpstream := map[model.UpstreamID][]ServiceVerdict{}
	for _, v := range verdicts {
		byUpstream[v.Upstream] = append(byUpstream[v.Upstream], v)
	}
	for i := range r.Services {
		if r.Services[i].Cluster == "" { // verdicts are shown only for the home cluster
			r.Services[i].Verdicts = byUpstream[r.Services[i].Upstream]
		}
	}
}

func (r Report) FilterByName(name string) Report {
	nodesToKeep := map[string]bool{name: true}
	services := []ServiceReport{}
	for _, s := range r.Services {
		if name == string(s.Upstream) || name == s.Upstream.Service() {
			for _, peer := range s.Peers {
				nodesToKeep[peer.Node] = true
			}
			for _, node := range s.UnreachableNodes {
				nodesToKeep[node] = true
			}
		} else {
			s.Peers = slices.DeleteFunc(slices.Clone(s.Peers), func(p Peer) bool { return p.Node != name })
			s.UnreachableNodes = nil
			if len(s.Peers) == 0 {
				continue
			}
		}
		services = append(services, s)
	}
	r.Services = services
	r.DrainingRoutes = nil
	r.Nodes = slices.DeleteFunc(slices.Clone(r.Nodes), func(n NodeReport) bool { return !nodesToKeep[n.Node] })
	return r
}

func (p *Planner) CanRoute(node string, pod netip.Addr) bool {
	n := p.nodes[node]
	existing, _ := p.hostRoutes.find(singleIPPrefix(pod))
	hasSpecificRoute := existing.Bits() > 0
	if n == nil || hasSpecificRoute {
		return false
	}
	hasNextHop := n.accessByFamily[familyOf(pod)].podRouteTemplate.Via.IsValid()
	return hasNextHop && p.guard.whyForbidden(singleIPPrefix(pod)) == ""
}
