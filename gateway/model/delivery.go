package model

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"time"
)

// Delivery holds the settings for sending a request to a backend: TLS, timeouts, retries and sticky sessions. Lua code enforces them,
// so changing them never reloads nginx. The route must have Profile.Supervised set, which gives it an nginx location in which Lua
// controls the attempts.
type Delivery struct {
	TLS *BackendTLS `json:",omitempty"`
	// Request is the timeout for all attempts together, and Try is the timeout for each attempt. Both run until the last byte of the response.
	// 0 means no timeout.
	Request, Try time.Duration `json:",omitzero"`
	Retries      *Retries      `json:",omitempty"`
	Session      *Session      `json:",omitempty"`
}

// MaxRetries limits Retries.Attempts. Each retry is an internal redirect, and nginx allows ten of those per request.
const MaxRetries = 8

// Retries repeats a request after a connection error, a timeout, or a response with one of Codes.
// These retries are exempt from the retry budget, which otherwise limits the share of requests that the proxy may retry.
type Retries struct {
	Attempts int      // after the first try
	Codes    []uint16 // 400–599, sorted
	Backoff  time.Duration
}

// Session configures sticky sessions. A signed token binds a client to one endpoint of one of the rule's backends.
type Session struct {
	// Name is the name of the cookie that carries the token, or of the header if Header is set.
	Name   string
	Header bool
	// Lifetime limits the session, and counts from its first request; 0 means unlimited. If Permanent is set, the cookie also has that
	// lifetime as its expiry, so that it survives a restart of the browser.
	Lifetime  time.Duration
	Permanent bool
	// Key signs the tokens. It consists of hex digits, and is the same on all gateway hosts.
	Key Secret
}

// BackendTLSID is a hash of the content of a BackendTLS.
type BackendTLSID string

// BackendTLS configures TLS from the proxy to a backend. It is pushed to Lua at runtime, so a change needs no reload. Requests with
// different BackendTLS settings never share a connection.
type BackendTLS struct {
	ID BackendTLSID
	// ServerName is sent as SNI; "" sends none.
	ServerName HostName
	// Unverified accepts any certificate. Otherwise the issuer must be in CA (PEM), or in the host's trust store if SystemCA is set.
	// The certificate must also have one of DNSNames or URIs as a subject alternative name. "*.example.com" matches all subdomains.
	Unverified     bool
	CA             []byte
	SystemCA       bool
	DNSNames, URIs []string
	// Certificate and Key (PEM) are the proxy's client certificate. If they are empty, the proxy presents none.
	Certificate []byte
	Key         Secret
	// Dependencies says when CA and Certificate expire. It is not part of the ID, so that a renamed object costs no connection.
	Dependencies []TLSDependency `json:"-"`
}

// NewBackendTLS returns a copy of t whose ID is set to the first 128 bits of a hash of its settings.
func NewBackendTLS(t BackendTLS) *BackendTLS {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %t %t %q %q %x %x %x", string(t.ServerName), t.Unverified, t.SystemCA, t.DNSNames, t.URIs,
		sha256.Sum256(t.CA), sha256.Sum256(t.Certificate), sha256.Sum256(t.Key)))
	t.ID = BackendTLSID(hex.EncodeToString(sum[:16]))
	return &t
}
