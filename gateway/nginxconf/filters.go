package nginxconf

import (
	"slices"

	"headgate/gateway/model"
)

// The Lua code calls filters "steps".
const runFilters = literal("rewrite_by_lua_block { headgate.run_steps() }")

func (c conf) writeFilterPhases(w *writer, p profile) {
	if !p.Steps {
		c.writeOwnHeaderFilter(w, p)
		return
	}
	w.lines(runFilters)
	c.writeResponsePhasesWith(w, c.headerFilterCalls(p))
	writeBodyFilter(w, p)
	if p.Supervised {
		writeRetryErrorPages(w, p)
		return
	}
	writeErrorPages(w, p)
}

// headerFilterCalls returns the Lua calls that a profile needs in the header filter phase, apart from those of its filters. Each call ends
// with a space, because it is concatenated with others.
func (c conf) headerFilterCalls(p profile) literal {
	var calls literal
	if c.settings.BodySpaceBytes > 0 && p.buffersOnDisk() {
		calls += "headgate.limit_buffering() "
	}
	if p.Tuning.Gzip == model.ToggleOn && !c.compressesGlobally() {
		calls += obeyNoTransform
	}
	return calls
}

// Without calls of its own, a location inherits the header filter of its server.
func (c conf) writeOwnHeaderFilter(w *writer, p profile) {
	if calls := c.headerFilterCalls(p); calls != "" {
		c.writeHeaderFilter(w, calls)
	}
}

// writeResponsePhases writes the Lua hooks that run the filters in nginx's header_filter and log phases. They override the hooks of the
// server block. They are needed in every location in which a request with filters can end.
func (c conf) writeResponsePhases(w *writer) { c.writeResponsePhasesWith(w, "") }

func (c conf) writeResponsePhasesWith(w *writer, call literal) {
	c.writeHeaderFilter(w, "headgate.filter_steps() "+call)
	w.lines("log_by_lua_block { headgate.log_steps() }", "lua_transform_underscores_in_response_headers off;")
}

// writeBodyFilter adds the body filter only if the profile needs it, because it costs a Lua call for each chunk of a response.
func writeBodyFilter(w *writer, p profile) {
	if p.BodyFilter {
		w.lines("body_filter_by_lua_block { return headgate.filter_body() }")
	}
}

func (c conf) writeFilterErrorLocations(w *writer) {
	if !c.hasFilters() {
		return
	}
	w.block("location @headgate_refused_steps", func() {
		c.writeResponsePhases(w)
		writeDeclinedRetryHandler(w)
	})
	c.writeErrorLocations(w)
}

// writePlainFilterProfile tells Lua which profile differs from the default only by having filters.
// For that profile, the router can often run the filters itself and skip the internal redirect to the profile's location.
func (c conf) writePlainFilterProfile(w *writer) {
	plain := c.settings.DefaultProfile
	plain.Steps = true
	if slices.ContainsFunc(c.profiles, func(p profile) bool { return p.Profile == plain }) {
		c.assignString(w, "plain_steps", name(plain.Name()))
	}
}

func (c conf) hasFilters() bool {
	return slices.ContainsFunc(c.profiles, func(p profile) bool { return p.Steps })
}

// Routes that have only Gateway API filters never check passwords.
func (c conf) mayHashPasswords() bool {
	return slices.ContainsFunc(c.profiles, func(p profile) bool {
		hasFilters, onlyGatewayAPIFilters := p.Steps, p.Filters
		return hasFilters && !onlyGatewayAPIFilters
	})
}
