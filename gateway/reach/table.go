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

// rank is higher for the better state.
func (s State) rank() int { return slices.Index([]State{Down, Pending, Up}, s) }

// Table says what is reachable. It is never changed. With the zero value, all endpoints are used as they are.
type Table struct {
	// Nodes keep their pointers from one table to the next while they stay equal.
	Nodes map[string]*NodeState `json:"nodes,omitempty"`
	// Spares are the nodes whose NodePort is used when that of a pod's own node is down.
	Spares []string `json:"spares,omitempty"`
	// Blocked is set if probes fail and none succeeds: pods that are not probed yet will probably not answer either.
	Blocked bool `json:"blocked,omitempty"`
	// Routed are the destinations of the host's own routes, outside the blocks of nodes.
	Routed []netip.Prefix `json:"routed,omitempty"`
	// PodNetworks has the clusters by qualifier. It is empty with only one cluster.
	PodNetworks map[string]PodNetwork `json:"podNetworks,omitempty"`
}

// NodeState is what is reachable on one node.
type NodeState struct {
	Dead bool `json:"dead,omitempty"`
	// Avoid is set for a node that is not ready, or excluded from load balancers: its NodePort is the second choice.
	Avoid bool `json:"avoid,omitempty"`
	// Rejects is set if the node rejects connections to its pods, as some CNIs do for a NetworkPolicy.
	Rejects bool `json:"rejects,omitempty"`
	// Later is set if the node's cluster did not join first. Its pods are used only inside the cluster's known blocks.
	Later bool `json:"later,omitempty"`
	// Unproven is set if another cluster has, or had, the same pod addresses. Pods are used only once they have answered a probe.
	Unproven bool `json:"unproven,omitempty"`
	// Pods has the longest prefixes first. An endpoint in none of them is not probed, and used as it is.
	Pods []Span `json:"pods,omitempty"`
	// Addresses and NodePorts are by family, IPv4 first.
	Addresses [families]netip.Addr `json:"addresses"`
	NodePorts [families]State      `json:"nodePorts"`
}

// Span is the state of a block of pod addresses, or of a single one.
type Span struct {
	To    netip.Prefix `json:"to"`
	Way   Way          `json:"way"`
	State State        `json:"state"`
}

// Way is the method by which packets reach a peer. It is named after its JSON field.
type Way string

// The methods.
const (
	WayExisting Way = "existing" // a route that others made, or a connected network
	WayDefault  Way = "default"  // the default route
	WayRoute    Way = "route"    // a route of headgate's through the node
	WayVXLAN    Way = "vxlan"    // a route of headgate's into flannel's VXLAN
	WayNodePort Way = "nodeport"
	WayService  Way = "service" // the ClusterIP
	WayDirect   Way = "direct"  // whatever the kernel does; not probed
	WayNone     Way = "none"
)

func (s *NodeState) equal(o *NodeState) bool {
	return o != nil && s.Dead == o.Dead && s.Avoid == o.Avoid && s.Rejects == o.Rejects && s.Addresses == o.Addresses &&
		s.Later == o.Later && s.Unproven == o.Unproven && s.NodePorts == o.NodePorts && slices.Equal(s.Pods, o.Pods)
}

// find returns how a pod of this node is reached.
func (s *NodeState) find(a netip.Addr) (Way, State) {
	if s.Dead {
		return WayNone, Down
	}
	for i := range s.Pods {
		if span := &s.Pods[i]; span.To.Contains(a) {
			return span.Way, span.State
		}
	}
	return WayDirect, Up
}

func (t *Table) equalButNodes(o *Table) bool {
	return t.Blocked == o.Blocked && slices.Equal(t.Spares, o.Spares) && slices.Equal(t.Routed, o.Routed) &&
		maps.EqualFunc(t.PodNetworks, o.PodNetworks, PodNetwork.equal)
}

// Affects returns a function that reports whether Choose may give another answer for a backend than it did with old.
func (t *Table) Affects(old *Table) func(*Backend) bool {
	if !maps.EqualFunc(t.PodNetworks, old.PodNetworks, PodNetwork.equal) {
		return func(*Backend) bool { return true }
	}
	changed := map[string]bool{}
	for _, nodes := range []map[string]*NodeState{t.Nodes, old.Nodes} {
		for name := range nodes {
			if t.Nodes[name] != old.Nodes[name] {
				changed[name] = true
			}
		}
	}
	blocked := t.Blocked != old.Blocked
	routed := !slices.Equal(t.Routed, old.Routed)
	spares := !slices.Equal(t.Spares, old.Spares) || slices.ContainsFunc(t.Spares, func(name string) bool { return changed[name] })
	return func(b *Backend) bool {
		return (blocked || spares) && b.allowsNodePort() || routed && b.hasIPv6() ||
			slices.ContainsFunc(b.Endpoints, func(e Endpoint) bool { return changed[e.Node] })
	}
}
