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
	return v != nil && d.excludes(v) && slices.ContainsFunc(v.Hosts, func(h claim.Host) bool { return h.Name == d.Host })
}

func (d Dashboard) excludes(v *version) bool {
	return d.Host != "" && v.Meta.Namespace != d.Service.Namespace
}

// keepFromRoute takes the reserved host out of the server names of another namespace's TLSRoute. If a wildcard covers the host, and
// nobody has it on that listener, refused is the name of a stream that must refuse it. For HTTP, lua/headgate/route/protection/reserved.lua does this.
func (s *streamBuild) keepFromRoute(e *entry, c *claim.Stream, names []model.HostName) (rest, refused []model.HostName) {
	d := s.options.Dashboard
	covers := func(pattern model.HostName) bool { return slices.Contains(names, pattern) }
	if !d.excludes(e.served) || !slices.ContainsFunc(slices.Collect(model.ServerNamePatterns(string(d.Host))), covers) {
		return names, nil
	}
	if covers(d.Host) {
		s.report(e, c, problem.HostConflict, "host %q is reserved for the dashboard of the gateway; write another host", d.Host)
	}
	rest = slices.DeleteFunc(slices.Clone(names), func(name model.HostName) bool { return name == d.Host })
	for other := range s.inputs.withStreams {
		if other.served != nil && !d.excludes(other.served) && slices.ContainsFunc(other.served.Streams, func(o claim.Stream) bool {
			return o.Listener == c.Listener && slices.Contains(o.ServerNames, d.Host)
		}) {
			return rest, nil
		}
	}
	return rest, []model.HostName{d.Host}
}

func (d Dashboard) conflict(v *version) problem.Problem {
	return v.Problem("", problem.HostConflict, fmt.Sprintf(
		"host %q is reserved for the dashboard of the gateway, so the %s is not served; write another host", d.Host, v.Kind))
}
