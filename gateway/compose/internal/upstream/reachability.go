package upstream

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// SetReachability sets the table that says in which way this host reaches the pods of each node, for example over an IP route
// or through a NodePort. It marks the affected upstreams for rebuilding, and reports whether the next build may have another result.
func (st *Stage) SetReachability(table *reach.Table, nodeProblems []reach.Problem) bool {
	var problems []problem.Problem
	for _, p := range nodeProblems {
		reason := problem.NodeUnreachable
		if p.Refused {
			reason = problem.RouteRefused
		}
		problems = append(problems, problem.Problem{
			Object: problem.ObjectOf("Node", &p.Node.Meta), Field: p.Field, Reason: reason, Message: p.Message, Warning: true,
		})
	}
	st.AllProblems.Set("nodes", "", problems) // replaces the earlier problems of all nodes
	if table == st.Reachability {
		return st.AllProblems.Changed()
	}
	isAffectedByChange := table.Affects(st.Reachability)
	for backend := range st.backendList.All() {
		if isAffectedByChange(backend) {
			st.dirtyUpstreams[backend.Upstream] = struct{}{}
		}
	}
	st.Reachability = table
	return true
}

// choosePeers turns the endpoints into peers, the addresses that the proxy connects to: pod IPs or NodePorts. For example, the
// pod 10.244.1.7:8080 is a peer while this host reaches the pods of its node. Otherwise the node's NodePort takes its place.
//
// u is the state while one upstream (a Service port) is built. The "mode" is the user's choice of the way, which the annotation
// headgate.io/reach sets. The function also adapts the upstream's connection settings and health check to the chosen peers.
func (u *upstreamBuild) choosePeers(port *snapshot.ServicePort) {
	service := u.service
	slices.SortFunc(u.endpoints, reach.Endpoint.Compare)
	backend := &reach.Backend{Endpoints: u.endpoints, BackendSettings: u.backendSettingsOf(port)}
	// A companion is a NodePort Service that headgate creates for pods that it cannot reach. It is not needed if the mode "service" sends
	// the traffic to the cluster IP.
	wantsClusterIP := u.viaClusterIP && backend.Mode == model.ReachService
	backend.NeedsCompanion = u.Reachability.NeedsCompanion(backend) && !wantsClusterIP
	u.backends = append(u.backends, backend)
	choice := u.Reachability.Choose(backend)
	u.unreachable = choice.AllDown
	u.peers = slices.Grow(u.peers, len(choice.Peers))
	nodePortCount := 0
	probed := false // set if a peer is reached in a way that headgate must probe, such as an IP route through its node
	for _, p := range choice.Peers {
		if p.Way == reach.WayNodePort {
			if u.DeniedAddresses.RefuseAt(p.Address) == reach.Gateway { // The NodePort would lead back into this gateway.
				continue
			}
			nodePortCount++
		}
		// Record the only pod behind a NodePort, so that sticky sessions can be bound to the pod.
		if p.OnlyPod.IsValid() {
			collection.Store(&u.onlyPodByNodePort, p.Address, p.OnlyPod)
		}
		// For a UDP pod that is reached directly, record the NodePort that would lead to its node.
		if backend.UDP {
			if nodePort, found := u.Reachability.BypassedNodePort(backend, p); found {
				collection.Store(&u.nodePortByUDPPod, p.Address, nodePort)
			}
		}
		probed = probed || p.Way != reach.WayDirect
		// If the traffic goes to the cluster IP, these peers are only a fallback, which is expressed as draining.
		u.addPeer(model.Peer{Address: p.Address, Weight: p.Weight, Draining: p.Draining || u.viaClusterIP})
	}
	settings := &u.balancing.upstream
	// Reconnect abandons a slow connection attempt early. Enable it where packets may get lost: on NodePorts, on probed routes, and on
	// cluster IPs. Sticky sessions on probed routes do without it, because one lost SYN must not move a session.
	sticky := settings.Cookie != nil || settings.ClientIP > 0 || len(settings.Hash) > 0
	probedWithoutSessions := probed && !sticky
	clusterIPWithFallback := u.viaClusterIP && len(choice.Peers) > 0
	if nodePortCount > 0 || probedWithoutSessions || clusterIPWithFallback {
		settings.Reconnect = u.Options.Reconnect
	}
	// The health check of a UDP port runs against a TCP port of the same Service.
	if settings.Check != nil && u.ref.isUDP() {
		settings.Check = u.checkOverTCP(*settings.Check, choice.Peers)
	}
	// If all peers are NodePorts, default to kube-proxy's health check, which says whether a node has a ready pod of the Service.
	canAskKubeProxy := service.HealthCheckNodePort != 0 && nodePortCount > 0
	if settings.Check == nil && canAskKubeProxy && nodePortCount == len(u.distinctPeers()) {
		settings.Check = &model.HealthCheck{
			Protocol: model.ProtocolHTTP, Port: service.HealthCheckNodePort, Path: "/healthz", Interval: 2 * time.Second, Rise: 1, Fall: 2,
		}
	}
	if !u.viaClusterIP {
		u.reportReachability(backend, choice, nodePortCount)
	}
}

// backendSettingsOf describes a Service port for package reach, which decides how its pods are reached.
// If the Service has no NodePort, it uses that of its companion, a Service that headgate creates for this purpose.
func (u *upstreamBuild) backendSettingsOf(port *snapshot.ServicePort) reach.BackendSettings {
	service := u.service
	settings := reach.BackendSettings{
		Upstream: u.id, Cluster: u.cluster.qualifier, Service: service.Key, Port: port.Number, UDP: u.ref.isUDP(),
		Mode: u.balancing.reachMode, NodePort: port.NodePort, Local: service.LocalTraffic,
		PreferIPv6: len(service.Families) > 0 && service.Families[0] == snapshot.IPv6,
	}
	companion := u.cluster.services[snapshot.CompanionKey(service.Key)]
	if port.NodePort != 0 || companion == nil || companion.CompanionOf != service.Name {
		return settings
	}
	if companionPort := servicePort(companion, port.Number, port.Protocol); companionPort != nil && companionPort.NodePort != 0 {
		settings.Companion = true
		settings.NodePort = companionPort.NodePort
		settings.Local = companion.LocalTraffic
	}
	return settings
}

// reportReachability reports pods that this host cannot reach, and Services whose mode "nodeport" cannot be applied.
func (u *upstreamBuild) reportReachability(backend *reach.Backend, choice reach.Choice, nodePortCount int) {
	// The two cases about the mode "nodeport" complete this warning. The first case replaces it.
	p := problem.Problem{Object: problem.ObjectOf("Service", &u.service.Meta), Reason: problem.NoNodePort, Warning: true}
	switch {
	case len(choice.Unreached) > 0: // the nodes whose pods fail their probes
		p = problem.New(p.Object, "", problem.PodsUnreachable, u.unreachedMessage(backend, choice))
		if !choice.AllDown {
			p = p.AsWarning()
		}
	case backend.Mode != model.ReachNodePort:
		return
	case backend.NodePort == 0:
		p.Field = "spec.ports"
		p.Message = fmt.Sprintf("the mode nodeport asks for a NodePort, and port %d has none; its pods are used; "+
			"%s, or annotate it with headgate.io/reach: pod",
			u.ref.Port, u.nodePortAdvice(backend))
	case nodePortCount == 0 && len(choice.Peers) > 0:
		p.Message = "the mode nodeport needs the addresses of the pods' nodes, and none is known; the pods are used; " +
			"let headgate read Nodes (headgate rbac), or annotate the Service with headgate.io/reach: pod"
	default:
		return
	}
	u.problems = append(u.problems, p)
}

func (u *upstreamBuild) unreachedMessage(backend *reach.Backend, choice reach.Choice) string {
	const maxListed = 3
	nodes := strings.Join(choice.Unreached[:min(len(choice.Unreached), maxListed)], ", ")
	if len(choice.Unreached) > maxListed {
		nodes += fmt.Sprintf(" and %d more nodes", len(choice.Unreached)-maxListed)
	}
	consequence := "they get no requests"
	if choice.AllDown && len(choice.Peers) > 0 {
		consequence = "they are tried all the same"
	}
	podAdvice := "let the edge hosts into the pod network (a route, firewalls, NetworkPolicies)"
	if backend.Mode == model.ReachNodePort && backend.NodePort != 0 {
		podAdvice = "annotate the Service with headgate.io/reach: auto"
	}
	advice := "either " + podAdvice + ", or " + u.nodePortAdvice(backend)
	if other := u.Reachability.PodNetworks[backend.Cluster].Overlaps; other != "" {
		advice = "the pod network overlaps that of cluster " + other + ", so " + u.nodePortAdvice(backend)
	}
	if backend.NeedsCompanion && !backend.Companion {
		advice += "; with reach.companions, headgate creates a NodePort itself"
	}
	if choice.Rejected { // The same NetworkPolicy would block a NodePort too.
		advice = "a NetworkPolicy or a firewall rejects the connections: allow the addresses of the edge hosts there (ipBlock)"
	}
	return fmt.Sprintf("the edge host does not reach the pods of port %d on %s; %s; %s; `headgate reach` shows the probes",
		u.ref.Port, nodes, consequence, advice)
}

func (u *upstreamBuild) nodePortAdvice(backend *reach.Backend) string {
	advice := "give the Service the type NodePort"
	if backend.NodePort != 0 {
		advice = fmt.Sprintf("open NodePort %d to the edge hosts", backend.NodePort)
	} else if u.service.NoNodePorts {
		advice = "set spec.allocateLoadBalancerNodePorts to true"
	}
	if backend.Mode == model.ReachPod {
		advice += " and annotate the Service with headgate.io/reach: auto"
	}
	return advice
}
