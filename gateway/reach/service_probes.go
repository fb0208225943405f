package reach

import (
	"net/netip"
	"slices"
)

// This file decides how a single Service is probed: which of its peers, and from which source address. service_verdict.go judges the
// results. A verdict is only reported. It changes no peer, no route and nothing about the host.

// ControlPort is probed when a pod does not answer on the port of its Service. It is the port of the discard protocol, on which pods
// normally do not listen. A NetworkPolicy drops that probe as well, whereas a pod with a full accept queue answers it with a reset.
const ControlPort = 9

// ServicePath is one way in which traffic gets to a Service. A Service behind an Ingress and a load balancer has two.
type ServicePath struct {
	Backend *Backend
	// Shared is the service address or VIP whose connections the kernel forwards. It is zero if a process of this host connects.
	Shared netip.Addr
}

// ServiceProbes is everything that the prober of Services needs. Nothing in it is changed later.
type ServiceProbes struct {
	// Paths lists what to probe, and may be nil. It walks all Services, so the prober calls it once for a batch of probes, however
	// many sync runs there were since the previous batch.
	Paths func() []ServicePath
	Table *Table
	Host  Host
	SNAT  SNAT
}

// Sample picks up to MaxProbeTargets peers of a backend, on different nodes if possible. All have the same address family, and are
// either all pods or all NodePorts. The result is empty if a probe could not tell anything about the Service.
func (t *Table) Sample(b *Backend) []Peer {
	var sample, sameNode []Peer
	peers := t.Choose(b).Peers
	for _, p := range peers {
		switch {
		case !worthProbing(p):
		case len(sample) > 0 && !sameKind(sample[0], p):
		case !slices.ContainsFunc(sample, func(s Peer) bool { return s.Node == p.Node }):
			sample = append(sample, p)
		case len(sameNode) < MaxProbeTargets:
			sameNode = append(sameNode, p)
		}
		if len(sample) == MaxProbeTargets {
			break
		}
	}
	sample = append(sample, sameNode...)
	return sample[:min(len(sample), MaxProbeTargets)]
}

// worthProbing reports whether packets are known to get to the node of a peer, so that silence says something about the Service. That
// also holds if no pod on the node answers, as long as the node lives and headgate's own route leads to it.
func worthProbing(p Peer) bool {
	if p.Draining || p.Way == WayDirect {
		return false
	}
	return p.State == Up || p.State == Down && p.Way == WayRoute
}

func sameKind(a, b Peer) bool {
	return a.Address.Addr().Is4() == b.Address.Addr().Is4() && (a.Way == WayNodePort) == (b.Way == WayNodePort)
}

// SNAT describes how the kernel chooses the source address of the connections that it forwards. vip/nat has the matching rules.
type SNAT struct {
	// Always and Never are the values vip and host of vip.snat.
	Always, Never bool
	// BGP is set if addresses outside the host's subnets are announced to routers.
	BGP bool
}

// Source is the address that a probe is sent from.
type Source struct {
	Address netip.Addr
	// Interface is set for a shared address. Only the host that has the address on this interface gets the replies.
	Interface string
}

// Source returns the address that pods see on a path. own is the address that the host itself uses for those pods. The result is false
// for a shared address outside the host's subnets: a router decides which host gets the replies, so no host can rely on a probe.
func (s SNAT) Source(host Host, shared, own netip.Addr) (Source, bool) {
	if !shared.IsValid() || s.Never {
		return Source{Address: own}, true
	}
	at := slices.IndexFunc(host.Networks, func(n Network) bool { return n.Prefix.Contains(shared) })
	if at < 0 {
		return Source{Address: own}, !s.Always && !s.BGP
	}
	link := host.Networks[at].Interface
	leadsToPods := slices.ContainsFunc(host.Networks, func(n Network) bool { return n.Interface == link && n.Prefix.Contains(own) })
	if leadsToPods || s.Always {
		return Source{Address: shared, Interface: link}, true
	}
	return Source{Address: own}, true
}

// ProbesByTCP reports whether a backend can be judged. A policy for a UDP Service need not admit TCP, so a probe would prove nothing.
func (b *Backend) ProbesByTCP() bool { return !b.UDP && len(b.Endpoints) > 0 }
