package rbac

import (
	"slices"

	"headgate/gateway/snapshot"
)

// ForEndpoints returns the options for a cluster that only adds endpoints to the routes of another one. headgate reads no Secret there,
// and writes nothing but companions.
func (o Options) ForEndpoints() Options {
	return Options{
		EndpointsOnly: true, Namespaces: o.Namespaces, Features: o.Features, Account: o.Account,
		Companions: o.Companions, LeaseNamespace: o.LeaseNamespace, LeaseName: o.LeaseName,
	}
}

// kinds returns the kinds that are watched.
func (o Options) kinds() []snapshot.Kind {
	return slices.DeleteFunc(snapshot.KindsFor(o.Features), func(kind snapshot.Kind) bool {
		locatesPods := kind.Feature == snapshot.NodeAddresses || kind.Feature == snapshot.PodBlocks
		return o.EndpointsOnly && !locatesPods && kind.Name != "Service" && kind.Name != "EndpointSlice"
	})
}
