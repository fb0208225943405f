package claim

import (
	"net/netip"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// Stream asks for the TCP connections or UDP datagrams of a port to be sent to a backend.
type Stream struct {
	// Field is the place in the object, for messages.
	Field     string
	On        Place
	Port      uint16 // not used with OnHTTPS
	Transport model.Transport
	// ServerName is set with OnHTTPS only.
	ServerName model.HostName

	Backend Backend
	// Namespace is that of the backend; "" means that of the claim.
	Namespace string
	// Options add to those of the backend's Service.
	Options StreamOptions
	// OnlyWithPeers keeps the port closed while the backend has no endpoints.
	OnlyWithPeers bool

	// With OnGateway, Listener stands in place of Port, and Backends in place of Backend.
	Listener model.ListenerID
	Backends []StreamBackend
	// ServerNames are for a TLS listener, and sorted. See model.ServerNamePatterns.
	ServerNames []model.HostName
	// Policies are those of the Gateway of Listener.
	Policies []PolicyRef
	// Class narrows OnHTTPS and OnListeners to the addresses of one Ingress class.
	Class model.ClassName
}

// StreamBackend asks for a share of the connections. That of an invalid backend is refused.
type StreamBackend struct {
	Backend
	Field  string
	Weight uint32 // ≥ 1
	// TLS is nil if the gateway speaks none to the peers.
	TLS *model.BackendTLS
}

// Place says on which addresses a stream is served.
type Place uint8

// The places.
const (
	OnAllocated Place = iota // those that Claim.Addresses gets
	OnListeners              // those of the proxy's listeners
	OnHTTPS                  // the https listeners themselves, by SNI; gateway/compose makes these from Listener.Passthrough
	OnGateway                // those of a listener of a Gateway
)

// StreamOptions say how the connections of a stream are carried. See model.Stream.
type StreamOptions struct {
	AcceptProxy bool  `json:"AcceptProxy"`
	SendProxy   uint8 `json:"SendProxy"`
	Retry       bool  `json:"Retry"`
	AccessLog   bool  `json:"AccessLog"`
	// DirectReturn overrides the configuration.
	DirectReturn Choice `json:"DirectReturn,omitzero"`
}

// NeedProcess reports whether a feature needs to see the bytes of a TCP connection.
func (o StreamOptions) NeedProcess() bool {
	return o.AcceptProxy || o.SendProxy != 0 || o.Retry || o.AccessLog
}

// Choice is what an object says about a setting that has a default.
type Choice uint8

// The choices.
const (
	Unsaid Choice = iota
	No
	Yes
)

// Addresses asks for one address of each family from the pools.
type Addresses struct {
	AddressWish
	// Field is where the object has its wish, for messages.
	Field string
	// Unreadable is set if the wish cannot be read: the object keeps what it has, and gets nothing new.
	Unreadable bool
	// Families are at least one. With AnyFamily, an address of one of them is enough.
	Families  []snapshot.Family
	AnyFamily bool
	// Labels are what pools select by.
	Labels map[string]string
	// Status is what the object's status says, whoever wrote it.
	Status snapshot.AddressStatus
}

// AddressWish narrows which addresses an object gets. The zero value takes any.
type AddressWish struct {
	Wanted []netip.Addr // at most one of each family
	Pool   string
	// SharingKey lets objects with the same key have the same address, on different ports.
	SharingKey string
}
