package routing

import (
	"fmt"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// setBackendHost sets the Host header for a route's backend from the upstream-vhost annotation, which may contain variables such as
// $host. It returns a reason if the route must return 503, and otherwise "".
func (h *Builder) namePeerHost(c *ClaimedPath, r *model.Route) string {
	if len(c.Path.Settings.PeerHost) == 0 {
		return ""
	}
	var name model.HostName
	if slices.ContainsFunc(c.Path.Settings.PeerHost, func(p claim.PeerHostPart) bool { return p.Field == claim.RequestHost }) {
		name = h.dialect.ServedName()
	}
	fields := map[claim.PeerHostField]string{
		claim.RequestHost: string(name), claim.RouteNamespace: r.Source.Namespace, claim.RouteName: r.Source.Name,
		claim.RouteService: r.Source.Service, claim.RoutePort: r.Source.Port,
	}
	value := func(f claim.PeerHostField) string { return fields[f] }
	// On a wildcard or catch-all host, $host is known only when a request arrives.
	manyNames := name == model.AnyHost || name.Wildcard()
	if manyNames {
		fields[claim.RequestHost] = "host" // A sample value, so that the rest can be validated.
	}
	host, err := c.Path.Settings.PeerHost.Of(value)
	if err != nil {
		setting := c.Version.Object.Setting("upstream-vhost")
		h.Problems = append(h.Problems, c.Version.Problem(setting.Field, problem.InvalidAnnotation, fmt.Sprintf(
			"%s: for %s it gives what is %v; until then the path returns 503", setting.Title, c.Fields().Whole, err)))
		return "the Host for its backend is invalid"
	}
	if manyNames {
		fields[claim.RequestHost] = model.HostOfRequest // The proxy replaces this placeholder for each request.
		host = c.Path.Settings.PeerHost.Text(value)
	}
	r.PeerHost = host
	r.Profile.PeerHost = true
	return ""
}
