package nginxconf

import "slices"

// runFilters is the phase in which the filters of a route see its requests (route/filters.lua).
const runFilters = literal("rewrite_by_lua_block { headgate.run_steps() }")

// filterPhases writes what a location needs for routes with filters.
func (c conf) filterPhases(w *writer, p profile) {
	if !p.Steps {
		c.bufferingPhase(w, p)
		return
	}
	w.lines(runFilters)
	c.responsePhasesWith(w, c.bufferingCall(p))
	bodyFilter(w, p)
	if p.Supervised {
		failedTries(w, p)
		return
	}
	errorPages(w, p)
}

// responsePhases belong in every location in which a request with filters can end. They replace those of the server.
func (c conf) responsePhases(w *writer) { c.responsePhasesWith(w, "") }

// responsePhasesWith adds a call to the end of the header filter.
func (c conf) responsePhasesWith(w *writer, call literal) {
	c.headerFilter(w, "headgate.filter_steps() "+call)
	w.lines("log_by_lua_block { headgate.log_steps() }", "lua_transform_underscores_in_response_headers off;")
}

// bodyFilter costs a call of Lua for each piece of a response, so only the profiles that need it have it.
func bodyFilter(w *writer, p profile) {
	if p.BodyFilter {
		w.lines("body_filter_by_lua_block { return headgate.filter_body() }")
	}
}

// filterLocations writes the locations that requests with filters go to after an error.
func (c conf) filterLocations(w *writer) {
	if !c.hasFilters() {
		return
	}
	w.block(func() {
		c.responsePhases(w)
		refusedRetry(w)
	}, "location @headgate_refused_steps")
	c.errorLocations(w)
}

// plainSteps names the profile that only adds the phases of filters to the default one. The router serves some of its requests itself.
func (c conf) plainSteps(w *writer) {
	plain := c.settings.DefaultProfile
	plain.Steps = true
	if slices.ContainsFunc(c.profiles, func(p profile) bool { return p.Profile == plain }) {
		c.assign(w, "plain_steps", name(plain.Name()))
	}
}

func (c conf) hasFilters() bool {
	return slices.ContainsFunc(c.profiles, func(p profile) bool { return p.Steps })
}

func (c conf) mayHashPasswords() bool {
	return slices.ContainsFunc(c.profiles, func(p profile) bool { return p.Steps && !p.Filters })
}
