package nginxconf

import "slices"

// runSteps is the phase in which the steps of a route see its requests (route/filters.lua).
const runSteps = literal("rewrite_by_lua_block { headgate.run_steps() }")

// stepPhases writes what a location needs for routes with steps.
func (c conf) stepPhases(w *writer, p profile) {
	if !p.Steps {
		return
	}
	w.lines(runSteps)
	c.responsePhases(w)
	if p.Supervised {
		failedTries(w, p)
		return
	}
	errorPages(w, p)
}

// responsePhases belong in every location in which a request with steps can end. They replace those of the server.
func (c conf) responsePhases(w *writer) {
	c.headerFilter(w, "headgate.filter_steps() ")
	w.lines("log_by_lua_block { headgate.log_steps() }", "lua_transform_underscores_in_response_headers off;")
}

// stepLocations writes the locations that requests with steps go to after an error.
func (c conf) stepLocations(w *writer) {
	if !c.hasSteps() {
		return
	}
	w.block(func() {
		c.responsePhases(w)
		refusedRetry(w)
	}, "location @headgate_refused_steps")
	c.errorLocations(w)
}

func (c conf) hasSteps() bool {
	return slices.ContainsFunc(c.profiles, func(p profile) bool { return p.Steps })
}

func (c conf) mayHashPasswords() bool {
	return slices.ContainsFunc(c.profiles, func(p profile) bool { return p.Steps && !p.Filters })
}
