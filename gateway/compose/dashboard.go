package compose

import (
	"fmt"
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Dashboard lets one namespace publish the daemon's own dashboard. The zero value publishes nothing.
type Dashboard struct {
	// Service has Address as its only peer, although that is a loopback address.
	Service snapshot.Key
	// Address is the zero value unless the daemon listens there: another program's port must not be published.
	Address netip.AddrPort
	// Host is reserved for the namespace of Service. A path on it would receive the credentials of the dashboard's users.
	Host model.HostName
}

func (u *upstreamBuild) fromDashboard() {
	if address := u.options.Dashboard.Address; address.IsValid() {
		u.addPeer(model.Peer{Address: address, Weight: 1})
	}
}

// refuses reports whether v, which may be nil, asks for the reserved host from another namespace.
func (d Dashboard) refuses(v *version) bool {
	return d.Host != "" && v != nil && v.Meta.Namespace != d.Service.Namespace && slices.ContainsFunc(v.Hosts, func(h claim.Host) bool {
		name, _ := h.Name.Split()
		return name == d.Host
	})
}

func (d Dashboard) conflict(v *version) problem.Problem {
	return v.Problem("", problem.HostConflict, fmt.Sprintf(
		"host %q is reserved for the dashboard of the gateway, so the %s is not served; write another host", d.Host, v.Kind))
}
