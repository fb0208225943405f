package model

import (
	"iter"
	"net/netip"
	"slices"
	"strings"
)

// Stream is a TCP or UDP service: what arrives at one address and port goes to the peers of an upstream.
type Stream struct {
	// Kind, Namespace and Name are those of the object that asks for it.
	Kind      string `json:"Kind"`
	Namespace string `json:"Namespace"`
	Name      string `json:"Name"`
	// Address is where clients connect. The unspecified address of a family means all addresses of the host, VIPs included.
	Address   netip.AddrPort `json:"Address"`
	Transport Transport      `json:"Transport"`
	// ServerName selects TLS connections by SNI. With "", the stream has its port to itself.
	ServerName HostName `json:"ServerName"`
	// Upstream is in Model.Upstreams, and its ClientIP is the session affinity. With "", connections are refused.
	Upstream UpstreamID `json:"Upstream"`
	// Sources are the only clients that may connect; nil means all, and empty means none.
	Sources []netip.Prefix `json:"Sources"`

	// AcceptProxy expects a PROXY protocol header from clients.
	AcceptProxy bool `json:"AcceptProxy"`
	// SendProxy is the version of the PROXY protocol header that peers get; 0 sends none.
	SendProxy uint8 `json:"SendProxy"`
	// Retry tries another peer when a connection cannot be made.
	Retry     bool `json:"Retry"`
	AccessLog bool `json:"AccessLog"`

	// Listener is set for the route of a Gateway. That has Backends in place of Upstream and SendProxy.
	Listener ListenerID      `json:"Listener,omitempty"`
	Backends []StreamBackend `json:"Backends,omitempty"`
	// ServerNames are all that a route has on a TLS listener, sorted; see ServerNamePatterns. ServerName is the first.
	ServerNames []HostName `json:"ServerNames,omitempty"`
	// Certificates are in Model.Certificates. With any, TLS ends at the gateway.
	Certificates []CertificateID `json:"Certificates,omitempty"`
}

// StreamBackend gets a share of the connections of a stream. A stream names each upstream once.
type StreamBackend struct {
	// Upstream is "" for a share that is refused. That of an upstream without peers is refused, too.
	Upstream  UpstreamID `json:"Upstream"`
	Weight    uint32     `json:"Weight"` // ≥ 1
	SendProxy uint8      `json:"SendProxy,omitzero"`
	// TLS is nil if the gateway speaks none to the peers. Only its ID leaves the daemon, as Identity.
	TLS      *BackendTLS  `json:"-"`
	Identity BackendTLSID `json:"Identity,omitzero"`
}

// AllBackends returns Backends, or else the one that Upstream stands for.
func (s *Stream) AllBackends() []StreamBackend {
	if len(s.Backends) > 0 {
		return s.Backends
	}
	return []StreamBackend{{Upstream: s.Upstream, Weight: 1, SendProxy: s.SendProxy}}
}

// AnyServerName matches every TLS connection, also one without SNI.
const AnyServerName HostName = "*"

// ServerNamePatterns yields what matches a name on a TLS listener, the most specific first: "a.b.c", "*.b.c", "*.c", "*".
func ServerNamePatterns(name string) iter.Seq[HostName] {
	return func(yield func(HostName) bool) {
		rest := asciiLower(name)
		if len(rest) > maxHostNameBytes || rest != "" && !yield(HostName(rest)) {
			return
		}
		for {
			if _, rest, _ = strings.Cut(rest, "."); rest == "" {
				yield(AnyServerName)
				return
			}
			if !yield(HostName("*." + rest)) {
				return
			}
		}
	}
}

// UpstreamNamed returns an empty upstream if the model has none of that ID.
func (m *Model) UpstreamNamed(id UpstreamID) *Upstream {
	if u := m.Upstreams.Find(id.SortKey()); u != nil {
		return u
	}
	return &Upstream{}
}

// Transport is "tcp" or "udp".
type Transport string

// The transports.
const (
	TCP Transport = "tcp"
	UDP Transport = "udp"
)

// InKernel reports whether the kernel can forward the stream, because nothing has to see its bytes. It forwards nothing from loopback.
func (s *Stream) InKernel() bool {
	return s.ServerName == "" && !s.AcceptProxy && s.SendProxy == 0 && !s.Retry && !s.AccessLog && !s.Address.Addr().IsLoopback() &&
		!slices.ContainsFunc(s.Backends, func(b StreamBackend) bool { return b.SendProxy != 0 || b.Identity != "" })
}

// ServiceAddress is an address from a pool, which the edge hosts share like a VIP of the configuration.
type ServiceAddress struct {
	Address netip.Addr `json:"Address"`
	Pool    string     `json:"Pool"`
	// Interface is "" for the one whose network holds the address.
	Interface string `json:"Interface"`
}

// BypassedNodePorts returns the NodePorts on the nodes of a UDP stream's healthy pods, as far as those pods are reached directly. They get
// no new flows, but keep those from the time when the pods were reached through them. The result is sorted.
func (m *Model) BypassedNodePorts(s *Stream) []netip.AddrPort {
	if s.Transport != UDP {
		return nil
	}
	var nodePorts []netip.AddrPort
	for _, backend := range s.AllBackends() {
		u := m.UpstreamNamed(backend.Upstream)
		for _, p := range u.Peers {
			if nodePort, found := u.NodePorts[p.Address]; found && !p.Down && !p.Draining {
				nodePorts = append(nodePorts, nodePort)
			}
		}
	}
	slices.SortFunc(nodePorts, netip.AddrPort.Compare)
	return slices.Compact(nodePorts)
}
