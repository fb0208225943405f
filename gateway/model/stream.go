package model

import (
	"iter"
	"net/netip"
	"slices"
	"strings"
)

// Stream is a TCP or UDP service. It forwards the traffic for one address and port to the peers (endpoints) of an upstream.
//
// A stream has one of two forms, and AllBackends returns the backends of either:
//   - The simple form, as for a Service of type LoadBalancer, has one Upstream and at most one ServerName.
//   - The form for a Gateway API route, such as a TLSRoute, has a Listener, weighted Backends and possibly several ServerNames.
type Stream struct {
	Kind      string `json:"Kind"`
	Namespace string `json:"Namespace"`
	Name      string `json:"Name"`
	// Address is where clients connect. The unspecified address of a family means all addresses of the host, VIPs included.
	Address   netip.AddrPort `json:"Address"`
	Transport Transport      `json:"Transport"`
	// ServerName is the hostname (SNI) by which TLS connections select this stream. With "", the stream has its port to itself.
	ServerName HostName `json:"ServerName"`
	// Upstream references an entry of Model.Upstreams, which has the peers and the session affinity. With "", connections are refused.
	Upstream UpstreamID `json:"Upstream"`
	// Sources are the only clients that may connect; nil means all, and empty means none.
	Sources []netip.Prefix `json:"Sources"`

	AcceptProxy bool `json:"AcceptProxy"`
	// SendProxy is the version of the PROXY protocol header that peers get; 0 sends none.
	SendProxy uint8 `json:"SendProxy"`
	// Retry tries another peer when a connection cannot be made.
	Retry     bool `json:"Retry"`
	AccessLog bool `json:"AccessLog"`

	// Listener is the Gateway listener of a Gateway API route, and "" in the simple form.
	Listener ListenerID      `json:"Listener,omitempty"`
	Backends []StreamBackend `json:"Backends,omitempty"`
	// ServerNames are the sorted hostnames of a route on a TLS listener, and may have wildcards. ServerName repeats the first of them.
	ServerNames []HostName `json:"ServerNames,omitempty"`
	// Certificates reference Model.Certificates. If there are any, the gateway terminates TLS.
	Certificates []CertificateID `json:"Certificates,omitempty"`
}

// StreamBackend gets a share of the connections of a stream. A stream names each upstream once.
type StreamBackend struct {
	// If Upstream is "" or has no peers, this share of the connections is refused.
	Upstream  UpstreamID `json:"Upstream"`
	Weight    uint32     `json:"Weight"` // ≥ 1
	SendProxy uint8      `json:"SendProxy,omitzero"`
	// TLS holds the settings for TLS to the peers, or nil for plain TCP. It is never serialized.
	TLS *BackendTLS `json:"-"`
	// Identity is the ID of the settings in TLS, or "" for plain TCP. It is serialized in their place.
	Identity BackendTLSID `json:"Identity,omitzero"`
}

func (s *Stream) AllBackends() []StreamBackend {
	if len(s.Backends) > 0 {
		return s.Backends
	}
	return []StreamBackend{{Upstream: s.Upstream, Weight: 1, SendProxy: s.SendProxy}}
}

// AnyServerName matches every TLS connection, also one without SNI.
const AnyServerName HostName = "*"

// ServerNamePatterns yields the patterns that match a TLS server name, the most specific first: "a.b.c", "*.b.c", "*.c", "*".
func ServerNamePatterns(name string) iter.Seq[HostName] {
	return func(yield func(HostName) bool) {
		rest := asciiLower(name)
		if len(rest) > maxHostNameBytes {
			return
		}
		if rest != "" && !yield(HostName(rest)) {
			return
		}
		for {
			_, rest, _ = strings.Cut(rest, ".")
			if rest == "" {
				yield(AnyServerName)
				return
			}
			if !yield(HostName("*." + rest)) {
				return
			}
		}
	}
}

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

func (s *Stream) KernelCanForward() bool {
	if s.Address.Addr().IsLoopback() {
		return false
	}
	if s.AcceptProxy || s.SendProxy != 0 {
		return false
	}
	if s.ServerName != "" || s.Retry || s.AccessLog {
		return false
	}
	needsProxyProtocolOrTLS := func(b StreamBackend) bool { return b.SendProxy != 0 || b.Identity != "" }
	return !slices.ContainsFunc(s.Backends, needsProxyProtocolOrTLS)
}

// ServiceAddress is an IP address that was allocated from a pool. The edge hosts share it as a virtual IP (VIP).
type ServiceAddress struct {
	Address netip.Addr `json:"Address"`
	Pool    string     `json:"Pool"`
	// Interface names the network interface. "" means the interface whose subnet contains the address.
	Interface string `json:"Interface"`
}

// Lingering returns the sorted addresses that keep their flows from s, even if they get no new ones.
func (m *Model) Lingering(s *Stream) []netip.AddrPort {
	var addresses []netip.AddrPort
	for _, backend := range s.AllBackends() {
		u := m.UpstreamNamed(backend.Upstream)
		if s.Transport == UDP {
			addresses = append(addresses, u.keepingUDPFlows()...)
		} else {
			addresses = append(addresses, u.Listed...)
		}
	}
	slices.SortFunc(addresses, netip.AddrPort.Compare)
	return slices.Compact(addresses)
}

// keepingUDPFlows returns the pods that are terminating but still serve, and the NodePorts through which this host reached its pods before
// it switched to their own IPs.
func (u *Upstream) keepingUDPFlows() (addresses []netip.AddrPort) {
	for _, p := range u.Peers {
		if p.Down {
			continue
		}
		if p.Draining {
			addresses = append(addresses, p.Address)
		}
		if nodePort, found := u.NodePorts[p.Address]; found {
			addresses = append(addresses, nodePort)
		}
	}
	return addresses
}
