package model

import "net/netip"

// Stream is a TCP or UDP service: what arrives at one address and port goes to the peers of an upstream.
type Stream struct {
	// Kind, Namespace and Name are those of the object that asks for it.
	Kind, Namespace, Name string
	// Address is where clients connect. The unspecified address of a family means all addresses of the host, VIPs included.
	Address   netip.AddrPort
	Transport Transport
	// ServerName selects TLS connections by SNI, and passes them through. With "", the stream has its port to itself.
	ServerName HostName
	// Upstream is in Model.Upstreams, and its ClientIP is the session affinity. With "", connections are refused.
	Upstream UpstreamID
	// Sources are the only clients that may connect; nil means all, and empty means none.
	Sources []netip.Prefix

	// AcceptProxy expects a PROXY protocol header from clients.
	AcceptProxy bool
	// SendProxy is the version of the PROXY protocol header that peers get; 0 sends none.
	SendProxy uint8
	// Retry tries another peer when a connection cannot be made.
	Retry     bool
	AccessLog bool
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
	return s.ServerName == "" && !s.AcceptProxy && s.SendProxy == 0 && !s.Retry && !s.AccessLog && !s.Address.Addr().IsLoopback()
}

// ServiceAddress is an address from a pool, which the edge hosts share like a VIP of the configuration.
type ServiceAddress struct {
	Address netip.Addr
	Pool    string
	// Interface is "" for the one whose network holds the address.
	Interface string
}
