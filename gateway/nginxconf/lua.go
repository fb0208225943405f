package nginxconf

import (
	"slices"
	"strings"
)

// The sizes of the shared dicts, apart from the configurable state dict. Unused pages of a dict take no memory.
const (
	// peersBytes holds the state of about 40,000 backend endpoints, at about 250 bytes each.
	peersBytes = literal("16m")
	// metricsBytes holds the metrics of 40,000 routes, at 1.5 KiB each. Metrics that do not fit are dropped, and never fail a request.
	metricsBytes = literal("64m")
	// clientsBytes holds 60,000 sticky sessions by client IP.
	clientsBytes = literal("16m")
	// storeBytes and storeIndexBytes hold the key-value store in which filters keep values such as the counters of rate limits. The store
	// allows 900,000 entries, and each takes 128 bytes in the first dict and 64 in the second. Plugins can also store 2,250 strings of 4 KiB.
	storeBytes      = literal("128m")
	storeIndexBytes = literal("64m")
	// The last two dicts are caches, and evict the least recently used entry. loginsBytes holds refreshed login sessions.
	// verdictsBytes holds about 60,000 entries: responses of authentication servers, and nonces for Digest authentication.
	loginsBytes   = literal("8m")
	verdictsBytes = literal("16m")
)

// Inline Lua blocks contain only one call each, because nginx -t does not parse Lua. All logic lives in files that the tests compile.
func (c conf) writeLuaSetup(w *writer, generation name) {
	// Put headgate's modules first in the search path. c.luaPath may be ";;", which stands for the built-in path, and already starts with a
	// separator.
	separator := ";"
	if strings.HasPrefix(c.luaPath.text, separator) {
		separator = ""
	}
	w.directive("lua_package_path", path{c.luaDir.text + "/?.lua" + separator + c.luaPath.text})
	w.directive("lua_package_cpath", c.luaCPath)
	w.directive("lua_shared_dict headgate_state", number(c.settings.StateMemoryBytes))
	w.lines(
		"lua_shared_dict headgate_meta 1m;",
		"lua_shared_dict headgate_peers "+peersBytes+";",
		"lua_shared_dict headgate_metrics "+metricsBytes+";",
		"lua_shared_dict headgate_clients "+clientsBytes+";",
		"lua_shared_dict headgate_store "+storeBytes+";",
		"lua_shared_dict headgate_store_index "+storeIndexBytes+";",
		"lua_shared_dict headgate_logins "+loginsBytes+";",
		"lua_shared_dict headgate_verdicts "+verdictsBytes+";",
		"lua_regex_match_limit 100000;",
		"lua_malloc_trim 50000;", // trim the heap every 50,000 requests; the default of 1,000 causes page faults that cost 1 % of the time
		"lua_regex_cache_max_entries 65536;",
	)
	c.declareOutboxes(w)

	writeTableFields := func() {
		c.writeLuaSettings(w, generation)
		c.writeLuaNameLists(w)
	}
	writeLoadCall := func() { w.block(`require("headgate.load")`, writeTableFields) }
	w.block("init_by_lua_block", writeLoadCall)
	w.lines(`init_worker_by_lua_block { headgate.start() }`, "")
}

func (c conf) writeLuaSettings(w *writer, generation name) {
	w.lines("schema = 1,") // the format version of the data that the daemon pushes
	c.assignString(w, "build", c.luaBuild)
	c.assignString(w, "generation", generation)
	c.writeListenerCount(w)
	if c.settings.RequestMetrics {
		w.lines("metrics = true,")
	}
	c.writeTracingSettings(w)
	c.writeAccessLogSettings(w)
	if c.settings.HSTS.Enabled {
		w.lines("hsts = true,")
	}
	if c.hasHTTP3() {
		w.lines("http3 = true,")
	}
	if c.settings.GuardLoosePaths {
		w.lines("loose_paths = true,")
	} else if c.settings.GuardSameService {
		w.lines(`loose_paths = "same-service",`)
	}
	c.writeGlobalRuleSettings(w)
	c.writeACMESettings(w)
	c.writeTicketSettings(w)
	c.writeForwardingSettings(w)
	c.writeReservedHost(w)
	if c.logPhase {
		w.lines("log_phase = true,")
	}
	if c.settings.BodySpaceBytes > 0 {
		defaultMaxBodyBytes := c.settings.DefaultProfile.BodyClass.Bytes()
		c.assignValue(w, "body_space", number(c.settings.BodySpaceBytes))
		c.assignValue(w, "body_most", number(defaultMaxBodyBytes))
		c.assignValue(w, "body_folder", path{c.tempDir.text + "/client_body"})
	}
	c.writeCacheSettings(w)
	c.writeConcurrencyLimitSettings(w)
	c.writeUploadSettings(w)
	c.writeLoginSettings(w)
	// By default, Lua does not retry a request of a Gateway API route after a read timeout. If the administrator has configured when to retry,
	// custom_retries makes Lua apply those conditions to Gateway API routes too.
	differsFromDefault := c.defaultProfile.RetryOn != 0 || c.defaultProfile.RetryNonIdempotent
	if c.explicitRetries || differsFromDefault {
		w.lines("custom_retries = true,")
	}
	c.writeCAPaths(w)
	if c.hasErrorQueue {
		c.assignValue(w, "error_queue", c.errorQueue)
	}
	if c.passthrough {
		c.assignValue(w, "passthrough", c.passthroughSocket())
	}
	if c.hasStateLog {
		c.assignValue(w, "state_log", c.stateLog)
	}
	c.assignValue(w, "retry_socket", path{"unix:" + c.retrySocket.text})
}

func (c conf) writeLuaNameLists(w *writer) {
	var streamingProfiles, profilesWithOwnHeaders []name
	for _, p := range c.profiles {
		if p.StreamsRequestBody() {
			streamingProfiles = append(streamingProfiles, name(p.Name()))
		}
		if p.setsOwnHeaders() {
			profilesWithOwnHeaders = append(profilesWithOwnHeaders, name(p.Name()))
		}
	}
	c.writePlainFilterProfile(w)
	assignNames(w, "streaming", streamingProfiles)
	assignNames(w, "own_headers", profilesWithOwnHeaders)
	assignNames(w, "gateway_ports", c.gatewayOnlyAddresses())
	assignNames(w, "authorities", c.hostTLS.clientCAEntries)
	w.block("profiles =", func() {
		for _, p := range c.profiles {
			w.indent()
			w.buf = append(w.buf, '"')
			w.buf = append(w.buf, p.Name()...)
			w.buf = append(w.buf, "\",\n"...)
		}
	})
}

func (c conf) writeCAPaths(w *writer) {
	var usable []string
	for text := range strings.SplitSeq(c.caPaths, ":") {
		if p, err := parsePath(text); err == nil {
			usable = append(usable, p.text)
		}
	}
	if len(usable) > 0 {
		c.assignValue(w, "ca_paths", path{strings.Join(usable, ":")})
	}
}

// writeReservedHost tells Lua that only one namespace may serve the hostname of headgate's dashboard. Otherwise a tenant's route for
// *.example.com could take requests for dashboard.example.com.
//
// Nothing is written if the host is an IPv6 address, which parseName rejects. An address needs no reservation, because no wildcard matches
// it.
func (c conf) writeReservedHost(w *writer) {
	host, hostErr := parseName(string(c.settings.ReservedHost))
	namespace, namespaceErr := parseName(c.settings.ReservedFor)
	if hostErr == nil && namespaceErr == nil {
		assignNames(w, "reserved", []name{host, namespace})
	}
}

// writeListenerCount lets the proxy report whether it has listeners. The first nginx.conf on a machine has none, and the machine must not
// get traffic until a reload has added them.
func (c conf) writeListenerCount(w *writer) {
	listeners := number(len(c.listeners))
	if c.private {
		listeners = 0
	}
	c.assignValue(w, "listeners", listeners)
}

// v must be a number or a path, which have the same syntax in Lua and in nginx.conf.
func (c conf) assignValue(w *writer, key literal, v value) {
	w.indent()
	w.buf = append(w.buf, key...)
	w.buf = append(w.buf, " = "...)
	w.buf = v.appendTo(w.buf)
	w.buf = append(w.buf, ",\n"...)
}

// The list is broken into lines, because nginx limits a line to 4 KiB.
func assignNames(w *writer, key literal, names []name) {
	if len(names) == 0 {
		return
	}
	w.lines(key + " = {")
	w.depth++
	const namesPerLine = 8
	for line := range slices.Chunk(names, namesPerLine) {
		w.indent()
		for i, n := range line {
			if i > 0 {
				w.buf = append(w.buf, ' ')
			}
			w.buf = append(w.buf, '"')
			w.buf = append(w.buf, strings.ToLower(string(n))...)
			w.buf = append(w.buf, "\","...)
		}
		w.buf = append(w.buf, '\n')
	}
	w.depth--
	w.lines("},")
}

func (c conf) assignString(w *writer, key literal, n name) {
	w.indent()
	w.buf = append(w.buf, key...)
	w.buf = append(w.buf, ` = "`...)
	w.buf = n.appendTo(w.buf)
	w.buf = append(w.buf, "\",\n"...)
}
