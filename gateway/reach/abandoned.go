package reach

import (
	"maps"
	"net/netip"
	"slices"
	"time"
)

// A pod that leaves its Service keeps its open connections, so that it can finish its work. If its node is dead, nobody ever closes
// them. This file finds such endpoints. It needs both signs: the cluster has removed the endpoint, and this host's probes fail.
const (
	// deadBeforeReset lets connections survive a short fault of the network.
	deadBeforeReset = 10 * time.Second
	// rememberRemoval is how long the node of a removed endpoint stays under watch.
	rememberRemoval = 10 * time.Minute
	// announceReset is how long an endpoint stays in Desired.Abandoned, so that a VIP process that is restarting learns of it, too.
	announceReset = 30 * time.Second
	// maxAbandoned keeps the message to the VIP process small.
	maxAbandoned = 1 << 14
)

// removal is an endpoint that the cluster has removed from a node.
type removal struct {
	address  netip.AddrPort
	nodePort uint16
	at       time.Time
}

// noteRemoval remembers an endpoint whose connections may outlive it.
func (p *Planner) noteRemoval(n *node, terms *Terms, e Endpoint) {
	if terms.UDP || e.ByHand { // UDP flows move at once, and an endpoint that was written by hand need not be on its node
		return
	}
	if len(n.removals) >= maxPerNode {
		n.removals = n.removals[1:]
	}
	n.removals = append(n.removals, removal{e.Address, terms.NodePort, p.in.Now})
}

// findAbandoned returns the removed endpoints on dead nodes, and the NodePorts that have led to them. It must run before freeze,
// because a node behind a router is no longer probed once its last endpoint is gone, and freeze then forgets that it was lost.
func (p *Planner) findAbandoned() []netip.AddrPort {
	for _, n := range p.sorted {
		for len(n.removals) > 0 && p.in.Now.Sub(n.removals[0].at) > rememberRemoval {
			n.removals = n.removals[1:]
		}
		if len(n.removals) > 0 && p.liveness(n) != Up && p.isSurelyDead(n) {
			p.abandonRemovals(n)
		}
	}
	if len(p.abandoned) == 0 {
		return nil
	}
	maps.DeleteFunc(p.abandoned, func(_ netip.AddrPort, until time.Time) bool { return !p.before(until) })
	p.spareEndpointsInUse()
	list := slices.SortedFunc(maps.Keys(p.abandoned), netip.AddrPort.Compare)
	return list[:min(len(list), maxAbandoned)]
}

// isSurelyDead is false while the fault may be that of this host's own link.
func (p *Planner) isSurelyDead(n *node) bool {
	return !n.lostSince.IsZero() && !n.cut && !p.held(n) && !p.before(n.lostSince.Add(deadBeforeReset))
}

func (p *Planner) abandonRemovals(n *node) {
	until := p.in.Now.Add(announceReset)
	for _, r := range n.removals {
		p.abandoned[r.address] = until
		if nodePort := n.nodePortFor(r.address, r.nodePort); nodePort.IsValid() {
			p.abandoned[nodePort] = until
		}
	}
	n.removals = nil
}

// abandonDeletedNode handles a dead node that the administrator has deleted together with its pods.
func (p *Planner) abandonDeletedNode(n *node) {
	if !p.isSurelyDead(n) {
		return
	}
	for _, u := range n.uses {
		p.noteRemoval(n, u.terms, Endpoint{Address: u.address, ByHand: u.byHand})
	}
	p.abandonRemovals(n)
}

// spareEndpointsInUse drops the addresses that another Service still lists, or that a new pod has got.
func (p *Planner) spareEndpointsInUse() {
	for _, n := range p.sorted {
		for _, u := range n.uses {
			delete(p.abandoned, u.address)
			delete(p.abandoned, n.nodePortFor(u.address, u.terms.NodePort))
		}
	}
}

// nodePortFor returns the node's NodePort in the address family of an endpoint. The result is invalid if there is none.
func (n *node) nodePortFor(endpoint netip.AddrPort, port uint16) netip.AddrPort {
	if port == 0 {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(n.sites[familyOf(endpoint.Addr())].address, port)
}
