package reach

import (
	"maps"
	"net/netip"
	"slices"
)

// State says whether something is reachable.
type State string

// The states.
const (
	Up      State = "up"
	Pending State = "pending" // not probed yet, or its route is being added
	Down    State = "down"
)

func (s State) rank() int { return slices.Index([]State{Down, Pending, Up}, s) }

// Table says which pods and NodePorts this host can reach. It is immutable. With the zero value, all endpoints count as reachable.
type Table struct {
	// Nodes has the state of each node by name. An unchanged state keeps its pointer from one Table to the next.
	Nodes      map[string]*NodeState `json:"nodes,omitempty"`
	SpareNodes []string              `json:"spares,omitempty"`
	// AllProbesFail is set if probes fail and none succeeds: pods that are not probed yet will probably not answer either.
	AllProbesFail bool `json:"blocked,omitempty"`
	// Routed lists the destinations of the host's existing routes, except for the pod CIDRs of nodes.
	Routed []netip.Prefix `json:"routed,omitempty"`
	// PodNetworks has the pod network of each cluster by name. The key "" is the home cluster, which has the Ingresses and HTTPRoutes. The map
	// is empty if there is only one cluster.
	PodNetworks map[string]PodNetwork `json:"podNetworks,omitempty"`
}

// NodeState says which pods and NodePorts of one node are reachable.
type NodeState struct {
	Dead bool `json:"dead,omitempty"`
	// AvoidNodePort is set for a node that is not ready, or excluded from load balancers: its NodePort is the second choice.
	AvoidNodePort bool `json:"avoid,omitempty"`
	// Rejects is set if the node rejects connections to its pods, as some CNIs do for a NetworkPolicy.
	Rejects bool `json:"rejects,omitempty"`
	// JoinedLater is set if the node's cluster was added after another cluster. The two may have the same pod IPs, so a pod of this
	// node is used only if its IP is in one of the node's known pod CIDRs.
	JoinedLater bool `json:"later,omitempty"`
	// RequiresProbe is set if another cluster has, or had, the same pod addresses. Pods are used only once they have answered a probe.
	RequiresProbe bool `json:"unproven,omitempty"`
	// IsDistant is set if the node is behind a WAN.
	IsDistant bool `json:"distant,omitempty"`
	// Pods has the state of each of the node's pod prefixes, the longest first. An endpoint outside all of them is used without a probe.
	Pods []PrefixState `json:"pods,omitempty"`
	// Addresses are the node's IP addresses, and NodePortStates says whether the NodePorts are reachable at each of them. Index 0 is IPv4, and
	// 1 is IPv6.
	Addresses      [familyCount]netip.Addr `json:"addresses"`
	NodePortStates [familyCount]State      `json:"nodePorts"`
}

// PrefixState is the state of a block of pod addresses, or of a single one.
type PrefixState struct {
	To    netip.Prefix `json:"to"`
	Way   Way          `json:"way"`
	State State        `json:"state"`
}

// Way is the method by which packets reach an endpoint.
type Way string

// The methods.
const (
	WayExisting Way = "existing" // a route that headgate did not add, or a connected network
	WayDefault  Way = "default"  // the default route
	WayRoute    Way = "route"    // a route via the node, added by headgate
	WayVXLAN    Way = "vxlan"    // a route into flannel's VXLAN, added by headgate
	WayNodePort Way = "nodeport"
	WayService  Way = "service" // the ClusterIP
	WayDirect   Way = "direct"  // left to the kernel's routing, and not probed
	WayNone     Way = "none"
)

func (s *NodeState) equal(o *NodeState) bool {
	return o != nil &&
		s.Dead == o.Dead &&
		s.AvoidNodePort == o.AvoidNodePort &&
		s.Rejects == o.Rejects &&
		s.IsDistant == o.IsDistant &&
		s.Addresses == o.Addresses &&
		s.JoinedLater == o.JoinedLater &&
		s.RequiresProbe == o.RequiresProbe &&
		s.NodePortStates == o.NodePortStates &&
		slices.Equal(s.Pods, o.Pods)
}

// An address outside all of the node's prefixes is left to the kernel's routing, and is assumed to be up.
func (s *NodeState) wayAndStateOf(a netip.Addr) (Way, State) {
	if s.Dead {
		return WayNone, Down
	}
	for i := range s.Pods {
		if prefix := &s.Pods[i]; prefix.To.Contains(a) {
			return prefix.Way, prefix.State
		}
	}
	return WayDirect, Up
}

// HasDistantPeer reports whether any of the peers is on a node behind a WAN.
func (t *Table) HasDistantPeer(peers []Peer) bool {
	return slices.ContainsFunc(peers, func(p Peer) bool { return t.Nodes[p.Node] != nil && t.Nodes[p.Node].IsDistant })
}

func (t *Table) equalExceptNodes(o *Table) bool {
	return t.AllProbesFail == o.AllProbesFail && slices.Equal(t.SpareNodes, o.SpareNodes) && slices.Equal(t.Routed, o.Routed) &&
		maps.EqualFunc(t.PodNetworks, o.PodNetworks, PodNetwork.equal)
}

func (t *Table) Affects(old *Table) func(*Backend) bool {
	if !maps.EqualFunc(t.PodNetworks, old.PodNetworks, PodNetwork.equal) {
		return func(*Backend) bool { return true }
	}
	changedNodes := map[string]bool{}
	for _, nodes := range []map[string]*NodeState{t.Nodes, old.Nodes} {
		for name := range nodes {
			if t.Nodes[name] != old.Nodes[name] {
				changedNodes[name] = true
			}
		}
	}
	allProbesFailChanged := t.AllProbesFail != old.AllProbesFail
	routesChanged := !slices.Equal(t.Routed, old.Routed)
	sparesChanged := !slices.Equal(t.SpareNodes, old.SpareNodes) ||
		slices.ContainsFunc(t.SpareNodes, func(name string) bool { return changedNodes[name] })
	nodePortFallbackChanged := allProbesFailChanged || sparesChanged
	return func(b *Backend) bool {
		if nodePortFallbackChanged && b.allowsNodePort() {
			return true
		}
		// The host's routes only matter for the choice between the IPv4 and the IPv6 address of a pod.
		if routesChanged && b.hasIPv6() {
			return true
		}
		return slices.ContainsFunc(b.Endpoints, func(e Endpoint) bool { return changedNodes[e.Node] }) ||
			slices.ContainsFunc(b.ListedNodes, func(name string) bool { return changedNodes[name] })
	}
}
