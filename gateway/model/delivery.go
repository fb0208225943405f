package model

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"time"
)

// Delivery says how to supervise the tries of a request: their TLS, deadlines and repetition, and the peer of a session. It
// needs Profile.Supervised. All of it is pushed, so no change of it costs a reload.
type Delivery struct {
	// TLS is set if the profile speaks TLS.
	TLS *BackendTLS `json:",omitempty"`
	// Request bounds all tries together and Try each of them, up to the last byte of the answer; 0 sets no bound.
	Request, Try time.Duration `json:",omitzero"`
	// Retries and Session may be nil.
	Retries *Retries `json:",omitempty"`
	Session *Session `json:",omitempty"`
}

// MaxRetries bounds Retries.Attempts: each is an internal redirect, and nginx allows a request ten.
const MaxRetries = 8

// Retries repeats a request after an error of the connection, a time-out, or an answer with one of Codes. No budget applies.
type Retries struct {
	Attempts int      // after the first try
	Codes    []uint16 // 400–599, sorted
	Backoff  time.Duration
}

// Session binds a client to one peer of one of the backends of a rule, by a signed token.
type Session struct {
	// Name is that of the cookie, or with Header that of the header.
	Name   string
	Header bool
	// Lifetime counts from the first request; 0 has no end. Permanent tells the client so in the cookie.
	Lifetime  time.Duration
	Permanent bool
	// Key (hex digits) signs tokens. All hosts have the same.
	Key Secret
}

// BackendTLSID is a hash of the content of a BackendTLS.
type BackendTLSID string

// BackendTLS is how the proxy speaks TLS to the peers of a backend. Unlike an Identity it does not stand in nginx.conf. Two of them
// never share a connection.
type BackendTLS struct {
	ID BackendTLSID
	// ServerName is sent as SNI; "" sends none.
	ServerName HostName
	// Unverified accepts any peer. Otherwise its certificate must come from CA (PEM), or with SystemCA from an authority that the host
	// trusts, and have one of DNSNames or URIs as a subject alternative name. A name with "*." stands for all names below it.
	Unverified     bool
	CA             []byte
	SystemCA       bool
	DNSNames, URIs []string
	// Certificate and Key (PEM) are shown to the peer; empty shows none.
	Certificate []byte
	Key         Secret
}

// NewBackendTLS returns t with its ID.
func NewBackendTLS(t BackendTLS) *BackendTLS {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %t %t %q %q %x %x %x", string(t.ServerName), t.Unverified, t.SystemCA, t.DNSNames, t.URIs,
		sha256.Sum256(t.CA), sha256.Sum256(t.Certificate), sha256.Sum256(t.Key)))
	t.ID = BackendTLSID(hex.EncodeToString(sum[:16]))
	return &t
}
