// Package forward computes how the kernel should forward the gateway's TCP and UDP ports. Each such port is a model.Stream, and becomes
// one Service, in the sense of an IPVS virtual service. Its backend endpoints are its peers. They are assigned to the slots of a hash
// table, in the same way on every edge host.
//
// The daemon sends the result to the process that manages the virtual IPs (the VIP process), which programs the kernel.
// This package does no I/O.
package forward

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/bgpconfig"
	"headgate/gateway/model"
)

// Key is the address, port and protocol that clients connect to. The unspecified address (0.0.0.0 or ::) means all addresses of the
// host, except those that were allocated to Kubernetes Services and Gateways.
type Key struct {
	Address   netip.AddrPort  `json:"address"`
	Transport model.Transport `json:"transport"`
}

// KeyOf returns the key of a stream.
func KeyOf(s *model.Stream) Key { return Key{Address: s.Address, Transport: s.Transport} }

func (k Key) String() string { return string(k.Transport) + "://" + k.Address.String() }

func (k Key) Compare(o Key) int {
	return cmp.Or(k.Address.Compare(o.Address), cmp.Compare(k.Transport, o.Transport))
}

// Service describes how the kernel handles one port. It is immutable once the plan is complete.
type Service struct {
	Key
	// Object names what asks for the port in messages, such as "Service shop/db". It may be empty.
	Object string `json:"object,omitempty"`
	// Local is set if a process on this host, such as nginx, serves the port. The kernel then only filters and counts packets.
	Local bool `json:"local,omitempty"`
	// Peers receive the new connections, and are sorted by address. If there are no peers, connections are refused.
	Peers []Peer `json:"peers,omitempty"`
	// Shares splits the connections among several backends or clusters by weight. Peers then includes the peers of all shares.
	// A peer that belongs to no share gets no new clients.
	Shares []Share `json:"shares,omitempty"`
	// Lingering lists the addresses that get no new flows, but keep their old ones, such as terminating pods. It is sorted. Its JSON name is
	// that of the stored files.
	Lingering []netip.AddrPort `json:"bypassedNodePorts,omitempty"`
	// AffinityTimeout is how long a client stays with its peer after its last new connection.
	AffinityTimeout time.Duration `json:"affinity,omitempty"`
	// If Restricted is set, only clients in Sources may connect.
	Restricted bool           `json:"restricted,omitempty"`
	Sources    []netip.Prefix `json:"sources,omitempty"`
	// Direct configures direct server return, or is nil. Peers is still used for clients on this host, and whenever direct return is
	// unavailable.
	Direct *Direct `json:"direct,omitempty"`
	// Masquerade selects the source address with which packets reach the peers. Normally that is the address in Key. With Masquerade, it is
	// the host's own address.
	//
	// Masquerade is needed if a port uses NAT while the status of its Kubernetes Service still has ipMode: VIP from direct server return.
	// kube-proxy in IPVS mode then treats the address in Key as local to each node, and the nodes drop packets that come from it.
	Masquerade bool `json:"masquerade,omitempty"`
}

// Peer is a pod or a NodePort.
type Peer struct {
	Address netip.AddrPort `json:"address"`
	Weight  uint16         `json:"weight"`
}

func (s *Service) Equal(o *Service) bool {
	if s == o {
		return true
	}
	if !s.EqualExceptPeers(o) {
		return false
	}
	sameShare := func(a, b Share) bool { return a.Weight == b.Weight && slices.Equal(a.Peers, b.Peers) }
	return s.Object == o.Object && slices.Equal(s.Peers, o.Peers) &&
		slices.Equal(s.Lingering, o.Lingering) &&
		slices.EqualFunc(s.Shares, o.Shares, sameShare)
}

func (s *Service) EqualExceptPeers(o *Service) bool {
	if s == nil || o == nil {
		return false
	}
	return s.Key == o.Key && s.Local == o.Local && s.AffinityTimeout == o.AffinityTimeout &&
		s.Restricted == o.Restricted && slices.Equal(s.Sources, o.Sources) && s.Direct.Equal(o.Direct) && s.Masquerade == o.Masquerade
}

func (s *Service) HasPeer(peer netip.AddrPort) bool {
	_, found := slices.BinarySearchFunc(s.Peers, peer, func(p Peer, a netip.AddrPort) int { return p.Address.Compare(a) })
	return found
}

// KeepsFlowsTo reports whether existing flows may stay with an address.
func (s *Service) KeepsFlowsTo(address netip.AddrPort) bool {
	_, lingers := slices.BinarySearchFunc(s.Lingering, address, netip.AddrPort.Compare)
	return lingers || s.HasPeer(address)
}

// Desired is everything that the VIP process should forward.
type Desired struct {
	Services map[Key]*Service
	// Addresses maps each address that was allocated to a Kubernetes Service or a Gateway to its network interface.
	// "" selects the interface whose subnet contains the address.
	Addresses map[netip.Addr]string
	// Peering holds the BGP settings from MetalLB's objects. They are added to the section bgp of headgate.yaml.
	Peering bgpconfig.Plan
}

func (d Desired) Empty() bool {
	return len(d.Services) == 0 && len(d.Addresses) == 0 && d.Peering.Empty()
}

// Plan computes the desired kernel state for a model. vips are the virtual IP addresses from headgate.yaml.
func Plan(m *model.Model, vips ...netip.Addr) Desired {
	desired := Desired{Services: make(map[Key]*Service, len(m.Streams)), Addresses: make(map[netip.Addr]string, len(m.ServiceAddresses))}
	desired.Peering = m.BGPPeering
	for _, a := range m.ServiceAddresses {
		desired.Addresses[a.Address] = a.Interface
	}
	desired.openProxyPorts(m)
	slotsByNamespace, lingeringByNamespace := map[string]int{}, map[string]int{}
	for _, stream := range m.Streams {
		service := &Service{Key: KeyOf(stream), Local: !stream.KernelCanForward()}
		service.Object = stream.Kind + " " + stream.Namespace + "/" + stream.Name
		service.setSourceRanges(stream)
		if service.Local {
			if desired.localPortNeedsRules(service, vips) {
				desired.Services[service.Key] = service
			}
			continue
		}
		backends := stream.AllBackends()
		service.setPeers(m, backends, MaxPeers)
		// Each service has a hash table in kernel memory, and more peers need more slots. Once a namespace has used up its budget of slots, each
		// of its further services is cut down to smallTablePeers (16) peers.
		slotsByNamespace[stream.Namespace] += service.SlotCount()
		if slotsByNamespace[stream.Namespace] > maxSlotsPerNamespace {
			service.setPeers(m, backends, smallTablePeers)
		}
		// For TCP, the lingering addresses take kernel memory too, so they have a budget of the same size.
		lingering := slices.DeleteFunc(m.Lingering(stream), service.HasPeer)
		if count := min(len(lingering), MaxPeers, maxSlotsPerNamespace-lingeringByNamespace[stream.Namespace]); count > 0 {
			service.Lingering = lingering[:count]
			lingeringByNamespace[stream.Namespace] += count
		}
		desired.Services[service.Key] = service
	}
	return desired
}

func (s *Service) setSourceRanges(stream *model.Stream) {
	// A nil Sources allows all clients. A stream with a ServerName shares its port with other TLS streams. The kernel cannot see the server
	// name, so it cannot tell whose source ranges apply.
	if stream.Sources == nil || stream.ServerName != "" {
		return
	}
	s.Restricted = true
	s.Sources = disjointPrefixes(stream.Sources, s.Address.Addr())
	// A list with more than MaxSources entries is invalid. Truncate such a list to bound its size, but keep one entry too many, so that the
	// later validation still rejects the service instead of accepting an incomplete list.
	s.Sources = s.Sources[:min(len(s.Sources), MaxSources+1)]
}

// localPortNeedsRules reports whether a port that this host serves itself needs kernel rules. It needs them for either of two purposes: to
// filter its clients, or to keep its connections alive during a planned move of its address to another host.
func (d Desired) localPortNeedsRules(service *Service, vips []netip.Addr) bool {
	ip := service.Address.Addr()
	_, isAllocated := d.Addresses[ip]
	addressCanMove := isAllocated || slices.Contains(vips, ip)
	filtersClients := service.Restricted && !ip.IsLoopback()
	return addressCanMove || filtersClients
}

func usablePeers(all []model.Peer, serviceIP netip.Addr) []Peer {
	peers := make([]Peer, 0, len(all))
	statesByPreference := []struct{ down, draining bool }{
		{down: false, draining: false},
		{down: false, draining: true},
		{down: true, draining: false},
		{down: true, draining: true},
	}
	for _, state := range statesByPreference {
		for _, p := range all {
			hasState := p.Down == state.down && p.Draining == state.draining
			if hasState && p.Address.Addr().Is4() == serviceIP.Is4() {
				peers = append(peers, Peer{Address: p.Address, Weight: max(p.Weight, 1)})
			}
		}
		if len(peers) > 0 {
			break
		}
	}
	return peers
}

func disjointPrefixes(all []netip.Prefix, serviceIP netip.Addr) []netip.Prefix {
	var sorted, kept []netip.Prefix
	for _, p := range all {
		if p.Addr().Is4() == serviceIP.Is4() {
			sorted = append(sorted, p.Masked())
		}
	}
	slices.SortFunc(sorted, netip.Prefix.Compare)
	// In this order, a prefix directly precedes the prefixes that it contains. So a comparison with the last kept prefix is enough.
	for _, p := range sorted {
		isContained := len(kept) > 0 && kept[len(kept)-1].Overlaps(p)
		if !isContained {
			kept = append(kept, p)
		}
	}
	return kept
}

// Stats holds the kernel's counters for a service on one host. They survive restarts of headgate, but not a reboot.
type Stats struct {
	// Error says why the service is not served as desired.
	Error string `json:"error,omitempty"`
	// Active counts the open connections and UDP flows that this host forwards. Unprotected counts how many of them a failover would break.
	Active           uint64 `json:"active,omitempty"`
	Unprotected      uint64 `json:"unprotected,omitempty"`
	TotalConnections uint64 `json:"connections,omitempty"`
	// ActiveByPeer breaks Active down by peer, including removed peers. A node that uses direct server return has port 0.
	ActiveByPeer map[netip.AddrPort]uint64 `json:"activeByPeer,omitempty"`
	// BytesIn counts the bytes from clients, and BytesOut the bytes to clients. Both include the IP and TCP or UDP headers.
	BytesIn  uint64 `json:"bytesIn,omitempty"`
	BytesOut uint64 `json:"bytesOut,omitempty"`
	// Denied counts packets from outside the source ranges. Refused counts packets for which no peer was available.
	Denied  uint64 `json:"denied,omitempty"`
	Refused uint64 `json:"refused,omitempty"`
}

func (s *Stats) AddActive(peer netip.AddrPort) {
	if s.ActiveByPeer == nil {
		s.ActiveByPeer = map[netip.AddrPort]uint64{}
	}
	s.Active++
	s.ActiveByPeer[peer]++
}
