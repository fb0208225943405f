package l4

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/forward"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// With direct server return (DSR), the edge host forwards the packets for a LoadBalancer Service unchanged to a node, so that the pods
// see the client IP. Without DSR, it uses NAT. Nodes accept the unchanged packets only if the Service's status lists the address with
// "ipMode: VIP". An address therefore goes through these steps:
//
//  1. The Service asks for DSR. collectDirectReturnRequests records that while the streams (forwarded TCP and UDP ports) are built.
//  2. The edge hosts probe the nodes. Once all hosts are ready, PlanDirectReturn asks for "ipMode: VIP" in the status.
//  3. Once the status shows that mode and the nodes have followed it, the ports switch to DSR.
//  4. When DSR is turned off, new connections use NAT. The address is "draining": it keeps the mode until the old connections have ended.
//
// The probes of each port yield a forward.Verdict, which can report two kinds of trouble:
//
//   - An Obstacle rules out DSR for the whole address. Settings can be obstacles too, for example an address that is shared.
//   - A Fault means that some nodes fail their probes, so only the other nodes get new connections. If all nodes fail, FallsBackToNAT is
//     set, and the port uses NAT.

// DirectReturn says which load balancer ports use DSR. It is not part of the model, because only the kernel's rules need it.
type DirectReturn struct {
	// Ports holds the ports that request DSR and whose nodes are known.
	Ports map[forward.Key]*forward.Direct
	// Obstacles explains why a port that requests DSR does not have it.
	Obstacles map[forward.Key]string
	// Addresses lists the addresses of each Service that need "ipMode: VIP" in its status.
	Addresses map[snapshot.Key][]netip.Addr
	// Draining marks the addresses that no longer use DSR, but keep "ipMode: VIP" until their open connections end.
	Draining map[netip.Addr]bool
	// failedProbes holds the verdicts that have a Fault.
	failedProbes map[forward.Key]forward.Verdict
}

func (d DirectReturn) Serves(port forward.Key) bool {
	return d.Ports[port] != nil && d.Ports[port].On && d.Obstacles[port] == ""
}

// Nodes returns the nodes that get the new connections of a port for which Serves is true.
func (d DirectReturn) Nodes(port forward.Key) []forward.Peer {
	return slices.DeleteFunc(slices.Clone(d.Ports[port].Nodes), func(n forward.Peer) bool {
		return slices.Contains(d.failedProbes[port].FailingNodes, n.Address.Addr())
	})
}

// Masquerades reports whether NAT must use the edge host's own address as the source of a port's packets, instead of the Service's address.
//
// While the ipMode is VIP, kube-proxy in IPVS mode drops packets that come from the Service's address. A port uses NAT despite that ipMode
// in two cases: its address is draining, or all nodes fail their probes.
func (d DirectReturn) Masquerades(port forward.Key) bool {
	return d.Draining[port.Address.Addr()] || d.failedProbes[port].FallsBackToNAT
}

func (d DirectReturn) Note(port forward.Key) string {
	switch {
	case d.Obstacles[port] != "":
		return ""
	case d.failedProbes[port].Fault != "":
		return failingNodesMessage(port, d.failedProbes[port])
	case d.Draining[port.Address.Addr()]:
		return "direct server return has ended, and the ipMode stays VIP until its connections have drained"
	}
	return ""
}

func failingNodesMessage(port forward.Key, v forward.Verdict) string {
	nodes := "1 node gets"
	if len(v.FailingNodes) > 1 {
		nodes = fmt.Sprintf("%d nodes get", len(v.FailingNodes))
	}
	return fmt.Sprintf("%s no new connections to %s, because %s", nodes, port.Address.Addr(), v.Fault)
}

// UseDirectVerdicts sets the results ("verdicts") of the DSR probes for the next build. The map must not change afterwards. It is nil until
// the process that runs the probes has responded.
func (st *Stage) UseDirectVerdicts(verdicts map[forward.Key]forward.Verdict) {
	st.directVerdicts = verdicts
}

// directRequest is one address of a Service that requests DSR. All its ports are decided together, because ipMode applies to the address.
type directRequest struct {
	entry   *core.Entry
	service *snapshot.Service
	address netip.Addr
	streams []*model.Stream
	// explicit is set if an annotation requests DSR, rather than the configured default.
	explicit bool
	// turnedOff is set if the Service no longer asks for direct return, but still has the ipMode VIP from it.
	turnedOff bool
	// sharers are the other objects that use the same address.
	sharers []claim.Key
}

const (
	trafficPolicyField    = "spec.externalTrafficPolicy"
	hiddenClientIPWarning = "pods do not see the addresses of clients, although the policy is Local: "
	sharedSourceWarning   = "all clients share one source address, and with it the bans and limits of the application; "
)

func (s *streamBuild) collectDirectReturnRequests(entry *core.Entry) {
	service := s.Inputs.Services[entry.Served.Meta.Key]
	if entry.Served.Kind != "Service" || service == nil || service.LoadBalancer == nil {
		return
	}
	s.services[service.Key] = struct{}{}
	var options claim.StreamOptions
	if serviceAnnotations := s.upstreams.ServiceAnnotations[service.Key]; serviceAnnotations != nil {
		options = serviceAnnotations.Stream
	}
	asksForDSR := s.checkDirectReturnSettings(entry, service, options)
	if asksForDSR {
		s.addRequests(directRequest{entry: entry, service: service, explicit: options.DirectReturn == claim.Yes})
		return
	}
	// The Service does not ask for DSR, but it may have done so before. Its old connections are then drained.
	status := service.LoadBalancer.Status
	hadDirectReturn := status.WrittenByHeadgate && len(status.VIPModeAddresses) > 0
	// Draining keeps the ipMode VIP, and that is not possible if the pods now expect the PROXY protocol. With that mode, kube-proxy sends
	// in-cluster clients straight to the pods, without a PROXY header.
	sendsProxyProtocol := options.SendProxy != 0
	if hadDirectReturn && !sendsProxyProtocol {
		s.addRequests(directRequest{entry: entry, service: service, turnedOff: true})
	}
}

func (s *streamBuild) checkDirectReturnSettings(entry *core.Entry, service *snapshot.Service, options claim.StreamOptions) bool {
	wantsClientIPs := service.LocalTraffic
	if !wantsClientIPs {
		if options.DirectReturn == claim.Yes {
			s.problems = append(s.problems, entry.Served.Warning(annotations.Field(annotations.DirectReturn), problem.UnusedAnnotation,
				"direct server return needs "+trafficPolicyField+": Local; write that, or remove the annotation"))
		}
		return false
	}
	hasPortOf := func(t model.Transport) bool {
		return slices.ContainsFunc(entry.Served.Streams, func(c claim.Stream) bool { return c.Transport == t })
	}
	warn := func(advice string) {
		s.problems = append(s.problems, entry.Served.Warning(trafficPolicyField, problem.NoDirectReturn,
			hiddenClientIPWarning+sharedSourceWarning+advice))
	}
	// Features such as retries need the stream process, headgate's proxy in user space, which rules out DSR. Only the PROXY protocol can then
	// carry the client IP, and only on TCP ports.
	if hasPortOf(model.TCP) && options.NeedStreamProcess() {
		sendsProxyProtocol := options.SendProxy != 0
		if !sendsProxyProtocol {
			warn("direct server return cannot be combined with retries, the access log or the PROXY protocol: " +
				"do without them, or set " + annotations.ProxyProtocol + ": v2")
		} else if hasPortOf(model.UDP) {
			warn("the PROXY protocol names them only on TCP ports; move the UDP ports to a Service with direct server return")
		}
		return false
	}
	offByDefault := options.DirectReturn == claim.Unset && !s.Options.DirectReturn
	if options.DirectReturn == claim.No || offByDefault {
		warn("set " + annotations.DirectReturn + `: "true", or write Cluster to end this warning`)
		return false
	}
	return true
}

func (s *streamBuild) addRequests(template directRequest) {
	served := template.entry.Served
	assignedAddresses := ipam.IPsOf(s.addressesByOwner[served.Key()])
	for _, address := range assignedAddresses {
		request := template
		for _, requested := range served.Streams {
			stream := s.byKey[streamKey{address: netip.AddrPortFrom(address, requested.Port), transport: requested.Transport}]
			if stream == nil {
				continue
			}
			// The stream on this port may belong to another object, which has won the port.
			if stream.Kind == served.Kind && stream.Namespace == served.Meta.Namespace && stream.Name == served.Meta.Name {
				request.streams = append(request.streams, stream)
			}
		}
		request.address = address
		if len(request.streams) > 0 {
			s.directReturnRequests = append(s.directReturnRequests, &request)
		}
	}
}

func (s *streamBuild) findAddressSharers() {
	if len(s.directReturnRequests) == 0 {
		return
	}
	owners := map[netip.Addr][]claim.Key{}
	for _, lease := range s.placement.Leases {
		for _, assigned := range lease.Served {
			owners[assigned.Address] = append(owners[assigned.Address], lease.Owner)
		}
	}
	for _, request := range s.directReturnRequests {
		request.sharers = slices.DeleteFunc(slices.Clone(owners[request.address]), func(k claim.Key) bool {
			return k == request.entry.Served.Key()
		})
	}
}

type directPlan struct {
	*directRequest
	ports    map[forward.Key]*forward.Direct
	obstacle string // why DSR is not possible, or ""
	ready    bool   // all hosts can serve all its ports
	// mustKeepIPMode is set if DSR connections may still be open, so that ipMode must stay VIP even if DSR is turned off.
	mustKeepIPMode bool
	failedProbes   map[forward.Key]forward.Verdict
	starting       []forward.Key
}

// PlanDirectReturn runs in every build, because it depends on endpoints, nodes and probe results.
func (st *Stage) PlanDirectReturn() DirectReturn {
	if len(st.built.directReturnRequests) == 0 {
		st.AllProblems.Replace("direct", "", nil)
		return DirectReturn{}
	}
	type ownerAndAddress struct {
		owner   claim.Key
		address netip.Addr
	}
	plans := make([]directPlan, len(st.built.directReturnRequests))
	canUseDSR := map[ownerAndAddress]bool{}
	for i, request := range st.built.directReturnRequests {
		plans[i] = st.planRequest(request)
		plans[i].mustKeepIPMode = plans[i].hasIPModeVIP() && st.mayHaveDirectConnections(request)
		key := ownerAndAddress{owner: request.entry.Served.Key(), address: request.address}
		canUseDSR[key] = plans[i].obstacle == "" && !request.turnedOff
	}
	out := DirectReturn{
		Ports:        map[forward.Key]*forward.Direct{},
		Obstacles:    map[forward.Key]string{},
		Addresses:    map[snapshot.Key][]netip.Addr{},
		Draining:     map[netip.Addr]bool{},
		failedProbes: map[forward.Key]forward.Verdict{},
	}
	var problems []problem.Problem
	// The ipMode VIP harms any user of the address that has no DSR. So DSR is used only if every user can use it, or if an annotation
	// explicitly requests it.
	for _, p := range plans {
		if p.turnedOff {
			out.drainIfInUse(p)
			continue
		}
		lacksDirectReturn := func(sharer claim.Key) bool { return !canUseDSR[ownerAndAddress{owner: sharer, address: p.address}] }
		if at := slices.IndexFunc(p.sharers, lacksDirectReturn); at >= 0 {
			p.ruleOutForSharedAddress(p.sharers[at].String() + ", which has no direct server return")
		} else if slices.Contains(st.Options.VIPs, p.address) { // Ingresses are served on the configured VIPs.
			p.ruleOutForSharedAddress("the proxy")
		}
		// To start DSR, headgate must write "ipMode: VIP" into the Service's status. That is possible only with a cluster, and not with manifest
		// files. WaitsForStatus is set exactly if there is a cluster.
		writesStatuses := st.Options.Addresses.WaitsForStatus
		waitsForIPMode := p.ready && !p.hasIPModeVIP()
		if waitsForIPMode && !writesStatuses {
			p.obstacle = cmp.Or(p.obstacle,
				"nodes accept only an address with the ipMode VIP in the status of the Service, which headgate cannot write into a "+
					"manifest: use kubeconfig")
		}
		out.addPlan(p)
		problems = append(problems, out.warnings(p)...)
	}
	st.AllProblems.Replace("direct", "", problems)
	return out
}

// mayHaveDirectConnections reports whether connections with direct return may be open. Until the first probe results have arrived, as after
// a start of the daemon, it assumes that they are.
func (st *Stage) mayHaveDirectConnections(request *directRequest) bool {
	return st.directVerdicts == nil || slices.ContainsFunc(request.streams, func(s *model.Stream) bool {
		return st.directVerdicts[forward.KeyOf(s)].InUse
	})
}

// drainIfInUse keeps the ipMode VIP of an address while DSR connections are open. As soon as the mode changes, Cilium forgets the address
// and drops those connections.
func (d DirectReturn) drainIfInUse(p directPlan) {
	if p.mustKeepIPMode && p.service.LoadBalancer.Status.WrittenByHeadgate {
		d.Addresses[p.service.Key] = append(d.Addresses[p.service.Key], p.address)
		d.Draining[p.address] = true
	}
}

// warnings returns at most one problem per address, because its ports usually fail for the same reason.
func (d DirectReturn) warnings(p directPlan) []problem.Problem {
	obstacle := p.obstacle
	failingNodesText := ""
	for _, stream := range p.streams {
		switch verdict := d.failedProbes[forward.KeyOf(stream)]; {
		case verdict.FallsBackToNAT:
			obstacle = cmp.Or(obstacle, verdict.Fault)
		case verdict.Fault != "":
			failingNodesText = cmp.Or(failingNodesText, failingNodesMessage(forward.KeyOf(stream), verdict))
		}
	}
	switch {
	case obstacle != "":
		message := fmt.Sprintf("%s%s is served without direct server return, because %s", hiddenClientIPWarning, p.address, obstacle)
		return []problem.Problem{p.entry.Served.Warning(trafficPolicyField, problem.NoDirectReturn, message)}
	case failingNodesText != "":
		return []problem.Problem{p.entry.Served.Warning(trafficPolicyField, problem.NodeLeftOut, failingNodesText)}
	}
	return nil
}

func (p *directPlan) hasIPModeVIP() bool {
	return slices.Contains(p.service.LoadBalancer.Status.VIPModeAddresses, p.address)
}

func (p *directPlan) ruleOutForSharedAddress(otherUser string) {
	if !p.explicit {
		p.mustKeepIPMode = false // the ipMode VIP harms the other user of the address
		p.obstacle = cmp.Or(p.obstacle, fmt.Sprintf("it shares the address with %s, and kube-proxy in IPVS mode would take all its ports over: "+
			`give the Service an address of its own, or in another mode set %s: "true"`, otherUser, annotations.DirectReturn))
	}
}

// DSR starts in two steps. Once all edge hosts are ready, the address is added to d.Addresses, which puts the ipMode VIP into the status.
// Once the status shows that mode, a later build switches the ports on. They stay on even if some host stops being ready, because only an
// obstacle ends DSR.
func (d DirectReturn) addPlan(p directPlan) {
	isOn := p.obstacle == "" && p.hasIPModeVIP()
	canStart := p.obstacle == "" && p.ready
	if isOn || canStart {
		d.Addresses[p.service.Key] = append(d.Addresses[p.service.Key], p.address)
	} else {
		d.drainIfInUse(p)
	}
	for key, port := range p.ports {
		port.On = isOn
		d.Ports[key] = port
	}
	if !isOn {
		reason := cmp.Or(p.obstacle, "it waits for all edge hosts, and then for the ipMode VIP in the status of the Service")
		for _, stream := range p.streams {
			d.Obstacles[forward.KeyOf(stream)] = reason
		}
		return
	}
	for _, key := range p.starting {
		d.Obstacles[key] = "it waits a few seconds for the nodes to accept the address"
	}
	for key, verdict := range p.failedProbes {
		d.failedProbes[key] = verdict
		if verdict.FallsBackToNAT {
			d.Obstacles[key] = verdict.Fault
		}
	}
}

// One obstacle affects all ports.
func (st *Stage) planRequest(request *directRequest) directPlan {
	if request.turnedOff {
		return directPlan{directRequest: request}
	}
	p := directPlan{
		directRequest: request, ports: map[forward.Key]*forward.Direct{}, ready: true, failedProbes: map[forward.Key]forward.Verdict{},
	}
	for _, stream := range request.streams {
		// The control endpoints serve as a cross-check. If a node fails its DSR probe, the prober connects to such an endpoint without DSR.
		pods, controlEndpoints, obstacle := st.nodesOf(stream)
		if obstacle != "" {
			return directPlan{directRequest: request, obstacle: obstacle}
		}
		verdict := st.directVerdicts[forward.KeyOf(stream)]
		port := &forward.Direct{ClusterIP: st.clusterIPFor(request), Controls: controlEndpoints, HealthPort: request.service.HealthCheckNodePort}
		port.SetNodes(pods, forward.KeyOf(stream))
		p.ports[forward.KeyOf(stream)] = port
		if verdict.Starting {
			p.starting = append(p.starting, forward.KeyOf(stream))
		}
		if verdict.Fault != "" {
			p.failedProbes[forward.KeyOf(stream)] = verdict
		}
		p.obstacle = cmp.Or(p.obstacle, verdict.Obstacle)
		p.ready = p.ready && verdict.Ready
	}
	return p
}

// clusterIPFor returns an IPv4 cluster IP with which to probe the nodes, or the zero address if there is none or the request is for IPv6.
// It prefers the cluster IP of the API server's Service. All nodes have long known that address, and one probe then covers all Services.
func (st *Stage) clusterIPFor(request *directRequest) netip.Addr {
	if request.address.Is6() {
		return netip.Addr{}
	}
	apiServer := st.Inputs.Services[snapshot.Key{Namespace: "default", Name: "kubernetes"}]
	for _, s := range []*snapshot.Service{apiServer, request.service} {
		if s == nil {
			continue
		}
		if at := slices.IndexFunc(s.ClusterIPs, netip.Addr.Is4); at >= 0 {
			return s.ClusterIPs[at]
		}
	}
	return netip.Addr{}
}

// nodesOf returns one entry for each pod, with the address of its node. A pod counts even if this host cannot reach its pod IP, because
// DSR only needs to reach the pod's node.
//
// controlEndpoints maps some of the nodes to a healthy endpoint. If such a node fails a DSR probe, the prober opens a normal connection to
// that endpoint. If this connection works, DSR is at fault. If it fails too, the cause may be a NetworkPolicy.
func (st *Stage) nodesOf(stream *model.Stream) (pods []model.Peer, controlEndpoints map[netip.Addr]netip.AddrPort, obstacle string) {
	if st.upstreams.ShiftedFromHome(stream.Upstream) {
		return nil, nil, "another cluster shares its traffic, and only nodes of the primary cluster accept the address: " +
			"finish the move with `headgate clusters home`, or annotate the Service with headgate.io/clusters: home"
	}
	peers, backend := st.upstreams.EndpointsOf(stream.Upstream)
	if backend == nil {
		return nil, nil, ""
	}
	// Record the health of the peers by IP address. That is a pod's IP, or a node's IP if this host connects through a NodePort.
	down := map[netip.Addr]bool{}
	healthy := map[netip.Addr]netip.AddrPort{}
	for _, p := range peers {
		if p.Down {
			down[p.Address.Addr()] = true
		} else if !p.Draining && stream.Transport == model.TCP {
			healthy[p.Address.Addr()] = p.Address
		}
	}
	controlEndpoints = map[netip.Addr]netip.AddrPort{}
	pods = make([]model.Peer, 0, len(backend.Endpoints))
	unknownNodeObstacle := ""
	for _, endpoint := range backend.Endpoints {
		node := st.nodeNamed(endpoint.Node)
		if node == nil {
			unknownNodeObstacle = fmt.Sprintf("the node of the endpoint %s is not known: name it in the EndpointSlice, and let headgate "+
				"read Nodes (headgate bootstrap)", endpoint.Address.Addr())
			if endpoint.Node == "" {
				return nil, nil, unknownNodeObstacle
			}
			// The pods of a deleted Node stay listed for a while. That is an obstacle only if no other pod is left.
			continue
		}
		nodeIP, addressObstacle := st.nodeAddress(node, endpoint)
		if addressObstacle != "" {
			return nil, nil, addressObstacle
		}
		podIP := endpoint.Address.Addr()
		healthyPod, healthyNodePort := healthy[podIP], healthy[nodeIP]
		control := cmp.Or(controlEndpoints[nodeIP], healthyPod, healthyNodePort)
		if control.IsValid() && len(controlEndpoints) < forward.MaxControls {
			controlEndpoints[nodeIP] = control
		}
		nodeProbe := st.upstreams.Reachability.Nodes[endpoint.Node]
		nodeIsDead := nodeProbe != nil && nodeProbe.Dead
		pods = append(pods, model.Peer{
			Address: netip.AddrPortFrom(nodeIP, 0), Draining: endpoint.Draining,
			Down: down[podIP] || down[nodeIP] || nodeIsDead,
		})
	}
	if len(pods) == 0 {
		return nil, nil, unknownNodeObstacle
	}
	return pods, controlEndpoints, ""
}

func (st *Stage) nodeNamed(name string) *snapshot.Node {
	all := st.Inputs.LastSnapshot.Nodes
	if at, found := slices.BinarySearchFunc(all, name, func(n *snapshot.Node, name string) int { return cmp.Compare(n.Name, name) }); found {
		return all[at]
	}
	return nil
}

func (st *Stage) nodeAddress(node *snapshot.Node, endpoint reach.Endpoint) (address netip.Addr, obstacle string) {
	var probed []netip.Addr
	if state := st.upstreams.Reachability.Nodes[endpoint.Node]; state != nil {
		probed = state.Addresses[:]
	}
	for _, a := range slices.Concat(probed, node.InternalIPs, node.ExternalIPs) {
		permitted := st.DeniedAddresses.WhyNodeRefused(a) == reach.Allowed
		sameFamily := a.Is4() == endpoint.Address.Addr().Is4()
		if permitted && sameFamily && forward.Routable(a) {
			return a, ""
		}
	}
	return netip.Addr{}, fmt.Sprintf("node %s has no %s address that packets may be sent to: it is an edge host, lies in "+
		"upstreams.deny, or names none in its status",
		endpoint.Node, snapshot.FamilyOf(endpoint.Address.Addr()))
}
