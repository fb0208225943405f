// Package model describes what headgate serves, independently of Kubernetes and nginx: listeners, hosts, routes, filters, upstreams,
// endpoints (peers), certificates and profiles. gateway/compose builds the model. gateway/nginxconf and gateway/luastate turn it into
// the proxy's configuration. This package holds only data.
//
// A Model is immutable once built. Lists are sorted by their name or ID. A *Host, *Upstream or
// *Certificate that did not change from one build to the next keeps its pointer, so that encoders
// may memoise by pointer.
package model

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"headgate/gateway/bgpconfig"
	"headgate/internal/sorted"
)

// Model is one complete, servable configuration.
type Model struct {
	Settings     Settings
	Listeners    []Listener
	Hosts        []*Host
	Upstreams    sorted.List[*Upstream]
	Certificates []*Certificate
	// Identities are how the proxy shows itself to, and verifies, upstreams over TLS; profiles name them.
	Identities []*Identity
	// FastCGI are the parameter sets that profiles of protocol FastCGI name.
	FastCGI []*FastCGI
	// Clients are the lists of client addresses that routes name, sorted by ID.
	Clients []*Clients
	// HostTLS are the hosts with client certificates or ciphers of their own.
	HostTLS HostTLS
	// Shared are the values that filters name, sorted by name.
	Shared []*Shared `json:",omitempty"`
	// LoginDomains are the domains for which a login sets its session cookie, sorted. No backend of a host in them may get that cookie.
	LoginDomains []HostName `json:",omitempty"`
	// Streams are sorted by address, transport and server name.
	Streams []*Stream `json:",omitempty"`
	// Gateways is nil without any. It keeps its pointer while it stays the same.
	Gateways *Gateways `json:",omitempty"`
	// ServiceAddresses are sorted by address.
	ServiceAddresses []ServiceAddress `json:",omitempty"`
	// Peering announces the pools of MetalLB by BGP. It may hold passwords.
	Peering bgpconfig.Plan `json:"-"`
	// Profiles are those of the routes but Settings.DefaultProfile, each once, sorted by name. nil: nobody has counted
	// them; the routes show that.
	Profiles []Profile
}

// Settings hold for the whole proxy. They come from the administrator's configuration.
type Settings struct {
	// WorkerProcesses is the number of nginx workers; 0 means one a core ("auto").
	WorkerProcesses int `json:"WorkerProcesses"`
	// WorkerConnections is nginx's worker_connections.
	WorkerConnections int `json:"WorkerConnections"`
	// StateMemoryBytes is the size of the shared dict for pushed state.
	StateMemoryBytes int64 `json:"StateMemoryBytes"`
	// BodySpaceBytes is how much disk request bodies may take together; 0 sets no bound.
	BodySpaceBytes int64 `json:"BodySpaceBytes"`
	// CacheSpaceBytes is how much disk the response cache may take; 0 means 4 GiB.
	CacheSpaceBytes int64 `json:"CacheSpaceBytes,omitzero"`
	// TrustedProxies are the networks whose X-Forwarded-* headers are believed; empty trusts nobody.
	TrustedProxies []netip.Prefix `json:"TrustedProxies"`
	// UseForwardedHeaders turns on belief in X-Forwarded-* of TrustedProxies.
	UseForwardedHeaders bool `json:"UseForwardedHeaders"`
	HSTS                HSTS `json:"HSTS"`
	// ClientBodyTimeout is how long a client may send nothing of a body that it has begun; 0 means 60 s.
	ClientBodyTimeout time.Duration `json:"ClientBodyTimeout"`
	// RedirectPort is the port that clients use for https: it stands in redirects, where 443 is left out, and peers get
	// it. 0: that of the listener.
	RedirectPort uint16 `json:"RedirectPort"`
	// HTTPPort is the port that clients use for http where it is not that of a listener; 0: it is.
	HTTPPort uint16 `json:"HTTPPort"`
	// NoTLSRedirectPrefixes are path prefixes that are never redirected to https
	// (ingress-nginx: no-tls-redirect-locations).
	NoTLSRedirectPrefixes []string `json:"NoTLSRedirectPrefixes"`
	// GuardLoosePaths counts other letter case and a trailing slash among the readings of a path that must not escape a check.
	GuardLoosePaths bool `json:"GuardLoosePaths,omitempty"`
	// DefaultCertificate serves names that have none of their own; "" means the generated one.
	DefaultCertificate CertificateID `json:"DefaultCertificate"`
	// Classes are the Ingress classes that have addresses of their own.
	Classes Classes `json:"Classes,omitempty"`
	// ReservedHost is served only by routes of ReservedFor, a namespace, whatever wildcards others have; "" reserves none.
	ReservedHost HostName `json:"ReservedHost,omitempty"`
	ReservedFor  string   `json:"ReservedFor,omitempty"`
	// DefaultProfile is the profile of routes that ask for nothing else; it is inlined.
	DefaultProfile Profile `json:"DefaultProfile"`
	// HTTP is nil for DefaultHTTP; Rules is nil if there are none.
	HTTP  *HTTPSettings `json:"HTTP,omitempty"`
	Rules *GlobalRules  `json:"Rules,omitempty"`
	// RequestMetrics counts requests in the data plane, for which each one enters one more phase (log_by_lua).
	RequestMetrics bool    `json:"RequestMetrics"`
	Tracing        Tracing `json:"Tracing"`
	// ACME has the proxy answer the tokens of HTTP-01, and ACMEByTLS hand the connections of TLS-ALPN-01 to the daemon.
	ACME      bool `json:"ACME,omitzero"`
	ACMEByTLS bool `json:"ACMEByTLS,omitzero"`
	// StrictAnswers refuses what a peer answers below 200 without being asked for it, and what is not HTTP: nginx passes both on
	// without framing. Each answer enters one more phase for it (header_filter_by_lua).
	StrictAnswers bool `json:"StrictAnswers"`
}

// LogPhase reports whether the proxy must see the end of each request: to count or trace it, or because an
// upstream's balancing or health needs it. nginx.conf depends on it, so it changes rarely, and never with the routes of a Gateway.
func (m *Model) LogPhase() bool {
	return m.Settings.RequestMetrics || m.Settings.Tracing.Enabled || m.Gateways != nil || m.Upstreams.ContainsFunc((*Upstream).SeesEnds)
}

// HSTS is the Strict-Transport-Security header of https answers of hosts with Host.HSTS (RFC 6797).
type HSTS struct {
	Enabled           bool          `json:"Enabled"`
	MaxAge            time.Duration `json:"MaxAge"` // whole seconds
	IncludeSubdomains bool          `json:"IncludeSubdomains"`
	Preload           bool          `json:"Preload"`
}

// Scheme is "http" or "https".
type Scheme string

// The two schemes.
const (
	HTTP  Scheme = "http"
	HTTPS Scheme = "https"
)

// Listener is one address that the proxy accepts on.
type Listener struct {
	Address netip.AddrPort `json:"Address"` // the unspecified address of a family means all of its addresses
	Scheme  Scheme         `json:"Scheme"`
	HTTP2   bool           `json:"HTTP2"` // beside HTTP/1.1
	HTTP3   bool           `json:"HTTP3"` // only for HTTPS: over UDP, on the same port; a proxy without HTTP/3 leaves it out
	// ProxyProtocol expects a header of the PROXY protocol on each TCP connection. That of Settings.TrustedProxies names the client.
	ProxyProtocol bool `json:"ProxyProtocol,omitempty"`
	// OpenedBy is "" for a listener of the configuration. Any other serves only Gateways, and has the namespace that asked first.
	OpenedBy string `json:"OpenedBy,omitempty"`
}

// HostName is a lower-case DNS name, "*." and a DNS name (one label), or "" for any host that
// nobody else claims. ParseHostName is the only way to make one.
type HostName string

// Host is everything served for one host name.
type Host struct {
	Name HostName
	// Listener is set for a host of routes. They are matched as Gateway API specifies; other hosts as ingress-nginx does it.
	Listener ListenerID `json:",omitempty"`
	// Class is set for a host of Ingresses that is served only on the addresses of that class.
	Class ClassName `json:",omitempty"`
	// Certificate serves the host's SNI; "" means the default certificate.
	Certificate CertificateID
	// TLS is true where TLS is configured for the host (spec.tls names it).
	TLS bool
	// HSTS is true where TLS covers every path of the host, so that clients may be told to use nothing else.
	HSTS bool
	// Passthrough hands TLS connections for the host to the Stream of that server name. Routes then serve plain HTTP.
	Passthrough bool `json:",omitzero"`
	// Regex is true when paths of the host are matched as regular expressions, as ingress-nginx does with
	// all of them once one of its Ingresses asks for it. Routes of the types PathExact and PathPrefix are then
	// older ones that it changes nothing for: a regex may take from them only what lies under its Match.Path.Under.
	Regex bool
	// Routes are in matching order: the first that matches wins. Exact before longer prefix before
	// shorter; regexes in ingress-nginx's order (longer pattern first). On a Gateway's listener: by the precedence of Gateway API.
	Routes []*Route
	// Rest gets the requests that no route matches, and may be nil. It has no match and no backend: what it does not redirect or
	// answer gets 404.
	Rest *Route `json:",omitempty"`
}

// PathType says how PathMatch.Value is compared with the normalised request path.
type PathType string

// The path types. Prefix compares whole path elements: /a matches /a, /a/ and /a/b, not /ab.
// Regex is a PCRE, anchored at the start, case-insensitive; in a host of a Gateway's listener it is run as WholeRegex writes it.
const (
	PathExact  PathType = "exact"
	PathPrefix PathType = "prefix"
	PathRegex  PathType = "regex"
)

// PathMatch is a condition on the path. Any byte may stand in Value: it is data, never syntax of nginx.
type PathMatch struct {
	Type  PathType
	Value string
	// Under is for a PathRegex beside routes of other types: it goes before a PathPrefix that is shorter than this text, for
	// paths that begin with it. In lower case; a "/" at its end also stands for the end of the path.
	Under string
}

// Match is the condition of a route. Compare two with Equal.
type Match struct {
	Path PathMatch
	// When is nil if the path is all.
	When *Conditions `json:",omitempty"`
	// Vague marks the stand-in for a rule whose match cannot be run. It covers all that the rule may have meant, but takes no
	// request from a route of another namespace.
	Vague bool `json:",omitzero"`
}

// Route sends the requests that match to its backends, through its filters, in a profile.
type Route struct {
	Match   Match
	Variant Variant `json:",omitzero"`
	// Rule counts the rules of an HTTPRoute or GRPCRoute from 1. It is for people, and is not pushed.
	Rule uint16 `json:",omitzero"`
	// Invalid makes an Unavailable route answer 500, as Gateway API demands for a backend or filter that is not resolved.
	Invalid bool `json:",omitzero"`
	// NoAccessLog leaves the requests of the route out of the access log.
	NoAccessLog bool
	// MustBuffer is set if a user has asked for request buffering. A body that does not fit on the disk is then refused, not streamed.
	MustBuffer bool `json:",omitzero"`
	// FixedTimeout is set on a Gateway API route whose read timeout a user has chosen. Without it, a response that has no
	// Content-Length may be silent for an hour.
	FixedTimeout bool `json:",omitzero"`
	Inline       []Inline
	// Filters need Profile.Steps.
	Filters []Filter
	// Backends share the requests by weight. Empty means Unavailable: 503, unless a filter redirects every client.
	Backends []Backend
	// Unavailable answers 503 without a look at Backends: the object behind it is broken and has no
	// last good version. The text is for people (explain, status), never for the client.
	Unavailable string
	Timeouts    Timeouts
	Retry       Retry
	// MaxBodyBytes caps the request body (413 above); 0 means no limit.
	MaxBodyBytes int64
	Profile      Profile
	// CookiePath is the Path of a sticky cookie whose upstream names none (the path of the rule); "" means "/".
	CookiePath string
	// PeerHost is the Host that peers are asked for, with Profile.PeerHost; it passed ParsePeerHost. HostOfRequest may stand in it.
	PeerHost string
	// Trace is nil if the route follows Settings.Tracing.
	Trace *RouteTrace `json:",omitempty"`
	// Clients names the only addresses that the route is open to; "" is open to all.
	Clients ClientsID
	Source  Source
	// Policies are the EdgePolicies that apply, or would if the route were not closed: "namespace/name", the nearest last. They are for
	// people, and are not pushed.
	Policies []string `json:",omitempty"`
	// Yields lists the prefixes within the match that a policy delegates to other namespaces. Their rules for those prefixes go
	// first, even if they are on a less specific host name of the listener.
	Yields *Prefixes `json:",omitempty"`
	// Closings name the requests that the route must not serve.
	Closings []Closing `json:",omitempty"`
	// Checks identifies the access control that the newest version of the object asks for, and is "" without any. Withdrawn is set if
	// only its last good version has the route. Neither is pushed.
	Checks    string `json:"-"`
	Withdrawn bool   `json:"-"`
	// SkipsLogin is set if noAuthLocations exempts the route from a login that is part of Checks. It is not pushed.
	SkipsLogin bool `json:"-"`
}

// HostOfRequest stands in Route.PeerHost for the host that the client asked for, in lower case and without its port.
const HostOfRequest = "$host"

// Source is what a route came from, for metrics, logs and explain.
type Source struct {
	Kind      string `json:"Kind"` // "Ingress"
	Namespace string `json:"Namespace"`
	Name      string `json:"Name"`
	Service   string `json:"Service"` // "namespace/name" if it is in another namespace
	Port      string `json:"Port"`
}

// ServiceName returns the Service with its namespace.
func (s Source) ServiceName() (namespace, name string) {
	if namespace, name, elsewhere := strings.Cut(s.Service, "/"); elsewhere {
		return namespace, name
	}
	return s.Namespace, s.Service
}

// Backend is a weighted reference to an upstream.
type Backend struct {
	Upstream UpstreamID
	Weight   uint32 // 0 gets nothing
}

// Timeouts towards the peer; zero means nginx's meaning of the default (5 s, 60 s, 60 s are filled in by build).
type Timeouts struct {
	Connect time.Duration `json:"Connect"`
	Send    time.Duration `json:"Send"`
	Read    time.Duration `json:"Read"`
}

// Retry follows proxy_next_upstream; its conditions stand in the profile (RetryOn).
type Retry struct {
	Tries int `json:"Tries"` // attempts in all, ≥ 1
	// Total bounds the time in which further attempts begin (proxy_next_upstream_timeout); 0 means no limit.
	Total time.Duration `json:"Total"`
	// NonIdempotent allows a retry of POST, LOCK and PATCH after something was sent.
	NonIdempotent bool `json:"NonIdempotent"`
}

// Inline changes or answers a request in the router itself, so it needs no profile. The set is closed.
type Inline interface{ inline() }

// RedirectHTTPS answers a request of scheme http with a redirect to https on the same host and URI.
type RedirectHTTPS struct {
	Status int // 308
	// KeepTrailingSlash is ingress-nginx's preserve-trailing-slash.
	KeepTrailingSlash bool
	// WithPort writes the port even if it is 443.
	WithPort bool
}

// RewritePath replaces the path (and, when Target holds a "?", starts the query) before proxying.
// Parts are joined; a part is a literal or, when Group > 0, the capture group of the route's regex.
type RewritePath struct {
	// Origin is set where clients are redirected (302) and nothing is sent to a backend: "https://shop.example". The parts are the
	// path there.
	Origin string
	Parts  []RewritePart
}

// RewritePart is a literal (Group 0) or a capture group 1–9.
type RewritePart struct {
	Literal string
	Group   int
}

// Elsewhere reports whether the route needs no backend: it redirects or answers every client that it is open to.
func (r *Route) Elsewhere() bool {
	return slices.ContainsFunc(r.Filters, answersAll) || slices.ContainsFunc(r.Inline, func(f Inline) bool {
		rewrite, ok := f.(RewritePath)
		return ok && rewrite.Origin != ""
	})
}

func (RedirectHTTPS) inline() {}
func (RewritePath) inline()   {}

// CertificateID names a certificate: "namespace/secret".
type CertificateID string

// Certificate is a chain and its key, checked to fit together.
type Certificate struct {
	ID       CertificateID
	Chain    [][]byte // DER, leaf first
	Key      Secret   // PKCS#8 DER
	NotAfter time.Time
	// NotBefore is when the certificate's lifetime begins.
	NotBefore time.Time
	// Keep stands for a Secret whose newest version is broken: the certificate that is being served
	// under this ID stays; where there is none, the default certificate is served. Chain and Key are empty.
	Keep bool
}

// Secret is a sensitive value; printing it in any way gives "[redacted]".
type Secret []byte

// String implements fmt.Stringer.
func (Secret) String() string { return "[redacted]" }

// GoString implements fmt.GoStringer.
func (Secret) GoString() string { return "[redacted]" }

// MarshalJSON implements json.Marshaler.
func (Secret) MarshalJSON() ([]byte, error) { return []byte(`"[redacted]"`), nil }
