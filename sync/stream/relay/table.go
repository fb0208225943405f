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

// Table is the relay's whole configuration. It contains private keys. It is stored as JSON, which the next release must be able to read.
type Table struct {
	Streams []Stream `json:"streams,omitempty"`
	// TrustedProxies are the senders whose PROXY header is believed, for connections that nginx hands over.
	TrustedProxies []netip.Prefix `json:"trustedProxies,omitempty"`
	// AccessLog is the path of the access log. If it is empty, the entries go to the process's log.
	AccessLog string `json:"accessLog,omitempty"`
	// Certificates (for TLS from clients) and Identities (for TLS to backends) hold the TLS settings that the streams refer to.
	Certificates map[model.CertificateID]relaytls.Certificate `json:"certificates,omitempty"`
	Identities   map[model.BackendTLSID]*relaytls.Peer        `json:"identities,omitempty"`
	OnlyTLS13    bool                                         `json:"onlyTLS13,omitempty"`
	// HasTLSListeners is set if a Gateway has a TLS listener. nginx then hands over connections even if there is no stream, and the relay
	// rejects them.
	HasTLSListeners bool `json:"tlsListeners,omitempty"`
}

// Stream is a TCP, UDP or TLS route, together with its endpoints (peers).
type Stream struct {
	Key
	// HandedOver is set if nginx, not the relay, listens on the address.
	HandedOver  bool           `json:"handedOver,omitempty"`
	Sources     []netip.Prefix `json:"sources,omitzero"`      // allowed client networks; nil allows all
	AcceptProxy bool           `json:"acceptProxy,omitempty"` // expect a PROXY header from clients
	SendProxy   uint8          `json:"sendProxy,omitempty"`   // version of the PROXY header sent to peers, or 0
	Retry       bool           `json:"retry,omitempty"`       // try another peer if connecting fails
	AccessLog   bool           `json:"accessLog,omitempty"`
	Affinity    time.Duration  `json:"affinity,omitempty"` // how long a client IP sticks to its peer, or 0
	Peers       []Peer         `json:"peers,omitempty"`
	// Clusters groups the endpoints by Kubernetes cluster, and is nil if there is only one cluster. If it is set, the relay uses it instead of
	// Peers.
	//
	// Peers is still filled in that case, as in stored tables.
	// It then has only the endpoints of the clusters that get new traffic.
	Clusters []Cluster `json:"clusters,omitempty"`
	// Lingering lists former peers, such as terminating pods, that keep their UDP sessions. Stored files have its JSON name.
	Lingering []netip.AddrPort `json:"bypassedNodePorts,omitempty"`

	// Backends is set for a route with weighted backends, and then replaces SendProxy, Affinity and Peers.
	Backends []Backend `json:"backends,omitempty"`
	// ServerNames lists all TLS server names (SNI) of a TLSRoute. Key.ServerName is the first of them. An Ingress with TLS passthrough has
	// only Key.ServerName.
	ServerNames []model.HostName `json:"serverNames,omitempty"`
	// If Certificates is set, the relay terminates the client's TLS instead of passing it through.
	Certificates []model.CertificateID `json:"certificates,omitempty"`
}

// Backend is one weighted destination of a stream, together with its peers. Fields that Stream has too mean the same as there.
type Backend struct {
	Upstream  model.UpstreamID   `json:"upstream,omitempty"`
	Weight    uint32             `json:"weight"`
	SendProxy uint8              `json:"sendProxy,omitempty"`
	Identity  model.BackendTLSID `json:"identity,omitempty"` // the key of its TLS settings in Table.Identities; "" for no TLS
	Affinity  time.Duration      `json:"affinity,omitempty"`
	Peers     []Peer             `json:"peers,omitempty"`
	Clusters  []Cluster          `json:"clusters,omitempty"`
}

// SetEndpoints replaces Peers and Clusters with those of an upstream.
func (b *Backend) SetEndpoints(u *model.Upstream) {
	b.Peers, b.Clusters = usablePeers(u.PeersInUse()), clustersOf(u)
}

// A stream without Backends counts as having one, made of its own fields.
func (s *Stream) allBackends() []Backend {
	if len(s.Backends) > 0 {
		return s.Backends
	}
	return []Backend{{Weight: 1, SendProxy: s.SendProxy, Affinity: s.Affinity, Peers: s.Peers, Clusters: s.Clusters}}
}

// Empty reports whether the table needs no relay process.
func (t *Table) Empty() bool { return len(t.Streams) == 0 && !t.HasTLSListeners }

// Peer is an address that connections are sent to.
type Peer struct {
	Address netip.AddrPort `json:"address"`
	Weight  uint16         `json:"weight"`
}

// TableOf returns the table of those streams in the routing model that the kernel cannot forward by itself.
func TableOf(m *model.Model) Table {
	var t Table
	if m.Gateways != nil {
		hasProtocolTLS := func(l *model.PortListener) bool { return l.Stream }
		t.HasTLSListeners = slices.ContainsFunc(m.Gateways.Listeners, hasProtocolTLS)
	}
	for _, s := range m.Streams {
		if s.KernelCanForward() {
			continue
		}
		out := Stream{
			Key: KeyOf(s), Sources: s.Sources, AcceptProxy: s.AcceptProxy, SendProxy: s.SendProxy, Retry: s.Retry, AccessLog: s.AccessLog,
		}
		if isHandedOverByNginx(m, s) {
			out.HandedOver = true
			t.TrustedProxies = m.Settings.TrustedProxies
		}
		u := m.UpstreamNamed(s.Upstream)
		out.Affinity = u.ClientIP
		out.Peers = usablePeers(u.PeersInUse())
		out.ServerNames = s.ServerNames
		out.Certificates = s.Certificates
		out.Clusters = clustersOf(u)
		out.Lingering = m.Lingering(s)
		for _, b := range s.Backends {
			u := m.UpstreamNamed(b.Upstream)
			out.Backends = append(out.Backends, Backend{
				Upstream: b.Upstream, Weight: b.Weight, SendProxy: b.SendProxy, Identity: b.Identity,
				Affinity: u.ClientIP, Peers: usablePeers(u.PeersInUse()), Clusters: clustersOf(u),
			})
		}
		t.Streams = append(t.Streams, out)
	}
	return t
}

// isHandedOverByNginx reports whether nginx listens on the stream's port, and hands the connections over to the relay. That is so for every
// TLSRoute, and for the TLS passthrough of an Ingress if nginx serves HTTPS on the same port.
func isHandedOverByNginx(m *model.Model, s *model.Stream) bool {
	if s.ServerName == "" { // plain TCP or UDP
		return false
	}
	servesHTTPSOnPort := func(l model.Listener) bool { return l.Scheme == model.HTTPS && l.Covers(s.Address) }
	isTLSRoute := s.Listener != ""
	return isTLSRoute || slices.ContainsFunc(m.Listeners, servesHTTPSOnPort)
}

func usablePeers(peers []model.Peer) []Peer {
	var ready, draining, down []Peer
	for _, p := range peers {
		peer := Peer{Address: p.Address, Weight: p.Weight}
		switch {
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

// Hash returns the identifier of a JSON-encoded table.
func Hash(table []byte) string {
	sum := sha256.Sum256(table)
	return hex.EncodeToString(sum[:16])
}

func (s *Stream) allowsSource(client netip.Addr) bool {
	return s.Sources == nil || containsAddr(s.Sources, client)
}

func containsAddr(networks []netip.Prefix, a netip.Addr) bool {
	a = a.WithZone("")
	return slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(a) })
}
