package compose

import (
	"headgate/gateway/claim"
	"headgate/gateway/model"
)

// addCalls adds the authentication servers and mirrors that are named as backends. Only the former can close a route.
func (h *hostBuild) addCalls(c *candidate, r *model.Route) (closed string) {
	var checks []model.AuthzCheck
	for _, asked := range c.path.Filters.Checks {
		if asked.To, closed = h.callee(c, asked.Callee); closed != "" {
			return closed
		}
		checks = append(checks, asked.AuthzCheck)
	}
	if checks != nil {
		r.Steps = append(r.Steps, model.ExtAuthz{Checks: checks})
	}
	var copies []model.Copy
	for _, asked := range c.path.Filters.Copies {
		if to, why := h.callee(c, asked.Callee); why == "" {
			asked.To = to
			copies = append(copies, asked.Copy)
		}
	}
	if copies != nil {
		r.Steps = append(r.Steps, model.Mirror{Copies: copies, Body: true, Namespace: c.version.Meta.Namespace})
	}
	return ""
}

func (h *hostBuild) callee(c *candidate, asked claim.Callee) (to model.Callee, why string) {
	other := *c
	other.path = &claim.Path{Position: c.path.Position, Backend: asked.Backend, Settings: asked.Settings}
	ref, _, why := h.resolve(&other)
	if why != "" {
		return to, why
	}
	h.remoteUpstreams = append(h.remoteUpstreams, ref)
	to = model.Callee{Upstream: ref.id(), HTTP2: asked.HTTP2}
	if p := asked.Settings.Proxying; p != nil && (p.Protocol == model.ProtocolGRPC || p.Protocol == model.ProtocolGRPCS) {
		to.HTTP2 = true
	}
	if d := asked.Settings.Delivery; d != nil && d.TLS != nil {
		h.useTLS(d.TLS)
		to.TLS = d.TLS.ID
	}
	return to, ""
}
