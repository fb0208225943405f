package compose

import (
	"slices"

	"headgate/gateway/model"
)

// addSteps gives a route the steps of its path, and those that depend on other objects. It returns why the route must be closed, or "".
func (h *hostBuild) addSteps(c *candidate, r *model.Route) string {
	r.Steps = slices.Clip(c.path.Filters.Steps)
	for _, add := range [...]func(*hostBuild, *candidate, *model.Route) string{
		// Answers and headers.

		// Limits and authentication.

		// Connections and backends.
		(*hostBuild).requireCertificate,
		(*hostBuild).addCanaries,
	} {
		if why := add(h, c, r); why != "" {
			return why
		}
	}
	r.Profile.Steps = len(r.Steps) > 0
	return ""
}
