package compose

import (
	"headgate/gateway/model"
)

// addSteps gives a route the steps that depend on other objects. It returns why the route must be closed, or "".
func (h *hostBuild) addSteps(c *candidate, r *model.Route) string {
	for _, add := range [...]func(*hostBuild, *candidate, *model.Route) string{
		// Answers and headers.
		(*hostBuild).responseHeaders,
		(*hostBuild).errorPages,
		(*hostBuild).addRules,

		// Limits and authentication.
		(*hostBuild).clientLimitsStep,
		(*hostBuild).authStep,
		(*hostBuild).addCalls,

		// Connections and backends.
		(*hostBuild).requireCertificate,
		(*hostBuild).addCanaries,
		(*hostBuild).addFirewall,
		(*hostBuild).addMirror,
		(*hostBuild).addDelivery,
	} {
		if why := add(h, c, r); why != "" {
			return why
		}
	}
	r.Profile.Steps = len(r.Steps) > 0
	if r.Profile.Steps && h.name.Scoped() {
		r.Profile = forFilters(r.Profile)
	}
	return ""
}
