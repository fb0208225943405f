package core

import (
	"fmt"
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Dashboard lets one namespace publish the daemon's own dashboard. The zero value publishes nothing.
type Dashboard struct {
	// Service has Address as its only peer, although that is a loopback address.
	Service snapshot.Key `json:"Service"`
	// Address is the zero value unless the daemon listens there: another program's port must not be published.
	Address netip.AddrPort `json:"Address"`
	// Host is reserved for the namespace of Service. A path on it would receive the credentials of the dashboard's users.
	Host model.HostName `json:"Host"`
}

// Refuses reports whether v, which may be nil, asks for the reserved host from another namespace.
func (d Dashboard) Refuses(v *versions.Version) bool {
	return v != nil && d.Excludes(v) && slices.ContainsFunc(v.Hosts, func(h claim.Host) bool { return h.Name == d.Host })
}

// Excludes reports whether a host is reserved, and the object is of another namespace.
func (d Dashboard) Excludes(v *versions.Version) bool {
	return d.Host != "" && v.Meta.Namespace != d.Service.Namespace
}

// Conflict is the problem of an object that asks for the reserved host.
func (d Dashboard) Conflict(v *versions.Version) problem.Problem {
	return v.Problem("", problem.HostConflict, fmt.Sprintf(
		"host %q is reserved for the dashboard of the gateway, so the %s is not served; write another host", d.Host, v.Kind))
}
