package model

// HostTLS holds the hosts whose TLS handshake differs from the default one. nginx must have them in its file.
type HostTLS struct {
	Servers []*TLSServer `json:"Servers,omitempty"` // sorted by ID
	Hosts   []TLSHost    `json:"Hosts,omitempty"`   // sorted by key
}

// TLSServer is one combination of handshake settings. It contains no secrets.
type TLSServer struct {
	// ID is a hash of the content: 32 hex digits.
	ID string `json:"ID"`
	// CA and CRL (PEM) verify client certificates. Without CA, clients are not asked for one.
	CA    string `json:"CA,omitempty"`
	CRL   string `json:"CRL,omitempty"`
	Depth int    `json:"Depth,omitempty"`
	Ciphers
}

// Ciphers select the cipher of a connection. The zero value means the default.
type Ciphers struct {
	List        string `json:"List,omitempty"`        // passed ParseCiphers; applies up to TLS 1.2
	ClientOrder bool   `json:"ClientOrder,omitempty"` // the client's preference counts, not the server's
}

// TLSHost assigns a host to a server.
type TLSHost struct {
	Name  HostName  `json:"Name"`
	Class ClassName `json:"Class,omitempty"`
	// Server is "" for a host that keeps the default handshake although a wildcard above it has a server.
	Server string `json:"Server,omitempty"`
	// Authority is the Authority of the client certificate filter of the host's routes, or "".
	Authority string `json:"Authority,omitempty"`
	// Source is the object that asks for the server.
	Source Source `json:"Source"`
}

// Key identifies the host.
func (h TLSHost) Key() HostKey { return h.Name.In(h.Class) }

// ClientVerification says which clients are let in.
type ClientVerification string

// The modes, named as in nginx's ssl_verify_client.
const (
	VerifyAlways  ClientVerification = "on"             // those with a valid certificate
	VerifyIfSent  ClientVerification = "optional"       // also those without any
	VerifyAnyCA   ClientVerification = "optional_no_ca" // also those whose issuer is unknown
	VerifyNothing ClientVerification = "off"
)

// Stricter returns the mode that lets fewer clients in. Neither may be VerifyNothing.
func (v ClientVerification) Stricter(other ClientVerification) ClientVerification {
	if other == VerifyAlways || v == VerifyAnyCA {
		return other
	}
	return v
}
