package explain

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"headgate/gateway/model"
	"headgate/ops/services"
	"headgate/sync/nginx/luapush"
)

// explainControlPlane reports whether the query is for a port of the control plane's VIP, and then completes the explanation. That includes
// https:// URLs, which users copy from a kubeconfig.
func (e *explainer) explainControlPlane(ctx context.Context) bool {
	plane := e.ControlPlane
	if !plane.Enabled() || e.input.destination != plane.VIP() || e.input.transport == model.UDP {
		return false
	}
	ports, endpoints := plane.Describe(ctx)
	at := slices.IndexFunc(ports, func(s services.Service) bool { return s.Port == e.input.port })
	if at < 0 {
		return false
	}
	e.Stream = &ports[at]
	e.Listener = fmt.Sprintf("tcp://%s, the control plane's VIP, method: %s", netip.AddrPortFrom(plane.VIP(), e.input.port), e.Stream.Way)
	e.Upstream = &Upstream{ID: e.Stream.Name}
	for _, address := range plane.Endpoints() {
		if address.Port() == e.input.port {
			e.Upstream.Peers = append(e.Upstream.Peers, luapush.Peer{Address: address.String()})
		}
	}
	for _, endpoint := range endpoints {
		if endpoint.Down && endpoint.Address.Port() == e.input.port {
			e.addHint("%s fails its health check: %s", endpoint.Address, endpoint.Detail)
		}
	}
	switch e.Stream.State {
	case services.Serving:
		e.Outcome = Backend
	case services.Refusing:
		e.Outcome, e.Reason, e.Why = Failure, NoEndpoints, e.Stream.Reason
	default:
		e.Outcome, e.Reason, e.Why = Failure, NotForwarded, e.Stream.Reason
	}
	return true
}
