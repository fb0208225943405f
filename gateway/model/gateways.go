package model

import (
	"net/netip"
	"strings"
)

// ListenerID identifies a Gateway API listener. For example, "infra/edge/web" is the listener web of the Gateway infra/edge.
// If a ListenerSet of that name defines the listener, the ID is "infra/edge/web/set".
type ListenerID string

// NewListenerID names a listener of an object of kind Gateway or ListenerSet.
func NewListenerID(kind, namespace, name, listener string) ListenerID {
	id := ListenerID(namespace + "/" + name + "/" + listener)
	if kind != "Gateway" {
		id += "/set"
	}
	return id
}

func (id ListenerID) Owner() (owner Source, listener string) {
	var rest string
	owner.Namespace, rest, _ = strings.Cut(string(id), "/")
	owner.Name, rest, _ = strings.Cut(rest, "/")
	listener, _, isListenerSet := strings.Cut(rest, "/")
	owner.Kind = "Gateway"
	if isListenerSet {
		owner.Kind = "ListenerSet"
	}
	return owner, listener
}

func (id ListenerID) Describe() string {
	owner, listener := id.Owner()
	return "listener " + listener + " of " + owner.Kind + " " + owner.Namespace + "/" + owner.Name
}

// Gateways describes the HTTP, HTTPS and TLS listeners of all Gateways. TCP and UDP listeners are in Model.Streams instead.
type Gateways struct {
	// Addresses are the sorted IP addresses that are dedicated to Gateways. On such an address, headgate serves only what Ports lists for it.
	Addresses []netip.Addr
	// Ports are sorted by address, and Listeners by ID.
	Ports     []*Port
	Listeners []*PortListener
}

// Port is one address and port with the listeners that share it.
type Port struct {
	// Address may be a wildcard address, such as 0.0.0.0:80, which stands for port 80 of every IPv4 address. The wildcard does not apply to an
	// address in Gateways.Addresses, or where a more specific entry such as 192.0.2.1:80 exists.
	Address netip.AddrPort
	Scheme  Scheme
	// Shared is true if Ingresses are served on this port too. Their hosts take precedence.
	Shared bool
	// Listeners maps each listener's hostname to its ID. In a hostname such as *.example.com, the wildcard stands for one or more labels.
	Listeners ListenerTable
	// Kept overrides the usual precedence, so that a hostname stays with the listener whose route had it first. Only a more specific
	// hostname beats an entry of Kept.
	Kept map[HostName]ListenerID `json:",omitempty"`
}

// PortListener is a Gateway API listener of the protocol HTTP, HTTPS or TLS.
type PortListener struct {
	ID     ListenerID
	Source Source
	// Closed is set if the listener serves nothing. It still reserves its hostname, so that a less specific listener does not serve it.
	Closed bool
	// Stream is set for the protocol TLS, whose connections are handed to the headgate-stream process.
	Stream bool
	// Certificates first lists the ACME certificates for the routes, and then the listener's own certificates in their original order.
	Certificates []NamedCertificate
	// Waiting lists the host names that wait for their first certificate from ACME. Their handshakes get headgate's self-signed
	// certificate instead of an error, because a CDN in front of the gateway may forward the HTTP-01 challenge over HTTPS.
	Waiting []HostName `json:",omitempty"`
	// Clients configures mutual TLS. It is nil if clients are not asked for a certificate.
	Clients *ClientAuthorities
}

// NamedCertificate is a certificate with the names and key type by which a handshake selects it.
// Names and Key are empty if the listener has only one certificate.
type NamedCertificate struct {
	ID    CertificateID
	Names []HostName
	Key   string // "RSA", "ECDSA" or "Ed25519"
	// Only, if true, makes the certificate exclusive to Names. Clients that ask for one of those names get no other certificate,
	// and clients that ask for another name never get this one.
	Only bool `json:",omitempty"`
}

// ClientAuthorities are the CAs that verify the client certificates of a listener.
type ClientAuthorities struct {
	// ID is a hash of PEM: 32 hex digits.
	ID  string
	PEM string
	// Optional also admits clients without a valid certificate.
	Optional bool
	LastCA   TLSDependency `json:"-"`
}

// A Listener is a listening socket of the proxy, and not a Gateway API listener.
func (l Listener) Covers(a netip.AddrPort) bool {
	return l.Address == a || l.Address == AllAddresses(a)
}

// AllAddresses returns the same port on the unspecified address of the family.
func AllAddresses(a netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(netip.PrefixFrom(a.Addr(), 0).Masked().Addr(), a.Port())
}
