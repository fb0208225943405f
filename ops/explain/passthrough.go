package explain

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/model"
)

// nginx does not terminate TLS for a host with ssl-passthrough. It hands the connection to the headgate-stream process, which forwards it
// as a TCP stream.
func (e *explainer) explainPassthrough(listener model.Listener) bool {
	if e.Result == nil || listener.Scheme != model.HTTPS {
		return false
	}
	routingModel := e.Result.Model
	name := strings.TrimSuffix(strings.ToLower(e.input.urlHost), ".")
	host := e.ingressHost(name, model.ClassName(e.Class))
	if host == nil || !host.Passthrough {
		return false
	}
	e.Request.Host = name
	e.Host = &Host{Name: string(host.Name)}
	e.addHint("TLS is passed through (ssl-passthrough): the pod shows its own certificate, and the gateway sees neither path nor headers")
	stream := &model.Stream{} // stays empty if the host has no stream on this listener
	// Streams with a Listener belong to Gateways, not to Ingresses.
	index := slices.IndexFunc(routingModel.Streams, func(s *model.Stream) bool {
		return s.ServerName == host.Name && s.Address == listener.Address && s.Listener == ""
	})
	if index >= 0 {
		stream = routingModel.Streams[index]
		e.addPassthroughBackend(stream)
	}
	client := e.input.client
	// Sources is the stream's IP allow-list, and nil allows all clients.
	clientAllowed := stream.Sources == nil || slices.ContainsFunc(stream.Sources, func(p netip.Prefix) bool { return p.Contains(client) })
	e.Outcome = Failure
	switch {
	case !clientAllowed:
		e.Reason = ClientRefused
		e.Why = fmt.Sprintf("the connection is closed, because the source ranges do not admit %s; --client names another address", client)
	case e.Upstream == nil:
		e.Reason = RouteUnavailable
		e.Why = "the connection is closed, because the Ingress or its Service has an error"
	case len(routingModel.UpstreamNamed(stream.Upstream).PeersInUse()) == 0:
		e.Reason = NoEndpoints
		e.Why = "the connection is closed, because the Service has no endpoints"
	default:
		e.Outcome = Backend
	}
	e.addProblems()
	return true
}

func (e *explainer) addPassthroughBackend(s *model.Stream) {
	e.addSource(Source{Kind: s.Kind, Namespace: s.Namespace, Name: s.Name})
	upstream := e.Result.Model.Upstreams.Find(s.Upstream.SortKey())
	if upstream == nil {
		return
	}
	e.Source.Service, e.Source.Port = strings.TrimPrefix(s.Upstream.Service(), s.Namespace+"/"), s.Upstream.Port()
	e.Upstream = streamUpstream(string(s.Upstream), upstream)
}
