package claim

import (
	"strings"

	"headgate/gateway/model"
)

// PeerHost is a template of the Host header for peers. Empty means that it is not set.
type PeerHost []PeerHostPart

// PeerHostPart is a literal, or what stands in its place for each route.
type PeerHostPart struct {
	Literal string
	Field   PeerHostField // "": Literal
}

// PeerHostField is a variable of a PeerHost, named as in ingress-nginx.
type PeerHostField string

// RequestHost is the Host of the request, in lower case and without its port.
const RequestHost PeerHostField = "host"

// The other fields are the same for every request of a route.
const (
	RouteNamespace PeerHostField = "namespace"
	RouteName      PeerHostField = "ingress_name"
	RouteService   PeerHostField = "service_name"
	RoutePort      PeerHostField = "service_port"
)

// Of gives the host of a route, whose fields value returns. The error says why it is not a valid host.
func (h PeerHost) Of(value func(PeerHostField) string) (string, error) {
	return model.ParsePeerHost(h.Text(value))
}

// Text is what Of looks at.
func (h PeerHost) Text(value func(PeerHostField) string) string {
	var b strings.Builder
	for _, part := range h {
		if part.Field == "" {
			b.WriteString(part.Literal)
		} else {
			b.WriteString(value(part.Field))
		}
	}
	return b.String()
}
