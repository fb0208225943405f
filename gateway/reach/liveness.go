package reach

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// This file decides which nodes are alive, from their ARP or NDP (neighbour) state and from probes. If most nodes are lost at once,
// the fault is probably this host's. The planner then "freezes": it keeps the last good state of these nodes.
//
// lossWindow plus the probe interval is the longest time between the detections of two nodes that have failed at the same moment.
const lossWindow = 5 * time.Second

// referenceNodes is how many ready nodes are watched even without served pods, so that the failure of the only node with pods is
// not mistaken for the loss of the whole cluster.
const referenceNodes = 5

// watched lists the node addresses whose neighbour state must be monitored.
func (p *Planner) watched() []netip.Addr {
	if !p.in.Options.WatchNodes {
		return nil
	}
	list := make([]netip.Addr, 0, len(p.desired.Watch))
	ready := map[*cluster]int{}
	for _, n := range p.sorted {
		if n.object.Ready {
			ready[n.cluster]++
		}
		wanted := len(n.uses)+len(n.removals) > 0 || n.object.Ready && (n.dead || ready[n.cluster] <= referenceNodes)
		for f := range families {
			if a := n.sites[f].neighbour; wanted && a.IsValid() {
				list = append(list, a)
			}
		}
	}
	slices.SortFunc(list, netip.Addr.Compare)
	return slices.Compact(list)
}

// readNeighbours updates a node from the kernel's neighbour states.
func (p *Planner) readNeighbours(n *node) {
	alive := false
	n.cut = false
	for f := range families {
		s := &n.sites[f]
		state := p.in.Observed.Neighbours[s.neighbour]
		n.heard = n.heard || state == NeighbourAlive
		if state == NeighbourDead && !n.heard && p.answersProbes(n) {
			state = NeighbourUnknown // the node works without ARP, so it is not really on this link
		}
		if n.silent[f] && state != NeighbourDead {
			n.given(f).state, n.open(f).state = Pending, Pending
		}
		n.silent[f] = state == NeighbourDead
		alive = alive || state == NeighbourAlive
		n.cut = n.cut || s.hop.down
	}
	n.dead = !alive && (n.silent[ipv4] || n.silent[ipv6])
}

// answersProbes reports whether a node's pods respond to probes without any route that headgate has added.
func (p *Planner) answersProbes(n *node) bool {
	for i := range n.paths {
		if c := &n.paths[i].check; c.active() && !n.paths[i].own && p.in.Probes[c.key].Up {
			return true
		}
	}
	return false
}

// liveness returns Up or Down from the neighbour state if that is known, and otherwise from the probes. It returns Pending if neither
// is conclusive.
func (p *Planner) liveness(n *node) State {
	if n.dead || n.cut {
		return Down
	}
	up, waiting, down := false, false, false
	for f := range families {
		if p.in.Observed.Neighbours[n.sites[f].neighbour] == NeighbourAlive {
			return Up
		}
		for _, pa := range []*path{n.given(f), n.open(f)} {
			up = up || pa.state == Up && pa.check.active() || pa.rejects()
			down = down || pa.state == Down
		}
		if n.ports[f].active() {
			state := n.state.NodePorts[f]
			up = up || state == Up
			waiting = waiting || state == Pending
			down = down || state == Down
		}
	}
	switch {
	case up:
		return Up
	case down && !waiting && n.good != nil:
		return Down
	}
	return Pending
}

// freeze decides whether so many nodes are lost that the fault is probably this host's. Nodes that Kubernetes also reports as not
// ready do not count. With several clusters, every cluster in use must have lost a majority, because otherwise the healthy clusters
// take over.
func (p *Planner) freeze() {
	lost, judged := 0, 0
	majority := map[*cluster]int{} // lost nodes minus live nodes
	for _, n := range p.sorted {
		state := p.liveness(n)
		switch {
		case state != Down:
			n.lostSince = time.Time{}
		case n.lostSince.IsZero():
			n.lostSince = p.in.Now
		}
		if state == Up && n.state.serves() {
			n.good = n.state
		}
		if n.object.Ready && state != Pending && p.inUse(n.cluster) {
			judged++
			if state == Down {
				lost++
				majority[n.cluster]++
			} else {
				majority[n.cluster]--
			}
		}
	}
	if lost == 0 || slices.Min(slices.Collect(maps.Values(majority))) <= 0 || p.onePolicyExplainsLoss() {
		p.frozen = ""
		return
	}
	if p.frozen == "" {
		p.frozenSince = p.in.Now
	}
	p.frozen = fmt.Sprintf("%d of %d ready nodes have stopped answering this host", lost, judged)
}

// onePolicyExplainsLoss reports whether the only evidence for the lost nodes is that the pods of a single namespace do not respond. A
// NetworkPolicy in that namespace has the same effect, and a tenant must not be able to make this host look faulty.
func (p *Planner) onePolicyExplainsLoss() bool {
	namespaces := map[string]bool{}
	for _, n := range p.sorted {
		if !n.object.Ready || n.lostSince.IsZero() || !p.inUse(n.cluster) {
			continue
		}
		if n.dead || n.cut {
			return false
		}
		for _, u := range n.uses {
			if namespaces[u.terms.namespace()] = true; len(namespaces) > 1 {
				return false
			}
		}
	}
	return true
}

// Frozen reports whether most nodes are lost at once, which is probably a fault of this host.
func (p *Planner) Frozen() bool { return p.frozen != "" }

func (s *NodeState) serves() bool {
	return slices.Contains(s.NodePorts[:], Up) || slices.ContainsFunc(s.Pods, func(span Span) bool { return span.State == Up })
}

// held reports whether a lost node keeps its last good state because of a freeze. A node that died before the mass failure does not.
func (p *Planner) held(n *node) bool {
	return p.frozen != "" && n.good != nil && n.object.Ready && n.lostSince.After(p.frozenSince.Add(-lossWindow-p.in.Options.ProbeInterval))
}

// toShow returns the state of a node that is published in the Table.
func (p *Planner) toShow(n *node) *NodeState {
	switch {
	case p.held(n):
		return n.good
	case n.cut && p.frozen == "":
		return &NodeState{Dead: true, Unproven: n.state.Unproven, Addresses: n.state.Addresses, NodePorts: n.state.NodePorts}
	}
	return n.state
}

// unreachable lists the addresses whose stalled connections should be aborted.
func (p *Planner) unreachable() []netip.Prefix {
	var list []netip.Prefix
	for _, n := range p.sorted {
		if n.good == nil && !n.dead || p.held(n) {
			continue
		}
		for i := range n.paths {
			pa := &n.paths[i]
			for k := range pa.destinations {
				if d := &pa.destinations[k]; pa.state == Down && d.refused == "" && d.blocker == "" && (!d.stray || len(list) < maxRoutes/2) {
					list = append(list, d.to)
				}
			}
		}
		for f, a := range n.state.Addresses {
			if a.IsValid() && (n.silent[f] || !n.cut && !n.lostSince.IsZero()) {
				list = append(list, single(a))
			}
		}
	}
	slices.SortFunc(list, netip.Prefix.Compare)
	return list
}
