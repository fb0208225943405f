package model

import (
	"errors"
	"time"

	"headgate/internal/lazyregexp"
)

// HTTPSettings are the nginx directives that apply to all HTTP listeners. Changing them reloads nginx.
type HTTPSettings struct {
	HeaderBufferBytes      int64         `json:"HeaderBufferBytes"`
	LargeHeaderBufferBytes int64         `json:"LargeHeaderBufferBytes"`
	LargeHeaderBuffers     int           `json:"LargeHeaderBuffers"`
	HeaderTimeout          time.Duration `json:"HeaderTimeout"`
	KeepAliveTimeout       time.Duration `json:"KeepAliveTimeout"`
	KeepAliveRequests      int           `json:"KeepAliveRequests"`
	MaxConcurrentStreams   int           `json:"MaxConcurrentStreams"`
	// By default, nginx drops request headers whose names have underscores or invalid characters.
	AllowUnderscoresInHeaders bool `json:"Underscores"`
	AllowInvalidHeaders       bool `json:"InvalidHeaders"`
	// These two control the Server header of responses. ServerTokens adds the version of nginx to it.
	ServerTokens            bool `json:"ServerTokens"`
	PassBackendServerHeader bool `json:"PeerServerHeader"`
	// RealIP takes the client IP from the header ClientIPHeader if a trusted proxy sent the request. That does not make headgate trust the
	// proxy's other headers.
	RealIP           bool   `json:"RealIP"`
	ClientIPHeader   string `json:"ClientHeader"`
	FullForwardedFor bool   `json:"FullForwardedFor"`
	// NoRequestID stops the gateway from generating an X-Request-ID. Backends then get the header only if the client sent it.
	NoRequestID    bool           `json:"NoRequestID"`
	RequestHeaders []FormatHeader `json:"RequestHeaders"`
	// LogFormat replaces the built-in formats of the access log; LogEscape is "default", "json" or "none".
	LogFormat Format       `json:"LogFormat"`
	LogEscape string       `json:"LogEscape"`
	TLS       TLSSettings  `json:"TLS"`
	Gzip      Compression  `json:"Gzip"`
	Brotli    Compression  `json:"Brotli"`
	Pool      PoolSettings `json:"Pool"`
}

// TLSSettings apply to the handshakes of all clients.
type TLSSettings struct {
	Protocols []string `json:"Protocols"`
	Ciphers   string   `json:"Ciphers"`
	Curves    string   `json:"Curves"`
	// SessionCacheBytes is 0 if sessions are not cached.
	SessionCacheBytes int64         `json:"SessionCacheBytes"`
	BufferBytes       int64         `json:"BufferBytes"`
	SessionTimeout    time.Duration `json:"SessionTimeout"`
	SessionTickets    bool          `json:"SessionTickets"`
}

// Compression compresses responses of the given media types, and text/html. Level 0 means off.
type Compression struct {
	Level    int      `json:"Level"`
	MinBytes int64    `json:"MinBytes"`
	Types    []string `json:"Types"`
}

// PoolSettings limit the idle keepalive connections to backends. If Connections is 0, no connection is kept.
type PoolSettings struct {
	Connections int           `json:"Connections"`
	Requests    int           `json:"Requests"` // requests per connection
	MaxLifetime time.Duration `json:"Time"`     // the lifetime of a connection
	IdleTimeout time.Duration `json:"Timeout"`
}

// DefaultHTTP returns the defaults of ingress-nginx, except that idle connections to backends are closed after one second.
// The gateway must close such a connection before the backend does. gunicorn, for example, closes it after 2 s. A POST that the gateway
// sends at that very moment would fail, and could not safely be retried.
func DefaultHTTP() *HTTPSettings {
	return &HTTPSettings{
		// A large buffer holds a whole header line, so a value of 16 KiB needs room for its name.
		HeaderBufferBytes: 1 << 10, LargeHeaderBufferBytes: 17 << 10, LargeHeaderBuffers: 4, HeaderTimeout: time.Minute,
		KeepAliveTimeout: 75 * time.Second, KeepAliveRequests: 1000, MaxConcurrentStreams: 128,
		ClientIPHeader: "X-Forwarded-For", LogEscape: "default",
		TLS: TLSSettings{
			Protocols: []string{"TLSv1.2", "TLSv1.3"},
			Ciphers: "ECDHE-ECDSA-AES128-GCM-SHA256:ECDHE-RSA-AES128-GCM-SHA256:ECDHE-ECDSA-AES256-GCM-SHA384:ECDHE-RSA-AES256-GCM-SHA384:" +
				"ECDHE-ECDSA-CHACHA20-POLY1305:ECDHE-RSA-CHACHA20-POLY1305:DHE-RSA-AES128-GCM-SHA256:DHE-RSA-AES256-GCM-SHA384",
			Curves: "auto", SessionCacheBytes: 10 << 20, BufferBytes: 16 << 10, SessionTimeout: 10 * time.Minute,
		},
		Pool: PoolSettings{Connections: 320, Requests: 10000, MaxLifetime: time.Hour, IdleTimeout: time.Second},
	}
}

// maxMediaTypeBytes is the longest media type that fits into a bucket of nginx's hash table of types, with the default bucket size.
const maxMediaTypeBytes = 46

var (
	mediaType = lazyregexp.New(`^(\*|[\w.+-]+/[\w.+*-]+)$`)
	// From OpenSSL 3.3 on, a "?" makes a name optional.
	curveList = lazyregexp.New(`^\??[\w-]{1,40}(:\??[\w-]{1,40}){0,20}$`)
)

// CheckMediaType validates an entry of Compression.Types.
func CheckMediaType(text string) error {
	if len(text) > maxMediaTypeBytes || !mediaType.MatchString(text) {
		return errors.New("not a media type of at most 46 characters; write one such as application/json, or * for all")
	}
	return nil
}

// CheckCurves validates the syntax of TLSSettings.Curves. It cannot tell whether nginx's OpenSSL knows the names.
func CheckCurves(text string) error {
	if !curveList.MatchString(text) {
		return errors.New("not a list of curves; write auto, or names with \":\" between them, such as X25519MLKEM768:X25519 for OpenSSL 3.5")
	}
	return nil
}
