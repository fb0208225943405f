package claim

import (
	"net/netip"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// Stream asks for the TCP connections or UDP datagrams of a port to be sent to a backend.
//
// The field On says on which addresses the stream is served, and decides which other fields are used.
type Stream struct {
	// Field is the field path in the Kubernetes object, for error messages.
	Field     string
	On        StreamBinding
	Port      uint16 // not used with OnHTTPS
	Transport model.Transport
	// ServerName is the one SNI hostname that selects an OnHTTPS stream. An OnGateway stream uses the list ServerNames instead.
	ServerName model.HostName

	Backend Backend
	// Namespace is the namespace of the backend. "" means the namespace of the requesting object.
	Namespace string
	// Options are those that the requesting object sets. gateway/compose adds the options from the annotations of the backend's Service.
	Options StreamOptions
	// RequiresEndpoints keeps the port closed while the backend has no endpoints.
	RequiresEndpoints bool

	// With OnGateway, Listener is used instead of Port, and Backends instead of Backend.
	Listener model.ListenerID
	Backends []StreamBackend
	// ServerNames are the SNI hostnames that select an OnGateway stream on a TLS listener, sorted. They may contain wildcards.
	ServerNames []model.HostName
	// Tier applies only to the server name that equals the listener's hostname.
	Tier model.Tier
	// Policies are the EdgePolicies of the Gateway to which Listener belongs.
	Policies []PolicyRef
	// Class is an Ingress class that has IP addresses of its own. If it is set, an OnHTTPS or OnListeners stream is served only on those.
	Class model.ClassName
}

// StreamBackend is a backend that gets a weighted share of the connections. If it is invalid, that share is rejected.
type StreamBackend struct {
	Backend
	Field  string
	Weight uint32 // ≥ 1
	// TLS is nil if the gateway does not use TLS to the backend.
	TLS *model.BackendTLS
}

// StreamBinding says on which addresses a stream is served.
type StreamBinding uint8

// The values of StreamBinding.
const (
	OnAllocated StreamBinding = iota // the addresses that the object gets from an address pool, or those of the hosts
	OnListeners                      // the addresses of the proxy's listeners; used for the ports in a ConfigMap such as tcp-services
	OnHTTPS                          // the proxy's HTTPS listeners, selected by SNI; used for the TLS passthrough of Ingresses
	OnGateway                        // the addresses of a Gateway's listener
)

// StreamOptions say how the connections of a stream are forwarded.
type StreamOptions struct {
	AcceptProxy bool  `json:"AcceptProxy"` // expect a PROXY protocol header from the client
	SendProxy   uint8 `json:"SendProxy"`   // the PROXY protocol version to send to the backend; 0 for none
	Retry       bool  `json:"Retry"`       // try another endpoint if connecting fails
	AccessLog   bool  `json:"AccessLog"`
	// DirectReturn overrides the configuration's setting for direct server return.
	DirectReturn Choice `json:"DirectReturn,omitzero"`
}

// NeedStreamProcess reports whether the connections must pass through the headgate-stream process, instead of only through the kernel.
func (o StreamOptions) NeedStreamProcess() bool {
	return o.AcceptProxy || o.SendProxy != 0 || o.Retry || o.AccessLog
}

// Choice is an optional boolean. Unset means that the default applies.
type Choice uint8

// The choices.
const (
	Unset Choice = iota
	No
	Yes
)

// Addresses requests one IP address of each family (IPv4, IPv6) from the address pools.
type Addresses struct {
	AddressWish
	// Field is the field path of the request in the object, for error messages.
	Field string
	// Preferred applies only while the object has no address and Wanted is empty. If it is unavailable, any address will do.
	Preferred      []netip.Addr
	PreferredField string
	// HasInvalidRequest is set if the request is invalid. The object then keeps its current addresses, and gets no new ones.
	HasInvalidRequest bool
	// Families is never empty. With AnyFamily, an address of one of the families is enough.
	Families  []snapshot.Family
	AnyFamily bool
	// Restriction is the field path of an annotation that may keep the object private, or "".
	Restriction string
	// Labels are the object's labels, which the selectors of pools match against.
	Labels map[string]string
	// Status holds the addresses in the object's current status, even if another controller wrote them.
	Status snapshot.AddressStatus
}

// AddressWish narrows which addresses an object gets. With the zero value, any address will do.
type AddressWish struct {
	Wanted []netip.Addr // the specific addresses that the object asks for; at most one of each family
	Pool   string       // the name of the pool from which the addresses must come
	// SharingKey lets objects with the same key have the same address, on different ports.
	SharingKey string
}
