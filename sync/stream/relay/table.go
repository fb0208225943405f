package relay

import (
	"crypto/sha256"
	"encoding/hex"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/model"
	"headgate/sync/stream/relaytls"
)

// Table is everything that the relay serves. It is stored as JSON, which the next release must be able to read. It holds private keys.
type Table struct {
	Streams []Stream `json:"streams,omitempty"`
	// TrustedProxies may name the client of a connection that nginx hands over.
	TrustedProxies []netip.Prefix `json:"trustedProxies,omitempty"`
	// AccessLog is a file; "" means the log of the process.
	AccessLog string `json:"accessLog,omitempty"`
	// Certificates and Identities are those that Streams name.
	Certificates map[model.CertificateID]relaytls.Certificate `json:"certificates,omitempty"`
	Identities   map[model.BackendTLSID]*relaytls.Peer        `json:"identities,omitempty"`
	OnlyTLS13    bool                                         `json:"onlyTLS13,omitempty"`
	// TLSListeners is set if nginx hands over connections even without a stream. They are refused then.
	TLSListeners bool `json:"tlsListeners,omitempty"`
}

// Stream is a model.Stream together with its peers.
type Stream struct {
	Key
	// HandedOver is set if nginx listens on the address, and hands the connections for ServerName over.
	HandedOver  bool           `json:"handedOver,omitempty"`
	Sources     []netip.Prefix `json:"sources,omitzero"`
	AcceptProxy bool           `json:"acceptProxy,omitempty"`
	SendProxy   uint8          `json:"sendProxy,omitempty"`
	Retry       bool           `json:"retry,omitempty"`
	AccessLog   bool           `json:"accessLog,omitempty"`
	Affinity    time.Duration  `json:"affinity,omitempty"`
	// Peers are those that get new connections.
	Peers []Peer `json:"peers,omitempty"`
	// Clusters is nil with one cluster. A binary that does not know it uses Peers, which has no peer of a cluster at weight 0.
	Clusters []Cluster `json:"clusters,omitempty"`
	// BypassedNodePorts are no peers, but keep their UDP flows: see model.Model.BypassedNodePorts.
	BypassedNodePorts []netip.AddrPort `json:"bypassedNodePorts,omitempty"`

	// Backends stand in place of SendProxy, Affinity and Peers, so that a binary that does not know them refuses connections.
	Backends     []Backend             `json:"backends,omitempty"`
	ServerNames  []model.HostName      `json:"serverNames,omitempty"`
	Certificates []model.CertificateID `json:"certificates,omitempty"`
}

// Backend is a model.StreamBackend together with its peers.
type Backend struct {
	Upstream  model.UpstreamID   `json:"upstream,omitempty"`
	Weight    uint32             `json:"weight"`
	SendProxy uint8              `json:"sendProxy,omitempty"`
	Identity  model.BackendTLSID `json:"identity,omitempty"`
	Affinity  time.Duration      `json:"affinity,omitempty"`
	Peers     []Peer             `json:"peers,omitempty"`
	Clusters  []Cluster          `json:"clusters,omitempty"`
}

func (s *Stream) allBackends() []Backend {
	if len(s.Backends) > 0 {
		return s.Backends
	}
	return []Backend{{Weight: 1, SendProxy: s.SendProxy, Affinity: s.Affinity, Peers: s.Peers, Clusters: s.Clusters}}
}

// Empty reports whether there is nothing to do for a relay.
func (t *Table) Empty() bool { return len(t.Streams) == 0 && !t.TLSListeners }

// Peer is an address that connections are sent to.
type Peer struct {
	Address netip.AddrPort `json:"address"`
	Weight  uint16         `json:"weight"`
}

// TableOf selects the streams of a model that the kernel cannot forward.
func TableOf(m *model.Model) Table {
	t := Table{TLSListeners: m.Gateways != nil && slices.ContainsFunc(m.Gateways.Listeners, func(l *model.PortListener) bool { return l.Stream })}
	for _, s := range m.Streams {
		if s.InKernel() {
			continue
		}
		out := Stream{Key: KeyOf(s), Sources: s.Sources, AcceptProxy: s.AcceptProxy, SendProxy: s.SendProxy, Retry: s.Retry, AccessLog: s.AccessLog}
		https := func(l model.Listener) bool { return l.Scheme == model.HTTPS && l.Covers(s.Address) }
		if s.ServerName != "" && (s.Listener != "" || slices.ContainsFunc(m.Listeners, https)) {
			out.HandedOver = true
			t.TrustedProxies = m.Settings.TrustedProxies
		}
		u := m.UpstreamNamed(s.Upstream)
		out.Affinity, out.Peers, out.ServerNames, out.Certificates = u.ClientIP, usable(u.PeersInUse()), s.ServerNames, s.Certificates
		out.Clusters = clustersOf(u)
		out.BypassedNodePorts = m.BypassedNodePorts(s)
		for _, b := range s.Backends {
			u := m.UpstreamNamed(b.Upstream)
			out.Backends = append(out.Backends, Backend{
				Upstream: b.Upstream, Weight: b.Weight, SendProxy: b.SendProxy, Identity: b.Identity,
				Affinity: u.ClientIP, Peers: usable(u.PeersInUse()), Clusters: clustersOf(u),
			})
		}
		t.Streams = append(t.Streams, out)
	}
	return t
}

// usable returns the best peers that there are: ready ones, else draining ones, else those that fail their health check.
func usable(peers []model.Peer) []Peer {
	var ready, draining, down []Peer
	for _, p := range peers {
		switch peer := (Peer{p.Address, p.Weight}); {
		case p.Down:
			down = append(down, peer)
		case p.Draining:
			draining = append(draining, peer)
		default:
			ready = append(ready, peer)
		}
	}
	switch {
	case ready != nil:
		return ready
	case draining != nil:
		return draining
	}
	return down
}

// Hash is what Status.Table shows for an encoded table.
func Hash(table []byte) string {
	sum := sha256.Sum256(table)
	return hex.EncodeToString(sum[:16])
}

func (s *Stream) admits(client netip.Addr) bool { return s.Sources == nil || within(s.Sources, client) }

func within(networks []netip.Prefix, a netip.Addr) bool {
	a = a.WithZone("")
	return slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(a) })
}
