package compose

import (
	"fmt"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// namePeerHost sets the Host that the peers of a route are asked for, or says why that cannot be.
func (h *hostBuild) namePeerHost(c *candidate, r *model.Route) string {
	if len(c.path.Settings.PeerHost) == 0 {
		return ""
	}
	var name model.HostName
	if slices.ContainsFunc(c.path.Settings.PeerHost, func(p claim.PeerHostPart) bool { return p.Field == claim.RequestHost }) {
		name = h.dialect.servedName()
	}
	fields := map[claim.PeerHostField]string{
		claim.RequestHost: string(name), claim.RouteNamespace: r.Source.Namespace, claim.RouteName: r.Source.Name,
		claim.RouteService: r.Source.Service, claim.RoutePort: r.Source.Port,
	}
	value := func(f claim.PeerHostField) string { return fields[f] }
	manyNames := name == model.AnyHost || name.Wildcard()
	if manyNames {
		fields[claim.RequestHost] = "host" // any name will do for the check
	}
	host, err := c.path.Settings.PeerHost.Of(value)
	if err != nil {
		setting := c.version.Object.Setting("upstream-vhost")
		h.problems = append(h.problems, c.version.Problem(setting.Field, problem.InvalidAnnotation, fmt.Sprintf(
			"%s: for %s it gives what is %v; until then the path answers 503", setting.Title, c.fields().Whole, err)))
		return "the Host for its backend is invalid"
	}
	if manyNames {
		fields[claim.RequestHost] = model.HostOfRequest
		host = c.path.Settings.PeerHost.Text(value)
	}
	r.PeerHost, r.Profile.PeerHost = host, true
	return ""
}
