package snapshot

import (
	"slices"

	"headgate/internal/sorted"
)

// Kept is what the sources of claims store over a restart of the daemon. Lists are sorted by key. The field names are part of the
// format of last-good.json.
type Kept struct {
	// Ingresses are the versions that are served in place of a newer, broken one, or whose paths stay closed beside it.
	Ingresses []*Ingress `json:"Ingresses"`
	// Classless are the Ingresses without a class that stay served because they were before; nil if that was never recorded.
	Classless []Key `json:"Classless"`
	// PortMaps are the last good entries of tcp-services and udp-services.
	PortMaps []*ConfigMap `json:"PortMaps,omitempty"`
	// These routes are the last valid versions of those that are invalid now.
	HTTPRoutes []*HTTPRoute `json:"HTTPRoutes,omitempty"`
	GRPCRoutes []*GRPCRoute `json:"GRPCRoutes,omitempty"`
	TLSRoutes  []*TLSRoute  `json:"TLSRoutes,omitempty"`
	TCPRoutes  []*TCPRoute  `json:"TCPRoutes,omitempty"`
	UDPRoutes  []*UDPRoute  `json:"UDPRoutes,omitempty"`
	// EdgePolicies are the versions that are served in place of a newer, broken one.
	EdgePolicies []*EdgePolicy `json:"EdgePolicies,omitempty"`
}

// Equal reports whether both hold the same keys and pointers.
func (k Kept) Equal(o Kept) bool {
	return (k.Classless == nil) == (o.Classless == nil) && sorted.EqualSlices(k.Classless, o.Classless) &&
		slices.Equal(k.Ingresses, o.Ingresses) &&
		slices.Equal(k.PortMaps, o.PortMaps) && slices.Equal(k.HTTPRoutes, o.HTTPRoutes) && slices.Equal(k.GRPCRoutes, o.GRPCRoutes) &&
		slices.Equal(k.TLSRoutes, o.TLSRoutes) && slices.Equal(k.TCPRoutes, o.TCPRoutes) && slices.Equal(k.UDPRoutes, o.UDPRoutes) &&
		slices.Equal(k.EdgePolicies, o.EdgePolicies)
}
