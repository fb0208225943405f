package model

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"reflect"
	"strconv"
)

// Profile is a combination of native nginx directives that Lua cannot set per request. Equal profiles
// are one named location; its name is a hash of this content. The zero value of a field means nginx's
// (or ingress-nginx's) default as documented beside it. It is small and comparable: each route holds one.
type Profile struct {
	Protocol          Protocol `json:"Protocol"`          // "" means ProtocolHTTP
	HTTP10            bool     `json:"HTTP10"`            // proxy_http_version 1.0; default 1.1
	Buffering         bool     `json:"Buffering"`         // proxy_buffering; default off, as ingress-nginx
	RequestUnbuffered bool     `json:"RequestUnbuffered"` // proxy_request_buffering off; default on
	// RetryNonIdempotent is Retry.NonIdempotent of the routes of this profile: nginx has it as a
	// native condition only (proxy_next_upstream non_idempotent).
	RetryNonIdempotent bool      `json:"RetryNonIdempotent"`
	BodyClass          BodyClass `json:"BodyClass"` // cap of chunked bodies
	// BodyBuffer is client_body_buffer_size in KiB; 0 means 8.
	BodyBuffer uint16 `json:"BodyBuffer"`
	// PeerHost sends Route.PeerHost to peers in place of the Host of the request.
	PeerHost bool    `json:"PeerHost"`
	RetryOn  RetryOn `json:"RetryOn"` // proxy_next_upstream; 0 means RetryError|RetryTimeout
	// BufferSize is proxy_buffer_size, and the size of each of Buffers, in KiB. Read it with BufferKiB.
	BufferSize uint16 `json:"BufferSize"`
	Buffers    uint16 `json:"Buffers"` // number of proxy_buffers, ≥ 2; 0 means 4
	// BusyBuffers is proxy_busy_buffers_size in KiB; 0 means nginx's twice BufferSize.
	BusyBuffers uint16 `json:"BusyBuffers"`
	// MaxTempFile is proxy_max_temp_file_size in MiB; 0 means 1024, -1 none at all.
	MaxTempFile int32 `json:"MaxTempFile"`
	// Identity is how peers are spoken to over TLS; "" means no verification, no name, no certificate.
	Identity IdentityID `json:"Identity"`
	FastCGI  FastCGIID  `json:"FastCGI"` // "" means no parameters beside nginx's usual ones
	// BodyMinutes is client_body_timeout where bodies are passed on as they come (Streams): a client may be silent for as long as a
	// peer may. 0 means a minute.
	BodyMinutes uint16 `json:"BodyMinutes"`
	// Steps adds the phases that run Route.Filters.
	Steps bool `json:"Steps"`
	// ErrorPages are the statuses that go to the filter of that name: those of the gateway, and with InterceptErrors those of peers.
	ErrorPages      Statuses `json:"ErrorPages"`
	InterceptErrors bool     `json:"InterceptErrors"`
	// AutoHTTP, with ProtocolHTTPS, speaks TLS to the peer only if the request came over TLS.
	AutoHTTP bool     `json:"AutoHTTP"`
	Firewall Firewall `json:"Firewall"`
	Tuning   Tuning   `json:"Tuning"`
	// NoBrotli turns off what the configuration has turned on for all routes. gzip is part of Tuning.
	NoBrotli bool `json:"NoBrotli,omitzero"`
	// Calls marks the profile of a Callee. It serves no clients.
	Calls bool `json:"Calls,omitzero"`
	// Supervised leaves retries and TLS to the filter of package delivery. Without that filter, every handshake fails.
	Supervised bool `json:"Supervised,omitzero"`
	// Filters marks a profile whose filters are those of Gateway API. None of them hashes passwords.
	Filters bool `json:"Filters,omitzero"`
	// BodyFilter, with Steps, adds the phase in which filters see the body of a response.
	BodyFilter bool `json:"BodyFilter,omitzero"`
	// Cache lets the filter of that name store answers. It needs Buffering, and ProtocolHTTP or ProtocolHTTPS.
	Cache bool `json:"Cache,omitzero"`
}

// DefaultBufferKiB is the size of a buffer for answers. With 4 KiB, an answer of 128 KiB costs 70 system calls and 2.5 times the CPU.
const DefaultBufferKiB = 32

// BufferKiB is the size of the buffer for the header of an answer, and of each of Buffers. A size such as 8 or 16 KiB was written to raise
// the 4 KiB of ingress-nginx, and must not lower the default. Up to 4 KiB is taken as written, which saves memory with many WebSockets.
func (p Profile) BufferKiB() uint16 {
	const ingressNginx = 4
	if p.BufferSize > 0 && p.BufferSize <= ingressNginx {
		return p.BufferSize
	}
	return max(p.BufferSize, DefaultBufferKiB)
}

// Streams reports that the peer gets a body as it comes, and not when it is whole.
func (p Profile) Streams() bool {
	return p.RequestUnbuffered || p.Protocol == ProtocolGRPC || p.Protocol == ProtocolGRPCS
}

// Protocol is what peers speak.
type Protocol string

// The protocols. GRPC is HTTP/2 in the clear (h2c), GRPCS HTTP/2 over TLS. TCP is for health checks only.
const (
	ProtocolHTTP    Protocol = "http"
	ProtocolHTTPS   Protocol = "https"
	ProtocolGRPC    Protocol = "grpc"
	ProtocolGRPCS   Protocol = "grpcs"
	ProtocolFastCGI Protocol = "fastcgi"
	ProtocolTCP     Protocol = "tcp"
)

// RetryOn is a set of conditions of proxy_next_upstream.
type RetryOn uint16

// The conditions. RetryNever is proxy_next_upstream off.
const (
	RetryError RetryOn = 1 << iota
	RetryTimeout
	RetryInvalidHeader
	Retry500
	Retry502
	Retry503
	Retry504
	Retry403
	Retry404
	Retry429
	RetryNever
)

// IdentityID is a hash of an Identity's content: 32 hex digits, the first 128 bits of a SHA-256: users choose the content.
type IdentityID string

// Identity is how the proxy shows itself to peers over TLS, and what it asks of them (proxy_ssl_*). Two
// identities never share a kept connection.
type Identity struct {
	ID IdentityID `json:"ID"`
	// Certificate and Key (PEM) are shown to the peer; empty shows none.
	Certificate []byte `json:"Certificate"`
	Key         Secret `json:"Key"`
	// CA (PEM) is what the peer's certificate is verified against when Verify is set.
	CA     []byte `json:"CA"`
	Verify bool   `json:"Verify"`
	Depth  uint8  `json:"Depth"` // proxy_ssl_verify_depth; 0 means 1
	// Name is compared with the peer's certificate and, with ServerName, sent as SNI; "" means the name of the pool.
	Name       HostName `json:"Name"`
	ServerName bool     `json:"ServerName"`
	// Protocols are of TLSv1, TLSv1.1, TLSv1.2, TLSv1.3; none means the last two.
	Protocols []string `json:"Protocols"`
	// Ciphers is an OpenSSL cipher list that passed ParseCiphers; "" means DEFAULT.
	Ciphers string `json:"Ciphers"`
}

// FastCGIID is a hash of a FastCGI's content: 32 hex digits, the first 128 bits of a SHA-256: users choose the content.
type FastCGIID string

// FastCGI is the fastcgi_index and the parameters of a route. Names are of [A-Z0-9_]; values are text
// with variables of nginx from a fixed list.
type FastCGI struct {
	ID     FastCGIID      `json:"ID"`
	Index  string         `json:"Index"`
	Params []FastCGIParam `json:"Params"` // sorted by name
}

// FastCGIParam is one fastcgi_param.
type FastCGIParam struct {
	Name     string `json:"Name"`
	Variable string `json:"Variable"` // of nginx, without "$"; "" means Value
	Value    string `json:"Value"`    // a "$" occurs only in "${name}" of FastCGIVariables
}

// Name is the name of the profile's location in nginx.conf, without the "@" that starts it: a hash
// of the content, so that equal profiles share a name and a changed one never keeps it. It holds
// letters, digits and "_" only.
func (p Profile) Name() string {
	text := fmt.Appendf(nil, "%#v", p)
	// Later fields count only if they are set, so that the names that older releases stored and pushed stay valid.
	const originalFields = 15
	v := reflect.ValueOf(p)
	for i := originalFields; i < v.NumField(); i++ {
		if f := v.Field(i); f.IsZero() {
			text = bytes.Replace(text, fmt.Appendf(nil, ", %s:%#v", v.Type().Field(i).Name, f.Interface()), nil, 1)
		}
	}
	sum := sha256.Sum256(text)
	return "headgate_profile_" + hex.EncodeToString(sum[:16])
}

// Pool says which keepalive pools (upstream{} of nginx.conf) the profile may use: "" is the common ones of HTTP in
// the clear; "_grpc" are 64, whose names begin as those of the common ones do ("07_grpc");
// "headgate_https_" and 32 hex digits is the one of an identity. Connections of another protocol or identity are never
// handed to one another: nginx compares the address only.
func (p Profile) Pool() string {
	switch {
	case p.Protocol == "" || p.Protocol == ProtocolHTTP:
		return ""
	case p.Protocol == ProtocolFastCGI:
		return "headgate_fastcgi" // whose connections are not kept
	case p.Supervised && p.Protocol != ProtocolGRPC:
		return "headgate_" + string(p.Protocol) + "_unkept" // until the filter has chosen one
	case p.Identity != "":
		return "headgate_" + string(p.Protocol) + "_" + string(p.Identity)
	}
	return "_" + string(p.Protocol)
}

// BodyClass is the native cap for request bodies of unknown length: a class that is not below Route.MaxBodyBytes,
// or a number of bytes (see ExactBody).
type BodyClass string

// The body classes.
const (
	Body1M        BodyClass = ""
	Body16M       BodyClass = "16m"
	Body256M      BodyClass = "256m"
	BodyUnlimited BodyClass = "unlimited"
)

// Bytes is the cap that the class stands for; 0 means no limit.
func (c BodyClass) Bytes() int64 {
	switch c {
	case Body1M:
		return 1 << 20
	case Body16M:
		return 16 << 20
	case Body256M:
		return 256 << 20
	case BodyUnlimited:
	}
	bytes, _ := strconv.ParseUint(string(c), 10, 63) // 0 unless it is a number
	return int64(bytes)
}

// ExactBody is the class that stands for exactly so many bytes; 0 means no limit.
func ExactBody(bytes int64) BodyClass {
	for _, c := range []BodyClass{Body1M, Body16M, Body256M, BodyUnlimited} {
		if c.Bytes() == bytes {
			return c
		}
	}
	return BodyClass(strconv.FormatInt(bytes, 10))
}

// Shared reports whether c is one of the four classes that serve many limits.
func (c BodyClass) Shared() bool {
	return c == Body1M || c == Body16M || c == Body256M || c == BodyUnlimited
}
