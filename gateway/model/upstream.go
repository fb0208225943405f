package model

import (
	"net/netip"
	"reflect"
	"time"

	"headgate/internal/sorted"
)

// Upstream holds the endpoints (peers) of one Service port, and the settings for balancing requests among them.
// The zero value of a setting means the default that its type documents.
type Upstream struct {
	ID        UpstreamID
	Algorithm Algorithm
	// Hash lists the parts that ConsistentHash joins into its key. If all of them are empty for a request, a random peer is chosen.
	Hash []HashPart
	// Subset, when > 0, makes ConsistentHash choose a group of that many peers and then one of them at random.
	Subset int
	// SameEndpoints turns on compatibility with ingress-nginx: a given hash key or sticky cookie selects the same pod in both proxies.
	// During a migration, a client thus keeps its pod, whichever proxy it reaches.
	SameEndpoints bool `json:",omitzero"`
	// Cookie enables sticky sessions by cookie, unless it is nil. It takes precedence over Algorithm.
	Cookie *Cookie
	// ClientIP is the timeout of a Service with "sessionAffinity: ClientIP". A client IP stays with its peer until it has been idle for
	// this long. 0 means no such affinity. Cookie takes precedence.
	ClientIP time.Duration
	Limits   Limits
	Ejection Ejection
	Budget   RetryBudget
	UpstreamOptions
	Check *HealthCheck // active health checks, run by the daemon; nil: none
	Peers []Peer       // sorted by address; empty: 503
	// Reserve is set if requests go to the Service's ClusterIP, and the pods are only a fallback. Peers then lists the ClusterIP, and lists
	// the pods as Draining. Normally the proxy never takes the only non-draining peer out of load balancing. With this flag it does so after
	// a few failures, and the pods take over.
	Reserve bool
	// Outside is set if some peers may be outside the cluster, as with an ExternalName Service. Such a peer could send the request back
	// to this gateway, so the proxy adds a CDN-Loop header to detect that.
	Outside bool

	// The next three fields concern NodePorts. If the gateway cannot reach the pods' own addresses, the peers are the Service's
	// NodePorts on the nodes, such as 192.0.2.5:30080.

	// Reconnect is a short connect timeout, or 0 for none. A node may hand a connection to a dead pod, and then sends every retransmitted SYN
	// to that same pod. A new connection can reach another pod. So after this time, the proxy connects again, through the same NodePort if
	// there is no other peer. The first few reconnects do not count as retries.
	Reconnect time.Duration
	// Pods maps a NodePort to the pod behind it, if there is only one: 192.0.2.5:30080 to 10.244.1.7:8080. Sticky sessions are tied to
	// the pod's address. So they survive when the gateway later reaches that pod directly.
	Pods map[netip.AddrPort]netip.AddrPort `json:",omitempty"`
	// NodePorts is only for UDP, and maps a pod to the NodePort on its node: 10.244.1.7:53 to 192.0.2.5:30053. The gateway may first reach a
	// pod through the NodePort, and later directly. This map lets it keep the flows that began through the NodePort.
	NodePorts map[netip.AddrPort]netip.AddrPort `json:",omitempty"`

	// Listed is only for TCP that the kernel forwards, and is sorted. It has the addresses of all endpoints, whatever their conditions, their
	// nodes' NodePorts, and the cluster IP. An open connection to one of them still leads to this Service.
	Listed []netip.AddrPort `json:",omitempty"`

	// Clusters is nil unless the peers may come from several clusters.
	Clusters *Clusters `json:",omitempty"`
}

// UpstreamOptions are the settings that pass unchanged from annotations to an upstream. A zero field is not set.
// Each field needs omitzero, because the JSON is hashed into the names of upstreams, which must survive an upgrade.
type UpstreamOptions struct {
	// SlowStart is the time in which a new or recovered peer ramps up to its full share.
	SlowStart time.Duration `json:"SlowStart,omitzero"`
}

// With returns o, overridden by the fields that are set in override.
func (o UpstreamOptions) With(override *UpstreamOptions) UpstreamOptions {
	to, from := reflect.ValueOf(&o).Elem(), reflect.ValueOf(override).Elem()
	for i := range from.NumField() {
		if !from.Field(i).IsZero() {
			to.Field(i).Set(from.Field(i))
		}
	}
	return o
}

// NeedsLogPhase reports whether the proxy must see the end of each request. It must not depend on Peers, or scaling would reload nginx.
func (u *Upstream) NeedsLogPhase() bool {
	measuresLoad := u.Algorithm != RoundRobin && u.Algorithm != Random && u.Algorithm != ConsistentHash
	hasLimits := u.Limits != (Limits{})
	countsFailures := !u.Ejection.Off
	return measuresLoad || hasLimits || countsFailures
}

// Algorithm is how a peer is picked.
type Algorithm string

// The algorithms. The zero value means Adaptive.
const (
	Adaptive         Algorithm = "adaptive"    // round robin, in which a peer that is behind with its requests gives its turn away
	RoundRobin       Algorithm = "round_robin" // smooth and weighted
	LeastConnections Algorithm = "least_conn"  // the fewest requests in flight, relative to the peer's weight
	PowerOfTwo       Algorithm = "p2c"         // the less loaded of two random peers
	EWMA             Algorithm = "ewma"        // the faster of two random peers, by a moving average of response times over 10 s
	Random           Algorithm = "random"
	ConsistentHash   Algorithm = "chash"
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
	// Persistent keeps a session on its peer for as long as that peer exists. If it is false ("balanced" mode), the cookie holds a random
	// key for a consistent hash, so some sessions move when peers are added.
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
	// Mark is set for the upstream of a canary Ingress, which uses the same cookie name as the main upstream. The canary's cookie values
	// begin with these hex digits, so that the proxy can tell to which of the two a session belongs.
	Mark string `json:"Mark,omitzero"`
	// Port is the name of the backend's port, such as "http", if the Ingress refers to the port by name. It is "" if the Ingress gives the
	// number. ingress-nginx's cookie values depend on that choice, so headgate needs it to produce the same values.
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
	// CancelAbandoned ends a request when its client leaves. Otherwise it counts against the limits until the peer responds.
	CancelAbandoned bool `json:"CancelAbandoned,omitzero"`
	// FairQueue lets the waiting clients take turns. Otherwise their requests are served in order of arrival.
	FairQueue bool `json:"FairQueue,omitzero"`
}

// Ejection configures passive health checks: a peer that fails repeatedly gets no requests for a while.
// If more than half of the peers would be ejected, all peers are used again (panic mode).
type Ejection struct {
	Off bool `json:"Off"`
	// Failures is the number of consecutive failures that eject a peer; 0 means 3. Connect errors, timeouts and Statuses count.
	Failures uint16 `json:"Failures"`
	// Base is the duration of the first ejection; 0 means 5 s. The duration doubles with each further ejection, and gets some jitter.
	// Max limits the doubling; 0 means 300 s.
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
	Unlimited    bool   `json:"Unlimited"`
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
	// Draining is set for a pod that is terminating but still serving: it keeps sticky sessions and is used
	// for new requests only when no other peer is left.
	Draining bool
	// Down is set if the peer fails the active health check. It then gets no requests while another peer is up.
	// With Upstream.Clusters, Down is also set for the peers of a cluster that this host cannot reach.
	Down bool
	// Cluster says which cluster the peer is in, as an index into Upstream.Clusters.Shares. With several clusters, the proxy first picks
	// a cluster, and then one of its peers by Weight.
	Cluster uint8 `json:",omitzero"`
}

func (id UpstreamID) SortKey() sorted.Key { return sorted.Key{Name: string(id)} }

func (u *Upstream) SortKey() sorted.Key { return u.ID.SortKey() }
