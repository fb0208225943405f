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

// SetReachability sets the table that says in which way this host reaches the pods of each node, for example over an IP route or through a
// NodePort. It marks the affected upstreams for rebuilding, and reports nodeProblems as warnings about the Nodes. It returns true if a new
// build is needed, because the table or the problems have changed.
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
	st.AllProblems.Replace("nodes", "", problems)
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

// choosePeers turns the endpoints into peers, the addresses that the proxy connects to: pod IPs or NodePorts.
func (u *upstreamBuild) choosePeers(port *snapshot.ServicePort) {
	slices.SortFunc(u.endpoints, reach.Endpoint.Compare)
	backend := &reach.Backend{Endpoints: u.endpoints, BackendSettings: u.backendSettingsOf(port)}
	// If headgate cannot reach the pods, it can create a "companion": an additional NodePort Service for the same pods. That is unnecessary
	// if the user has asked for the cluster IP with the mode "service", and the traffic really goes there.
	usesClusterIPByChoice := u.viaClusterIP && backend.Mode == model.ReachService
	backend.NeedsCompanion = u.Reachability.NeedsCompanion(backend) && !usesClusterIPByChoice
	u.listWaysToPods(backend)
	u.backends = append(u.backends, backend)
	choice := u.Reachability.Choose(backend)
	u.unreachable = choice.AllDown
	added := u.addChosenPeers(backend, choice.Peers)
	if u.needsShortConnectTimeout(choice, added) {
		u.balancing.template.Reconnect = u.Options.ReconnectTimeout
		// The round trip of a WAN can grow to many times its usual length at any moment, for example when an upload fills the home's uplink.
		const distantFactor = 4
		if u.Reachability.HasDistantPeer(choice.Peers) {
			u.balancing.template.Reconnect *= distantFactor
		}
	}
	u.adaptHealthCheck(choice, added)
	if !u.viaClusterIP {
		u.reportReachability(backend, choice, added.nodePortCount)
	}
}

type addedPeers struct {
	nodePortCount int
	// hasIndirect is set if some peer is reached over a path that headgate manages, such as a NodePort or an IP route via a node. It is false
	// if the kernel's own routing reaches all peers, as it does for pods in the host network.
	hasIndirect bool
}

func (u *upstreamBuild) addChosenPeers(backend *reach.Backend, peers []reach.Peer) addedPeers {
	var added addedPeers
	u.peers = slices.Grow(u.peers, len(peers))
	for _, p := range peers {
		if p.Way == reach.WayNodePort {
			loopsBackToGateway := u.DeniedAddresses.WhyEndpointRefused(p.Address) == reach.Gateway
			if loopsBackToGateway {
				continue
			}
			added.nodePortCount++
		}
		// If this NodePort leads to exactly one pod, record that pod, so that sticky sessions can be bound to the pod instead of the node.
		if p.OnlyPod.IsValid() {
			collection.InitAndPut(&u.onlyPodByNodePort, p.Address, p.OnlyPod)
		}
		// A UDP flow may have begun through a NodePort before its pod became directly reachable. Record which NodePort belongs to the pod, so
		// that such flows can be kept.
		if backend.UDP {
			if nodePort, found := u.Reachability.BypassedNodePort(backend, p); found {
				collection.InitAndPut(&u.nodePortByUDPPod, p.Address, nodePort)
			}
		}
		added.hasIndirect = added.hasIndirect || p.Way != reach.WayDirect
		// If the traffic goes to the cluster IP, these peers are only a fallback. Marking them as draining achieves that, because the
		// proxy picks a draining peer only if no other peer works.
		u.addPeer(model.Peer{Address: p.Address, Weight: p.Weight, Draining: p.Draining || u.viaClusterIP})
	}
	return added
}

// needsShortConnectTimeout reports whether the proxy should abandon a slow connection attempt early, and open a new connection.
// For example, a NodePort may forward a SYN to a dead pod. Retransmissions would go to the same pod, but a new connection may not.
func (u *upstreamBuild) needsShortConnectTimeout(choice reach.Choice, added addedPeers) bool {
	clusterIPHasFallback := u.viaClusterIP && len(choice.Peers) > 0
	if added.nodePortCount > 0 || clusterIPHasFallback {
		return true
	}
	// Packets can also get lost on the other paths that headgate manages, such as a route via a node, so use the short timeout there too. The
	// exception is an upstream with sticky sessions, where one lost SYN must not move a session to another pod.
	settings := &u.balancing.template
	hasClientIPAffinity := settings.ClientIP > 0
	hasStickySessions := settings.Cookie != nil || hasClientIPAffinity || len(settings.Hash) > 0
	return added.hasIndirect && !hasStickySessions
}

func (u *upstreamBuild) adaptHealthCheck(choice reach.Choice, added addedPeers) {
	settings := &u.balancing.template
	if settings.Check != nil && u.ref.isUDP() {
		settings.Check = u.checkOverTCP(*settings.Check, choice.Peers)
	}
	if settings.Check != nil || u.service.HealthCheckNodePort == 0 {
		return
	}
	// No health check is configured, but the Service has a healthCheckNodePort. On that port, kube-proxy says whether a node has a ready pod
	// of the Service. Use that as the health check if all peers are nodes.
	allPeersAreNodePorts := added.nodePortCount > 0 && added.nodePortCount == len(u.distinctPeers())
	if allPeersAreNodePorts {
		settings.Check = &model.HealthCheck{
			Protocol: model.ProtocolHTTP, Port: u.service.HealthCheckNodePort, Path: "/healthz", Interval: 2 * time.Second, Rise: 1, Fall: 2,
		}
	}
}

func (u *upstreamBuild) backendSettingsOf(port *snapshot.ServicePort) reach.BackendSettings {
	service := u.service
	settings := reach.BackendSettings{
		Upstream: u.id, Cluster: u.cluster.qualifier, Service: service.Key, Port: port.Number, UDP: u.ref.isUDP(),
		Mode: u.balancing.reachMode, NodePort: port.NodePort, HasLocalTrafficPolicy: service.LocalTraffic,
		PreferIPv6: len(service.Families) > 0 && service.Families[0] == snapshot.IPv6,
	}
	companion := u.cluster.services[snapshot.CompanionKey(service.Key)]
	hasCompanion := companion != nil && companion.CompanionOf == service.Name
	if port.NodePort != 0 || !hasCompanion {
		return settings
	}
	if companionPort := servicePort(companion, port.Number, port.Protocol); companionPort != nil && companionPort.NodePort != 0 {
		settings.UsesCompanion = true
		settings.NodePort = companionPort.NodePort
		settings.HasLocalTrafficPolicy = companion.LocalTraffic
	}
	return settings
}

func (u *upstreamBuild) reportReachability(backend *reach.Backend, choice reach.Choice, nodePortCount int) {
	service := problem.ObjectOf("Service", &u.service.Meta)
	if len(choice.UnreachedNodes) > 0 {
		unreachable := problem.New(service, "", problem.PodsUnreachable, u.unreachedMessage(backend, choice))
		if !choice.AllDown {
			unreachable = unreachable.AsWarning()
		}
		u.problems = append(u.problems, unreachable)
		return
	}
	if backend.Mode != model.ReachNodePort {
		return
	}
	if backend.NodePort == 0 {
		u.problems = append(u.problems, problem.Problem{
			Object: service, Field: "spec.ports", Reason: problem.NoNodePort, Warning: true,
			Message: fmt.Sprintf("the mode nodeport asks for a NodePort, and port %d has none; its pods are used; "+
				"%s, or annotate it with headgate.io/reach: pod",
				u.ref.Port, u.nodePortAdvice(backend)),
		})
		return
	}
	if nodePortCount == 0 && len(choice.Peers) > 0 {
		u.problems = append(u.problems, problem.Problem{
			Object: service, Reason: problem.NoNodePort, Warning: true,
			Message: "the mode nodeport needs the addresses of the pods' nodes, and none is known; the pods are used; " +
				"let headgate read Nodes (headgate bootstrap), or annotate the Service with headgate.io/reach: pod",
		})
	}
}

func (u *upstreamBuild) unreachedMessage(backend *reach.Backend, choice reach.Choice) string {
	const maxListed = 3
	nodes := strings.Join(choice.UnreachedNodes[:min(len(choice.UnreachedNodes), maxListed)], ", ")
	if len(choice.UnreachedNodes) > maxListed {
		nodes += fmt.Sprintf(" and %d more nodes", len(choice.UnreachedNodes)-maxListed)
	}
	consequence := "they get no requests"
	if choice.AllDown && len(choice.Peers) > 0 {
		consequence = "they are tried all the same"
	}
	return fmt.Sprintf("the edge host does not reach the pods of port %d on %s; %s; %s; `headgate reach` shows the probes",
		u.ref.Port, nodes, consequence, u.unreachedAdvice(backend, choice))
}

func (u *upstreamBuild) unreachedAdvice(backend *reach.Backend, choice reach.Choice) string {
	if choice.Rejected { // The same NetworkPolicy would block a NodePort too, so do not suggest one.
		return "a NetworkPolicy or a firewall rejects the connections: allow the addresses of the edge hosts there (ipBlock)"
	}
	viaNodePort := u.nodePortAdvice(backend)
	if backend.NeedsCompanion && !backend.UsesCompanion {
		viaNodePort += "; with reach.companions, headgate creates a NodePort itself"
	}
	if otherCluster := u.Reachability.PodNetworks[backend.Cluster].Overlaps; otherCluster != "" {
		return "the pod network overlaps that of cluster " + otherCluster + ", so " + viaNodePort
	}
	viaPodIP := "let the edge hosts into the pod network (a route, firewalls, NetworkPolicies)"
	if backend.Mode == model.ReachNodePort && backend.NodePort != 0 {
		viaPodIP = "annotate the Service with headgate.io/reach: auto"
	}
	return "either " + viaPodIP + ", or " + viaNodePort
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
