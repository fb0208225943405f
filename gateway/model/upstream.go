package model

import (
	"net/netip"
	"strings"
	"time"

	"headgate/internal/sorted"
)

// UpstreamID names an upstream as "namespace/service/port". Two Ingresses may balance the same Service differently,
// so an upstream with non-default settings also has "#" and a hash of those settings.
type UpstreamID string

// Compare orders IDs as texts.
func (id UpstreamID) Compare(o UpstreamID) int { return strings.Compare(string(id), string(o)) }

// Upstream holds the endpoints (peers) of one Service port, and the settings for balancing requests among them.
// The zero value of a setting means the default that its type documents.
type Upstream struct {
	ID        UpstreamID
	Algorithm Algorithm
	// Hash lists the parts that ConsistentHash joins into its key. If all of them are empty for a request, a random peer is chosen.
	Hash []HashPart
	// Subset, when > 0, makes ConsistentHash choose a group of that many peers and then one of them at random.
	Subset int
	// SameEndpoints makes ConsistentHash pick the peers that ingress-nginx picks, and writes Cookie as ingress-nginx reads it.
	SameEndpoints bool `json:",omitzero"`
	// Cookie enables sticky sessions by cookie, unless it is nil. It takes precedence over Algorithm.
	Cookie *Cookie
	// ClientIP enables sticky sessions by client IP, and is their idle timeout (the Service's sessionAffinity). 0 disables them.
	// Cookie takes precedence.
	ClientIP  time.Duration
	Limits    Limits
	Ejection  Ejection
	Budget    RetryBudget
	SlowStart time.Duration // the time in which a new or recovered peer ramps up to its full share; 0 means at once
	Check     *HealthCheck  // active health checks, run by the daemon; nil: none
	Peers     []Peer        // sorted by address; empty: 503
	// Reserve is set if the draining peers are fallbacks for a single regular peer that may be unreachable.
	// That peer can then be ejected after a few failures, even though it is the only regular peer.
	Reserve bool
	// Outside is set if some peers may not be pods, so that a request could loop back to the gateway.
	Outside bool
	// Reconnect, if it is positive, is a short connect timeout after which the proxy opens a new connection, to the same peer if there is
	// no other. Retransmitted SYNs would all reach the same dead pod. The first few reconnects do not count as retries.
	Reconnect time.Duration
	// Pods maps the address of a NodePort peer to the only pod behind it. Affinity uses the pod's address, so that sticky sessions survive
	// when headgate stops using the NodePort, for example after an overlapping cluster was removed.
	Pods map[netip.AddrPort]netip.AddrPort `json:",omitempty"`
	// NodePorts maps each directly reached pod of a UDP Service to the NodePort on its node. See Model.BypassedNodePorts.
	NodePorts map[netip.AddrPort]netip.AddrPort `json:",omitempty"`
	// Clusters is nil unless the peers may come from several clusters.
	Clusters *Clusters `json:",omitempty"`
}

// NeedsLogPhase reports whether Lua must run at the end of each request to balance this upstream.
func (u *Upstream) NeedsLogPhase() bool {
	measuresLoad := u.Algorithm == LeastConnections || u.Algorithm == PowerOfTwo || u.Algorithm == EWMA
	return measuresLoad || u.Limits != (Limits{}) || !u.Ejection.Off
}

// Algorithm is how a peer is picked.
type Algorithm string

// The algorithms. The zero value means RoundRobin.
const (
	RoundRobin       Algorithm = "round_robin" // smooth weighted round robin
	LeastConnections Algorithm = "least_conn"  // fewest requests in flight over weight
	PowerOfTwo       Algorithm = "p2c"         // the less loaded of two random ones
	EWMA             Algorithm = "ewma"        // the faster of two random ones, by decayed response time (10 s)
	Random           Algorithm = "random"      // weighted random
	ConsistentHash   Algorithm = "chash"       // by Upstream.Hash
)

// HashPart is one part of a hash key: either a literal, or a value from the request.
type HashPart struct {
	Kind HashKind `json:"Kind"`
	Name string   `json:"Name"` // of the variable (without "$"), header (lower case), cookie or argument; or the literal itself
}

// HashKind says where the value of a HashPart comes from.
type HashKind string

// The kinds. HashVariable names one of a fixed list of nginx's variables.
const (
	HashLiteral  HashKind = "literal"
	HashVariable HashKind = "variable"
	HashHeader   HashKind = "header"
	HashCookie   HashKind = "cookie"
	HashArgument HashKind = "argument"
)

// Cookie configures a sticky session cookie that works as in ingress-nginx.
type Cookie struct {
	Name string `json:"Name"` // a token (RFC 6265 section 4.1.1); "" means INGRESSCOOKIE
	// Persistent never moves a session while its peer is there; otherwise (balanced) the cookie holds a
	// random key of a consistent hash, and new peers take their share of the sessions.
	Persistent bool `json:"Persistent"`
	// Key is the secret for the hash that identifies a peer in a persistent cookie without revealing its address.
	// All gateway hosts must use the same key. "" means the upstream's ID, which can be guessed.
	Key    string `json:"Key"`
	Path   string `json:"Path"`   // "" means Route.CookiePath
	Domain string `json:"Domain"` // "" leaves it out
	// Expires and MaxAge are whole seconds; 0 leaves the attribute out.
	Expires  time.Duration `json:"Expires"`
	MaxAge   time.Duration `json:"MaxAge"`
	SameSite SameSite      `json:"SameSite"`
	// ConditionalSameSiteNone leaves SameSite=None out for clients that misread it.
	ConditionalSameSiteNone bool `json:"ConditionalSameSiteNone"`
	// If Secure is nil, the attribute is set whenever the request came over HTTPS.
	Secure *bool `json:"Secure"`
	// ChangeOnFailure moves the session to another peer when its original peer fails.
	ChangeOnFailure bool `json:"ChangeOnFailure"`
	// Mark is a hex prefix for the cookie values of a canary, which uses the same cookie name as its main upstream.
	Mark string `json:"Mark,omitzero"`
	// Port is the port of the backend as the Ingress writes it, if that is not the number in the UpstreamID. The cookies of
	// ingress-nginx depend on it.
	Port string `json:"Port,omitzero"`
}

// SameSite is the attribute of a cookie; "" leaves it out.
type SameSite string

// The values of SameSite.
const (
	SameSiteNone   SameSite = "None"
	SameSiteLax    SameSite = "Lax"
	SameSiteStrict SameSite = "Strict"
)

// Limits are concurrency limits. 0 means no limit.
type Limits struct {
	// PeerRequests bounds the requests in flight to one peer, over all workers of this proxy.
	PeerRequests uint32 `json:"PeerRequests"`
	// Queue is how many requests, across all workers, may wait for a peer with a free slot. With 0, such a request gets 503 at once.
	Queue uint32 `json:"Queue"`
	// QueueTimeout is the longest time that a request waits in the queue; 0 means 1 s.
	QueueTimeout time.Duration `json:"QueueTimeout"`
	// Requests bounds the requests in flight to the whole upstream (circuit breaker): those above get 503.
	Requests uint32 `json:"Requests"`
}

// Ejection configures passive health checks: a peer that fails repeatedly gets no requests for a while.
// If more than half of the peers would be ejected, all peers are used again (panic mode).
type Ejection struct {
	// Off disables ejection.
	Off bool `json:"Off"`
	// Failures is the number of consecutive failures that eject a peer; 0 means 3. Connect errors, timeouts and Statuses count.
	Failures uint16 `json:"Failures"`
	// Base is the first back-off, doubled with each ejection, up to Max, with jitter; 0 means 5 s and 300 s.
	Base time.Duration `json:"Base"`
	Max  time.Duration `json:"Max"`
	// Statuses are the sorted response codes (400–599) that count as failures. By default there are none.
	Statuses []uint16 `json:"Statuses"`
}

// RetryBudget bounds retries to a share of the requests, so that they cannot multiply an overload.
type RetryBudget struct {
	Percent uint8 `json:"Percent"` // 1–100; 0 means 20
	// MinPerSecond retries are always allowed; 0 means 3.
	MinPerSecond uint16 `json:"MinPerSecond"`
	// Unlimited turns the budget off.
	Unlimited bool `json:"Unlimited"`
}

// HealthCheck configures active health checks of each peer. A zero field means the default in brackets.
type HealthCheck struct {
	Protocol Protocol      `json:"Protocol"`      // ProtocolHTTP, ProtocolHTTPS (not verified) or ProtocolTCP
	Port     uint16        `json:"Port,omitzero"` // [the peer's port]
	Path     string        `json:"Path"`          // for HTTP ["/"]
	Host     string        `json:"Host"`          // Host header of HTTP [the address]
	Interval time.Duration `json:"Interval"`      // 1 s to 1 h [10 s]
	Timeout  time.Duration `json:"Timeout"`       // 50 ms to Interval [1 s]
	Rise     uint8         `json:"Rise"`          // successes that bring a peer back [2]
	Fall     uint8         `json:"Fall"`          // failures that take it out [3]
	Statuses []StatusRange `json:"Statuses"`      // the HTTP statuses that mean healthy [200–399]
}

// StatusRange is a range of HTTP statuses, both ends included.
type StatusRange struct {
	From uint16 `json:"From"`
	To   uint16 `json:"To"`
}

// Peer is one address of an upstream.
type Peer struct {
	Address netip.AddrPort
	Weight  uint16 // ≥ 1
	// Draining is an endpoint that is serving and terminating: it keeps sticky sessions and is used
	// for new requests only when no other peer is left.
	Draining bool
	// Down is the verdict of the active health check: no requests while another peer is up. With Upstream.Clusters, it is also set for the
	// peers of a cluster that this host cannot reach.
	Down bool
	// Cluster is an index into Upstream.Clusters.Shares. Weight then only compares the peers of one cluster.
	Cluster uint8 `json:",omitzero"`
}

// SortKey returns the key under which Model.Upstreams has the upstream.
func (id UpstreamID) SortKey() sorted.Key { return sorted.Key{Name: string(id)} }

// SortKey implements sorted.Element.
func (u *Upstream) SortKey() sorted.Key { return u.ID.SortKey() }
