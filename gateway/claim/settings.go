package claim

import (
	"time"

	"headgate/gateway/model"
)

// Settings say how the requests of a path are sent to its backend. The zero value leaves everything to the configuration.
type Settings struct {
	NoAccessLog bool
	Trace       *model.RouteTrace
	// PeerHost is empty when it is not set.
	PeerHost PeerHost
	// FastCGIIndex is "" when it is not set.
	FastCGIIndex string
	// FastCGIParams names a ConfigMap of parameters.
	FastCGIParams Ref
	// Each of these is nil when nothing of it is set: most objects set nothing, and 10,000 are kept.
	Proxying  *Proxying
	Balancing *Balancing
	PeerTLS   *PeerTLS
	Delivery  *model.Delivery
	// Patient lets a peer be silent for as long as Delivery allows, or for ever.
	Patient bool
	// OwnBuffering and OwnBuffers are set if the object itself, and not a default of the configuration, has set
	// Proxying.RequestBuffering, and the buffers for responses. A policy replaces only a default.
	OwnBuffering, OwnBuffers bool
}

// Proxying is how one request is sent to a peer. The zero value of a field, or nil, means that it is not set.
type Proxying struct {
	Protocol            model.Protocol
	AutoHTTP            bool // see model.Profile
	Connect, Send, Read time.Duration
	RetryOn             model.RetryOn
	NonIdempotent       bool // said together with RetryOn
	Tries               int
	RetryTotal          *time.Duration
	Buffering           *bool
	RequestBuffering    *bool
	HTTP10              *bool
	BufferSize          uint16 // KiB
	Buffers             uint16
	BusyBuffers         uint16 // KiB
	MaxTempFile         int32  // MiB; -1 for none at all
	MaxBody             *int64 // bytes; 0 for no limit
	BodyBuffer          uint16 // KiB
}

// Balancing is how requests are shared among the peers of a service, and how these are watched. The zero value of
// a field, or nil, means that it is not set. A path sets the first block, a Service all but Hash and Cookie.
type Balancing struct {
	Algorithm       model.Algorithm  `json:"Algorithm,omitzero"`
	Hash            []model.HashPart `json:"Hash,omitzero"`
	HashSubset      bool             `json:"HashSubset,omitzero"`
	HashSubsetSize  int              `json:"HashSubsetSize,omitzero"`
	Affinity        bool             `json:"Affinity,omitzero"`
	Cookie          model.Cookie     `json:"Cookie,omitzero"`
	ServiceUpstream *bool            `json:"ServiceUpstream,omitzero"`

	Reach         model.ReachMode    `json:"Reach,omitzero"`
	Limits        model.Limits       `json:"Limits,omitzero"`
	Eject         *bool              `json:"Eject,omitzero"`
	EjectFailures uint16             `json:"EjectFailures,omitzero"`
	EjectStatuses []uint16           `json:"EjectStatuses,omitzero"`
	EjectTime     time.Duration      `json:"EjectTime,omitzero"`
	EjectMaxTime  time.Duration      `json:"EjectMaxTime,omitzero"`
	RetryBudget   model.RetryBudget  `json:"RetryBudget,omitzero"`
	SlowStart     time.Duration      `json:"SlowStart,omitzero"`
	Check         *model.HealthCheck `json:"Check,omitzero"`
	Stream        StreamOptions      `json:"Stream,omitzero"`
	Clusters      ClusterScope       `json:"Clusters,omitzero"`
}

// ClusterScope says which of several clusters may serve a Service.
type ClusterScope string

// The scopes.
const (
	AllClusters ClusterScope = "all"
	HomeCluster ClusterScope = "home"
)

// PeerTLS is how the proxy speaks TLS to peers. It counts only with a Secret, as in ingress-nginx.
type PeerTLS struct {
	SecretNamespace string // "" for the namespace of the claim
	Secret          string
	Verify          bool
	Depth           uint8          // 0: not set
	Name            model.HostName // "": not set
	ServerName      bool
	Protocols       []string
	Ciphers         string // passed model.ParseCiphers; "": not set
	// WithoutSecret makes the rest count even so. NameOfHost replaces Name with the host of each rule.
	WithoutSecret, NameOfHost bool
}

// Subset is the size of the groups of peers that a hash selects, or 0 without HashSubset.
func (b *Balancing) Subset() int {
	switch {
	case !b.HashSubset || len(b.Hash) == 0:
		return 0
	case b.HashSubsetSize > 0:
		return b.HashSubsetSize
	}
	return DefaultSubset
}

// DefaultSubset is the size of a group where HashSubsetSize is not set.
const DefaultSubset = 3
