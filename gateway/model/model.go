// Package model describes what headgate serves, independently of Kubernetes and nginx: listeners, hosts, routes, filters, upstreams,
// endpoints (peers), certificates and profiles.
//
// For example, a request for https://shop.test/cart arrives at a Listener. Its name selects a Host, and its path selects a Route of that
// host. The route runs its Filters, such as a login, and sends the request to a peer of an Upstream, which is usually a Service port.
//
// Hosts, routes, upstreams and certificates are "pushed": the daemon sends them to nginx's shared memory, which needs no reload.
// A "profile" is a set of nginx directives that Lua cannot change per request, so it has its own location in nginx.conf.
//
// A Model is immutable once built. Lists are sorted by their name or ID. A *Host, *Upstream or *Certificate that did not change from one
// build to the next keeps its pointer, so that encoders can cache their output by pointer.
package model

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"headgate/gateway/bgpconfig"
	"headgate/gateway/pki"
	"headgate/internal/sorted"
)

// Model is one complete, servable configuration.
type Model struct {
	Settings     Settings
	Listeners    []Listener
	Hosts        []*Host
	Upstreams    sorted.List[*Upstream]
	Certificates []*Certificate
	Identities   []*Identity
	FastCGI      []*FastCGI
	// Clients are the IP allow-lists that routes reference, sorted by ID.
	Clients []*IPAllowList
	HostTLS HostTLS
	Shared  []*Shared `json:",omitempty"`
	// RouteTLSDependencies lacks those of listeners, streams and served certificates. The method TLSDependencies lists all.
	RouteTLSDependencies []*TLSDependency `json:"-"`
	// LoginDomains are the sorted domains for which a login sets its session cookie. Browsers send that cookie to every host in such a domain,
	// so the proxy must hide it from the backends of those hosts.
	LoginDomains []HostName `json:",omitempty"`
	// Streams are the TCP, UDP and TLS ports that are forwarded without HTTP. They are sorted by address, transport and server name.
	Streams []*Stream `json:",omitempty"`
	// Gateways is nil if there is no Gateway. It keeps its pointer as long as it is unchanged.
	Gateways         *Gateways        `json:",omitempty"`
	ServiceAddresses []ServiceAddress `json:",omitempty"`
	// BGPPeering holds the BGP sessions and announcements that are taken over from MetalLB's objects. It may hold passwords.
	BGPPeering bgpconfig.Plan `json:"-"`
	// Profiles lists the distinct profiles of all routes, except Settings.DefaultProfile, sorted by name. If it is nil, the list has not
	// been computed, and must be derived from the routes.
	Profiles []Profile
}

// Settings hold for the whole proxy.
type Settings struct {
	// WorkerProcesses is the number of nginx workers; 0 means one per CPU core ("auto").
	WorkerProcesses   int `json:"WorkerProcesses"`
	WorkerConnections int `json:"WorkerConnections"`
	// StateMemoryBytes is the size of the shared dict for pushed state.
	StateMemoryBytes int64 `json:"StateMemoryBytes"`
	// BodySpaceBytes is how much disk request bodies may take together; 0 sets no bound.
	BodySpaceBytes int64 `json:"BodySpaceBytes"`
	// CacheSpaceBytes is how much disk the response cache may take; 0 means 4 GiB.
	CacheSpaceBytes int64 `json:"CacheSpaceBytes,omitzero"`
	// TrustedProxies are the networks whose X-Forwarded-* headers are trusted. If it is empty, no client is trusted.
	TrustedProxies      []netip.Prefix `json:"TrustedProxies"`
	UseForwardedHeaders bool           `json:"UseForwardedHeaders"`
	HSTS                HSTS           `json:"HSTS"`
	// ClientBodyTimeout is the longest pause that a client may make while sending a body; 0 means 60 s.
	ClientBodyTimeout time.Duration `json:"ClientBodyTimeout"`
	// RedirectPort is the public HTTPS port. It is reported to backends, and appears in redirects unless it is 443.
	// 0 means the listener's port.
	RedirectPort uint16 `json:"RedirectPort"`
	// HTTPPort is the public HTTP port. 0 means the listener's port.
	HTTPPort              uint16   `json:"HTTPPort"`
	NoTLSRedirectPrefixes []string `json:"NoTLSRedirectPrefixes"`
	// GuardLoosePaths keeps "/Admin" and "/admin/" from bypassing the checks of "/admin", for backends that treat these paths as equal.
	GuardLoosePaths bool `json:"GuardLoosePaths,omitempty"`
	// GuardSameService does that only between rules for the same Service. It has no effect beside GuardLoosePaths.
	GuardSameService bool `json:"GuardSameService,omitempty"`
	// HealthPath makes the proxy answer /.headgate/health itself.
	HealthPath bool `json:"HealthPath,omitempty"`
	// DefaultCertificate is served for names without their own certificate. "" means a generated certificate.
	DefaultCertificate CertificateID `json:"DefaultCertificate"`
	Classes            Classes       `json:"Classes,omitempty"`
	// ReservedHost is the hostname of headgate's dashboard, or "" for none. Only routes in the namespace ReservedFor may serve it, even if
	// another namespace has a matching wildcard.
	ReservedHost HostName `json:"ReservedHost,omitempty"`
	ReservedFor  string   `json:"ReservedFor,omitempty"`
	// DefaultProfile applies to routes without special proxy settings. Its directives are written directly into "location /".
	DefaultProfile Profile `json:"DefaultProfile"`
	// HTTP holds the settings for nginx's http block. nil means DefaultHTTP.
	HTTP  *HTTPSettings `json:"HTTP,omitempty"`
	Rules *GlobalRules  `json:"Rules,omitempty"`
	// RequestMetrics makes the proxy count requests. It adds a Lua phase (log_by_lua) to every request.
	RequestMetrics bool    `json:"RequestMetrics"`
	Tracing        Tracing `json:"Tracing"`
	// ACME makes the proxy respond to HTTP-01 challenges. ACMEByTLS makes it hand TLS-ALPN-01 connections to the daemon.
	ACME      bool `json:"ACME,omitzero"`
	ACMEByTLS bool `json:"ACMEByTLS,omitzero"`
	// StrictAnswers rejects unexpected 1xx responses and non-HTTP responses from backends. nginx would pass those on as raw bytes, and
	// the client could not tell where the response ends. The setting adds a Lua phase (header_filter_by_lua) to every response.
	StrictAnswers bool `json:"StrictAnswers"`
}

// NeedsLogPhase reports whether Lua must run at the end of each request, for metrics, tracing, load balancing or health checks.
// The phase is written into nginx.conf, so a change of the result reloads nginx. Editing a Gateway API route must never cause a reload.
// The phase is therefore always on if there is a Gateway, whether its routes need it or not.
func (m *Model) NeedsLogPhase() bool {
	observesRequests := m.Settings.RequestMetrics || m.Settings.Tracing.Enabled
	return observesRequests || m.Gateways != nil || m.Upstreams.ContainsFunc((*Upstream).NeedsLogPhase)
}

// HSTS configures the Strict-Transport-Security header (RFC 6797) in the HTTPS responses of hosts that have Host.HSTS set.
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
	// ProxyProtocol expects a PROXY protocol header on each TCP connection. Its client IP is used only if it comes from a trusted proxy.
	ProxyProtocol bool `json:"ProxyProtocol,omitempty"`
	// OpenedBy is "" for a listener from headgate.yaml. headgate also opens a listener when a Gateway asks for a new port, and that listener
	// serves only Gateways. OpenedBy is then the namespace of the first Gateway that asked for the port.
	OpenedBy string `json:"OpenedBy,omitempty"`
}

// HostName is a lower-case DNS name, a one-label wildcard such as "*.example.org", or "" for the catch-all host.
// Create it with ParseHostName.
type HostName string

// Host is everything served for one host name.
type Host struct {
	Name HostName
	// Listener is set for a Gateway API host, and names the Gateway's listener, not one of Model.Listeners. The routes of such a host match as
	// the Gateway API specifies. Other hosts match as in ingress-nginx.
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
	// Regex is true if the host has paths that are regular expressions. Such a host can still have exact and prefix routes.
	//
	// This differs from ingress-nginx, where the annotation use-regex on one Ingress turns all paths of the host into regexes. In headgate,
	// the paths of older Ingresses can keep their type, so that a new Ingress does not take their requests.
	Regex bool
	// Routes are sorted by precedence, and the first match wins. For Ingresses, exact paths come first, then prefixes from long to short.
	// Regexes follow ingress-nginx's order, with longer patterns first. A Gateway API host uses the precedence of Gateway API.
	Routes []*Route
	// Rest handles the requests that match no route, and may be nil. It has no backend, so a request gets 404 unless a filter responds.
	Rest *Route `json:",omitempty"`
}

// PathType says how PathMatch.Value is compared with the normalised request path.
type PathType string

// The path types. PathPrefix compares whole path elements: /a matches /a, /a/ and /a/b, but not /ab. PathRegex is a PCRE. On a host of
// Ingresses, it is anchored at the start and ignores case. On a Gateway API host, it is case-sensitive and must match the whole path.
const (
	PathExact  PathType = "exact"
	PathPrefix PathType = "prefix"
	PathRegex  PathType = "regex"
)

// PathMatch is a condition on the path. Value may contain any byte, because it is never written into nginx.conf.
type PathMatch struct {
	Type  PathType
	Value string
	// The field Under is the literal start of a regex, in lower case: "/shop/" for "/shop/[0-9]+". It is "" for other path types.
	//
	// The literal start decides between the regex and a prefix route that matches too: the regex wins over any prefix that is shorter than
	// its literal start. This holds for the request paths that begin with the literal start. For that test, a trailing "/" is optional, so
	// the path /shop counts as beginning with "/shop/".
	Under string
}

// Match is the condition of a route. Compare two with Equal.
type Match struct {
	Path PathMatch
	When *Conditions `json:",omitempty"`
	// Vague marks the placeholder for a rule whose match is invalid, such as the regex "/admin/(". The placeholder rejects every request
	// that the rule may have meant, so that no public route gets it. It never overrides a route of another namespace.
	Vague bool `json:",omitzero"`
	Tier  Tier `json:",omitzero"`
}

// Tier orders the Gateway API routes that a listener narrows to one hostname: a lower tier goes first, whatever its paths are. It counts
// how much wider the route's own hostname is. On a listener for a.example.com, that name has tier 0, *.example.com has 1, *.com has 2, and
// a route without hostnames has 3.
type Tier uint8

// Route sends matching requests through its filters to its backends. "Not pushed" below means that nginx never receives the field.
type Route struct {
	Match   Match
	Variant Variant `json:",omitzero"`
	// Rule is the number of the rule in its HTTPRoute or GRPCRoute, starting at 1. It is only for display, and is not pushed.
	Rule uint16 `json:",omitzero"`
	// Invalid changes the status of a route that cannot be served from the usual 503 to 500. The Gateway API demands 500 if a backend or
	// filter of the rule does not exist.
	Invalid     bool `json:",omitzero"`
	NoAccessLog bool
	// MustBuffer is set if a user has asked for request buffering. A body that does not fit on the disk is then refused, not streamed.
	MustBuffer bool `json:",omitzero"`
	// FixedTimeout is set if a user has chosen the read timeout of a Gateway API route. Without it, the proxy extends that timeout to an hour
	// for a response that has no Content-Length, because that may be a stream such as server-sent events.
	FixedTimeout bool `json:",omitzero"`
	Inline       []Inline
	// Filters run only if Profile.Steps is set, which adds the Lua phases for them to the route's nginx location.
	Filters []Filter
	// Backends share the requests by weight. If there are none, requests get 503, unless a filter redirects every client.
	Backends []Backend
	// Unavailable says why the route cannot be served, for example because its object is invalid. If it is not "", all requests get 503.
	// The text is never sent to the client.
	Unavailable string
	Timeouts    Timeouts
	Retry       Retry
	// MaxBodyBytes caps the request body (413 above); 0 means no limit.
	MaxBodyBytes int64
	Profile      Profile
	// CookiePath is the path of the rule. It becomes the Path of a sticky cookie, unless the upstream sets its own. "" means "/".
	CookiePath string
	// PeerHost is the Host header for the backend, validated by ParsePeerHost. It may contain "$host". nginx sends it only if the route's
	// Profile has its flag PeerHost set too.
	PeerHost string
	// Trace is nil if the route follows Settings.Tracing.
	Trace *RouteTrace `json:",omitempty"`
	// Clients references the route's IP allow-list. "" allows all clients.
	Clients IPAllowListID
	Source  Source
	// Policies lists the route's EdgePolicies as "namespace/name", the most specific last, even if the route is unavailable.
	// The list is only for display, and is not pushed.
	Policies []string `json:",omitempty"`
	// Yields lists the path prefixes for which this route gives way to other namespaces, because a policy has delegated the prefixes to
	// them.
	Yields *Prefixes `json:",omitempty"`
	// Closings describe requests that the route must reject, because they belong to a protected rule that is not served.
	Closings []Closing `json:",omitempty"`
	// ForeignHosts is set only on the catch-all host of Ingresses. It has an element for each policy that withholds hostnames from the route.
	ForeignHosts []ForeignHosts `json:",omitempty"`

	// The remaining fields are not pushed. The daemon uses them to compare the access control of routes.

	// Checks is a fingerprint of the access control in the newest version of the object, or "" if it has none.
	Checks string `json:"-"`
	// Withdrawn is set if an edit has removed the route, but the route is still served because that edit is invalid.
	Withdrawn bool `json:"-"`
	// SkipsLogin is set if the object requires a login, but the setting noAuthLocations exempts this route's path from that login.
	SkipsLogin bool `json:"-"`
	// Specificity ranks the matches of Gateway API rules within a tier. The greater value wins.
	Specificity uint32 `json:"-"`
	// IntendedServices lists the Services of a Gateway API rule that cannot be served, as "namespace/name" and separated by spaces.
	IntendedServices string `json:"-"`
}

// HostOfRequest is a placeholder in Route.PeerHost. The proxy replaces it with the client's hostname, in lower case and without a port.
const HostOfRequest = "$host"

// Source names the Kubernetes object and Service of a route, for metrics, logs and `headgate explain`.
type Source struct {
	Kind      string `json:"Kind"`
	Namespace string `json:"Namespace"`
	Name      string `json:"Name"`
	Service   string `json:"Service"` // "namespace/name" if it is in another namespace
	Port      string `json:"Port"`
}

func (s Source) ServiceName() (namespace, name string) {
	if namespace, name, inOtherNamespace := strings.Cut(s.Service, "/"); inOtherNamespace {
		return namespace, name
	}
	return s.Namespace, s.Service
}

// Backend is a weighted reference to an upstream.
type Backend struct {
	Upstream UpstreamID
	Weight   uint32 // 0 gets nothing
}

// Timeouts apply to the connection to the backend. Zero means the default: 5 s to connect, and 60 s to send or read.
type Timeouts struct {
	Connect time.Duration `json:"Connect"`
	Send    time.Duration `json:"Send"`
	Read    time.Duration `json:"Read"`
}

// Retry limits how often a failed request is sent to another endpoint, as nginx's proxy_next_upstream does. Which failures cause a retry
// is set in Profile.RetryOn.
type Retry struct {
	Tries int `json:"Tries"` // attempts in all, ≥ 1
	// Total bounds the time in which further attempts begin (proxy_next_upstream_timeout); 0 means no limit.
	Total time.Duration `json:"Total"`
	// NonIdempotent allows a retry of POST, LOCK and PATCH after something was sent.
	NonIdempotent bool `json:"NonIdempotent"`
}

// Inline is a simple action that the router applies itself, without an extra nginx location. RedirectHTTPS and RewritePath implement it.
type Inline interface{ inline() }

// RedirectHTTPS answers a request of scheme http with a redirect to https on the same host and URI.
type RedirectHTTPS struct {
	Status int // 308
	// KeepTrailingSlash is ingress-nginx's preserve-trailing-slash.
	KeepTrailingSlash bool
	WithPort          bool
}

// RewritePath replaces the path with the concatenated Parts before proxying. A "?" in a literal part starts the query.
type RewritePath struct {
	// Origin, such as "https://shop.example", turns the rewrite into a 302 redirect to that site. Parts then form the path of the new URL.
	Origin string
	Parts  []RewritePart
}

// RewritePart is either literal text, with Group 0, or a capture group from 1 to 9.
type RewritePart struct {
	Literal string
	Group   int
}

func (r *Route) RespondsItself() bool {
	redirectsToOrigin := func(f Inline) bool {
		rewrite, ok := f.(RewritePath)
		return ok && rewrite.Origin != ""
	}
	return slices.ContainsFunc(r.Filters, respondsToAllRequests) || slices.ContainsFunc(r.Inline, redirectsToOrigin)
}

func (RedirectHTTPS) inline() {}
func (RewritePath) inline()   {}

// CertificateID names a certificate: "namespace/secret".
type CertificateID string

// Certificate is a chain and its key, checked to fit together.
type Certificate struct {
	ID        CertificateID
	Chain     [][]byte // DER, leaf first
	Key       Secret   // PKCS#8 DER
	NotAfter  time.Time
	NotBefore time.Time
	// Intermediates is nil unless one of them expires before the leaf.
	Intermediates []pki.Intermediate `json:"-"`
	// Keep is set if the newest version of the Secret is invalid. The proxy then keeps its current certificate for this ID,
	// or serves the default certificate if it has none. Chain and Key are empty.
	Keep bool
}

// Secret is a sensitive value; printing it in any way gives "[redacted]".
type Secret []byte

func (Secret) String() string { return "[redacted]" }

func (Secret) GoString() string { return "[redacted]" }

func (Secret) MarshalJSON() ([]byte, error) { return []byte(`"[redacted]"`), nil }
