// Package forward turns the streams of a model into forwarding rules for the kernel, and spreads their peers over hash slots in the
// same way on all hosts. The daemon sends its types to the VIP process. It does no I/O.
package forward

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/bgpconfig"
	"headgate/gateway/model"
)

// Key is the address that clients connect to. The unspecified address means all addresses of the host, except service addresses.
type Key struct {
	Address   netip.AddrPort  `json:"address"`
	Transport model.Transport `json:"transport"`
}

// KeyOf returns the key of a stream.
func KeyOf(s *model.Stream) Key { return Key{s.Address, s.Transport} }

func (k Key) String() string { return string(k.Transport) + "://" + k.Address.String() }

// Compare orders keys by address, port and transport.
func (k Key) Compare(o Key) int {
	return cmp.Or(k.Address.Compare(o.Address), cmp.Compare(k.Transport, o.Transport))
}

// Service is one port. It is never changed once it is made.
type Service struct {
	Key
	// Local is set if a process serves the port. The kernel then only filters and counts.
	Local bool `json:"local,omitempty"`
	// Peers get the new connections; they are sorted by address. Without any, connections are refused.
	Peers []Peer `json:"peers,omitempty"`
	// Shares divide the connections among several backends or clusters; Peers are then those of all. A peer that is in no share gets
	// no new clients.
	Shares []Share `json:"shares,omitempty"`
	// BypassedNodePorts are no peers, but keep their UDP flows: see model.Model.BypassedNodePorts.
	BypassedNodePorts []netip.AddrPort `json:"bypassedNodePorts,omitempty"`
	// Affinity is how long a client stays with its peer after its last new connection.
	Affinity time.Duration `json:"affinity,omitempty"`
	// Restricted admits only clients in Sources.
	Restricted bool           `json:"restricted,omitempty"`
	Sources    []netip.Prefix `json:"sources,omitempty"`
	// Direct is nil without direct return. Peers still serve the clients on the host itself, and all while it cannot be used.
	Direct *Direct `json:"direct,omitempty"`
	// Masquerade makes the host's own address the source of new connections with NAT, instead of the service address. It is set while
	// the ipMode is VIP, because a node with kube-proxy in IPVS mode then drops packets that come from the service address.
	Masquerade bool `json:"masquerade,omitempty"`
}

// Peer is a pod or a NodePort.
type Peer struct {
	Address netip.AddrPort `json:"address"`
	Weight  uint16         `json:"weight"`
}

// Equal reports whether both are served in the same way.
func (s *Service) Equal(o *Service) bool {
	return s == o || s.EqualButPeers(o) && slices.Equal(s.Peers, o.Peers) && slices.Equal(s.BypassedNodePorts, o.BypassedNodePorts) &&
		slices.EqualFunc(s.Shares, o.Shares, func(a, b Share) bool { return a.Weight == b.Weight && slices.Equal(a.Peers, b.Peers) })
}

// EqualButPeers reports whether both exist and differ at most in their peers and shares.
func (s *Service) EqualButPeers(o *Service) bool {
	return s != nil && o != nil && s.Key == o.Key && s.Local == o.Local && s.Affinity == o.Affinity &&
		s.Restricted == o.Restricted && slices.Equal(s.Sources, o.Sources) && s.Direct.Equal(o.Direct) && s.Masquerade == o.Masquerade
}

// Has reports whether the address is one of the peers.
func (s *Service) Has(peer netip.AddrPort) bool {
	_, found := slices.BinarySearchFunc(s.Peers, peer, func(p Peer, a netip.AddrPort) int { return p.Address.Compare(a) })
	return found
}

// KeepsFlowsTo reports whether existing UDP flows may stay with an address.
func (s *Service) KeepsFlowsTo(address netip.AddrPort) bool {
	return s.Has(address) || slices.Contains(s.BypassedNodePorts, address)
}

// Desired is everything that the VIP process should forward.
type Desired struct {
	Services map[Key]*Service
	// Addresses are the service addresses, each with its interface; "" is the one whose network holds the address.
	Addresses map[netip.Addr]string
	// Peering is what the objects of MetalLB add to the key bgp.
	Peering bgpconfig.Plan
}

// Empty reports whether nothing is asked for.
func (d Desired) Empty() bool { return len(d.Services)+len(d.Addresses) == 0 && d.Peering.Empty() }

// Plan returns what the kernel has to do for a model. vips are the configured VIPs.
func Plan(m *model.Model, vips ...netip.Addr) Desired {
	d := Desired{Services: make(map[Key]*Service, len(m.Streams)), Addresses: make(map[netip.Addr]string, len(m.ServiceAddresses))}
	d.Peering = m.Peering
	for _, a := range m.ServiceAddresses {
		d.Addresses[a.Address] = a.Interface
	}
	d.openProxyPorts(m)
	slots := map[string]int{}
	for _, stream := range m.Streams {
		s := &Service{Key: KeyOf(stream), Local: !stream.InKernel()}
		ip := s.Address.Addr()
		// Streams with server names share their port, so only the process can tell whose sources apply.
		if s.Restricted = stream.Sources != nil && stream.ServerName == ""; s.Restricted {
			s.Sources = disjoint(stream.Sources, ip)
			s.Sources = s.Sources[:min(len(s.Sources), MaxSources+1)] // enough for Check to refuse it
		}
		// A port of the process on a shared address needs rules, too: they keep its connections through a planned move.
		_, pooled := d.Addresses[ip]
		if s.Local && !pooled && !slices.Contains(vips, ip) && (!s.Restricted || ip.IsLoopback()) {
			continue
		}
		if backends := stream.AllBackends(); !s.Local {
			s.setPeers(m, backends, MaxPeers)
			nodePorts := m.BypassedNodePorts(stream)
			s.BypassedNodePorts = nodePorts[:min(len(nodePorts), MaxPeers)]
			if slots[stream.Namespace] += s.SlotCount(); slots[stream.Namespace] > namespaceSlots {
				s.setPeers(m, backends, fewPeers)
			}
		}
		d.Services[s.Key] = s
	}
	return d
}

// usable returns the best peers of the address's family: healthy ones, else draining ones, else those that fail their checks.
func usable(all []model.Peer, like netip.Addr) []Peer {
	peers := make([]Peer, 0, len(all))
	for _, class := range []model.Peer{{}, {Draining: true}, {Down: true}, {Down: true, Draining: true}} {
		for _, p := range all {
			if p.Down == class.Down && p.Draining == class.Draining && p.Address.Addr().Is4() == like.Is4() {
				peers = append(peers, Peer{p.Address, max(p.Weight, 1)})
			}
		}
		if len(peers) > 0 {
			break
		}
	}
	return peers
}

// disjoint returns the networks of the address's family, sorted, without those that lie within another.
func disjoint(all []netip.Prefix, like netip.Addr) []netip.Prefix {
	var sorted, list []netip.Prefix
	for _, p := range all {
		if p.Addr().Is4() == like.Is4() {
			sorted = append(sorted, p.Masked())
		}
	}
	slices.SortFunc(sorted, func(a, b netip.Prefix) int { return cmp.Or(a.Addr().Compare(b.Addr()), a.Bits()-b.Bits()) })
	for _, p := range sorted {
		if len(list) == 0 || !list[len(list)-1].Overlaps(p) {
			list = append(list, p)
		}
	}
	return list
}

// Figures are the statistics of a service in the kernel of one host. They survive restarts of headgate, but not a reboot.
type Figures struct {
	// Error says why the service is not served as desired.
	Error string `json:"error,omitempty"`
	// Active counts the open connections and UDP flows that this host forwards; Unprotected those of them that a failover would cut.
	Active      uint64 `json:"active,omitempty"`
	Unprotected uint64 `json:"unprotected,omitempty"`
	Connections uint64 `json:"connections,omitempty"`
	// ActiveByPeer divides Active among the peers, also those that were removed. A node with direct return has port 0.
	ActiveByPeer map[netip.AddrPort]uint64 `json:"activeByPeer,omitempty"`
	// BytesIn came from clients and BytesOut went to them, both with the headers of IP and TCP or UDP.
	BytesIn  uint64 `json:"bytesIn,omitempty"`
	BytesOut uint64 `json:"bytesOut,omitempty"`
	// Denied counts packets from outside the source ranges, Refused those that found no peer.
	Denied  uint64 `json:"denied,omitempty"`
	Refused uint64 `json:"refused,omitempty"`
}

// AddActive counts an open connection or UDP flow to a peer.
func (f *Figures) AddActive(peer netip.AddrPort) {
	if f.ActiveByPeer == nil {
		f.ActiveByPeer = map[netip.AddrPort]uint64{}
	}
	f.Active++
	f.ActiveByPeer[peer]++
}
