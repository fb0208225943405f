package compose

import (
	"cmp"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// addMirror never closes the route: a mirror that cannot be used is left out.
func (h *hostBuild) addMirror(c *candidate, r *model.Route) string {
	asked := c.path.Filters.Mirror
	if asked == nil || r.Elsewhere() {
		return ""
	}
	field := c.version.Object.Setting(claim.SettingMirror).Field
	first := len(h.problems)
	to, why := h.remote(c, asked.URL, field)
	if why == "" && to.Upstream == "" {
		h.problems = append(h.problems, c.version.Problem(field, problem.AddressRefused,
			"the URL leads back to this gateway; write NAME.NAMESPACE.svc of the Service that is to get the copies"))
	}
	for i := first; i < len(h.problems); i++ {
		if p := &h.problems[i]; !p.Warning {
			p.Warning, p.Message = true, p.Message+"; until then requests are not mirrored"
		}
	}
	if why != "" || to.Upstream == "" {
		return ""
	}
	if !asked.NoBody && r.Profile.Streams() {
		h.problems = append(h.problems, c.version.Warning(field, problem.UnusedAnnotation,
			"copies have no body, because waiting for it would delay a request that is streamed; buffer requests, or turn the body off for the mirror"))
	}
	to.Host, to.Target = cmp.Or(asked.Host, to.Host), cmp.Or(to.Target, "${request_uri}")
	r.Steps = append(r.Steps, model.Mirror{Remote: to, Body: !asked.NoBody && !r.Profile.Streams(), Namespace: c.version.Meta.Namespace})
	return ""
}
