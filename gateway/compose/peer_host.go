package compose

import (
	"fmt"

	"headgate/gateway/annotations"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// upstreamVhost is the name of the annotation that names the Host for peers.
const upstreamVhost = "upstream-vhost"

// namePeerHost sets the Host that the peers of a route are asked for, or says why that cannot be.
func (h *hostBuild) namePeerHost(c *claim, r *model.Route) string {
	if len(c.in.values.PeerHost) == 0 {
		return ""
	}
	fields := map[annotations.PeerHostField]string{
		annotations.RequestHost: string(h.name), annotations.RouteNamespace: r.Source.Namespace, annotations.RouteIngress: r.Source.Name,
		annotations.RouteService: r.Source.Service, annotations.RoutePort: r.Source.Port,
	}
	value := func(f annotations.PeerHostField) string { return fields[f] }
	manyNames := h.name == model.AnyHost || h.name.Wildcard()
	if manyNames {
		fields[annotations.RequestHost] = "host" // any name will do for the check
	}
	host, err := c.in.values.PeerHost.Of(value)
	if err != nil {
		name := h.reader.Prefix() + upstreamVhost
		h.problems = append(h.problems, c.in.problem(annotationField(name), problem.InvalidAnnotation, fmt.Sprintf(
			"annotation %s: for %s it gives what is %v; until then the path answers 503", name, c.path.field(), err)))
		return "the Host for its peers is none"
	}
	if manyNames {
		fields[annotations.RequestHost] = model.HostOfRequest
		host = c.in.values.PeerHost.Text(value)
	}
	r.PeerHost, r.Profile.PeerHost = host, true
	return ""
}
