package nginxconf

// declareOutboxes declares the shared dicts in which workers queue data for the daemon (outbox.lua).
func (c conf) declareOutboxes(w *writer) {
	if c.settings.RequestMetrics {
		// headgate_traffic has room for about 100,000 counts, each for one route and one second.
		w.lines("lua_shared_dict headgate_traffic 16m;", "lua_shared_dict headgate_failures 4m;")
	}
	if c.inGroup { // updates for the other gateway hosts
		w.lines("lua_shared_dict headgate_group 8m;")
	}
	if c.settings.Tracing.Enabled {
		w.lines("lua_shared_dict headgate_traces 16m;") // room for the records of about 16,000 requests
	}
}

// writeTracingSettings adds the settings for tracing.lua to the Lua configuration table in nginx.conf.
// Each call of assignValue writes one field, such as "per_million = 10000". w.depth is the level of indentation.
func (c conf) writeTracingSettings(w *writer) {
	t := c.settings.Tracing
	if !t.Enabled {
		return
	}
	w.lines("tracing = {")
	w.depth++
	c.assignValue(w, "all_routes", luaBoolean(t.AllRoutes))
	c.assignValue(w, "trust", luaBoolean(t.TrustIncoming))          // trust the client's traceparent header
	c.assignValue(w, "parent_based", luaBoolean(t.ParentBased))     // follow the sampled flag of a trusted traceparent
	c.assignValue(w, "unsampled", luaBoolean(t.PropagateUnsampled)) // add a traceparent even to requests that are not sampled
	c.assignValue(w, "per_million", number(t.PerMillion))           // the sampling rate
	c.assignValue(w, "errors", luaBoolean(t.Errors))                // also record failed requests
	c.assignValue(w, "slow_ms", number(t.Slow.Milliseconds()))      // also record requests that take this long
	c.assignValue(w, "per_second", number(t.MaxPerSecond))          // limits the requests recorded beyond the sampling rate
	w.depth--
	w.lines("},")
}

func luaBoolean(value bool) literal { //nolint:revive // flag-parameter: the boolean is the value to convert
	if value {
		return "true"
	}
	return "false"
}
