package forward

import (
	"errors"
	"maps"
	"net/netip"
	"slices"

	"headgate/gateway/model"
)

// Direct configures direct server return (DSR) for a port. The edge host passes packets unchanged to a Kubernetes node, and the node
// responds directly to the client. So pods see the client's IP address.
type Direct struct {
	// On is set once the Service's status tells the nodes to accept the load balancer address (ipMode: VIP).
	// Until then, the edge hosts only test whether DSR is possible.
	On bool `json:"on,omitempty"`
	// Nodes receive the new connections. They are sorted by address and have port 0. A node's weight is its number of pods.
	Nodes []Peer `json:"nodes,omitempty"`
	// Lingering lists the other nodes that keep their UDP flows, because they have a terminating pod that still serves. It is sorted.
	Lingering []netip.Addr `json:"lingering,omitempty"`
	// ClusterIP is an IPv4 cluster IP with which to test the nodes, or zero. A node that answers ARP requests for a cluster IP is unfit for
	// DSR: it would also answer them for the load balancer address, and so take that address from the edge hosts.
	ClusterIP netip.Addr `json:"clusterIP,omitzero"`
	// Controls helps to find out why a node fails a DSR probe. It maps each node to an endpoint on that node (a pod or the NodePort), to which
	// the prober then opens a normal connection. If that connection works, the cause is DSR. If it fails too, the cause may be a NetworkPolicy
	// that blocks the edge host.
	Controls map[netip.Addr]netip.AddrPort `json:"controls,omitempty"`
	// HealthPort is the Service's healthCheckNodePort, or 0. Probes can use it even if the Service has no TCP port.
	HealthPort uint16 `json:"healthPort,omitempty"`
}

// These limits let a service fit into one message to the process that programs the kernel.
const (
	MaxControls       = 1024
	maxLingeringNodes = 1024
)

func (d *Direct) Equal(o *Direct) bool {
	if d == nil || o == nil {
		return d == o
	}
	return d.On == o.On && d.ClusterIP == o.ClusterIP && d.HealthPort == o.HealthPort &&
		slices.Equal(d.Nodes, o.Nodes) && slices.Equal(d.Lingering, o.Lingering) && maps.Equal(d.Controls, o.Controls)
}

func (d *Direct) Slots() []netip.AddrPort { return (&Service{Peers: d.Nodes}).Slots() }

func (d *Direct) Has(node netip.Addr) bool {
	return (&Service{Peers: d.Nodes}).HasPeer(netip.AddrPortFrom(node, 0))
}

// nodesOf counts at most MaxPeers pods.
func nodesOf(pods []model.Peer, serviceIP netip.Addr) (nodes []Peer) {
	best := usablePeers(pods, serviceIP)
	slices.SortFunc(best, func(a, b Peer) int { return a.Address.Compare(b.Address) })
	for _, p := range best[:min(len(best), MaxPeers)] {
		last := len(nodes) - 1
		isSameNode := last >= 0 && nodes[last].Address == p.Address
		if isSameNode {
			nodes[last].Weight++
		} else {
			nodes = append(nodes, p)
		}
	}
	return nodes
}

// SetNodes sets Nodes and Lingering. pods has one entry for each pod, but the entry's address is that of the pod's node.
func (d *Direct) SetNodes(pods []model.Peer, port Key) {
	serviceIP := port.Address.Addr()
	d.Nodes, d.Lingering = nodesOf(pods, serviceIP), nil
	for _, p := range pods {
		node := p.Address.Addr()
		if port.Transport == model.UDP && p.Draining && !p.Down && node.Is4() == serviceIP.Is4() && !d.Has(node) {
			d.Lingering = append(d.Lingering, node)
		}
	}
	slices.SortFunc(d.Lingering, netip.Addr.Compare)
	d.Lingering = slices.Compact(d.Lingering)
	d.Lingering = d.Lingering[:min(len(d.Lingering), maxLingeringNodes)]
}

func (d *Direct) validate(serviceIP netip.Addr) error {
	if d == nil {
		return nil
	}
	isUnusable := func(ip netip.Addr) bool { return !Routable(ip) || ip.Is4() != serviceIP.Is4() }
	if len(d.Lingering) > maxLingeringNodes || slices.ContainsFunc(d.Lingering, isUnusable) {
		return errors.New("the nodes with terminating pods are too many, or are not routable addresses of the service's family")
	}
	for i, n := range d.Nodes {
		ip := n.Address.Addr()
		valid := !isUnusable(ip) && n.Address.Port() == 0 && n.Weight > 0
		inOrder := i == 0 || d.Nodes[i-1].Address.Addr().Less(ip)
		if !valid || !inOrder || i >= MaxPeers {
			return errors.New("the nodes for direct server return are not sorted, routable addresses of the service's family, each with a weight")
		}
	}
	return nil
}

// Verdict says whether all edge hosts can serve a port with DSR. The zero value means that the result is not known yet.
type Verdict struct {
	Ready bool `json:"ready,omitempty"`
	// Obstacle explains why DSR is impossible, and how to fix that.
	Obstacle string `json:"obstacle,omitempty"`
	// InUse is set while DSR connections may still be open. The nodes must keep accepting the address during that time.
	InUse bool `json:"inUse,omitempty"`
	// FailingNodes lists the nodes that get no new connections, because they fail their probes. Fault explains the cause and the fix.
	FailingNodes []netip.Addr `json:"leftOut,omitempty"`
	Fault        string       `json:"fault,omitempty"`
	// FallsBackToNAT is set if all nodes fail their probes, so that new connections use NAT. Unlike an Obstacle, it keeps ipMode: VIP in the
	// status, because probes can only detect a recovery while the nodes accept the address.
	FallsBackToNAT bool `json:"fallback,omitempty"`
	// Starting is set from when the port is ready until this host uses DSR. The nodes need a moment to follow the status.
	Starting bool `json:"starting,omitempty"`
}

func (v Verdict) Equal(o Verdict) bool {
	return v.Ready == o.Ready && v.Obstacle == o.Obstacle && v.InUse == o.InUse && v.Starting == o.Starting &&
		v.Fault == o.Fault && v.FallsBackToNAT == o.FallsBackToNAT && slices.Equal(v.FailingNodes, o.FailingNodes)
}

// SetMasquerade modifies the services in place, so use it only on a newly built Desired.
func (d Desired) SetMasquerade(addresses map[netip.Addr]bool) {
	if len(addresses) == 0 {
		return
	}
	for key, s := range d.Services {
		s.Masquerade = addresses[key.Address.Addr()]
	}
}

// SetDirectReturn modifies the services in place, so use it only on a newly built Desired.
func (d Desired) SetDirectReturn(ports map[Key]*Direct) {
	for key, direct := range ports {
		if s := d.Services[key]; s != nil {
			s.Direct = direct
		}
	}
}
