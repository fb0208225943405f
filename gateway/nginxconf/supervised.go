package nginxconf

import (
	"slices"
	"time"

	"headgate/gateway/model"
)

// A profile is a set of proxy settings with its own nginx location. This file writes the extra configuration of "supervised" profiles,
// in which Lua instead of nginx controls the retries and the TLS settings of each backend connection.
// For example, if an attempt ends in 502, error_page sends the request to the profile's retry location, where Lua can start another one.
//
// The types literal and number mark values that are safe to write into nginx.conf, and join concatenates such values.
// w.block(body, name, values...) writes "name values { body }".

// Keep both values in step with the Lua module upstream/policy/pools.lua, which relies on them.
const (
	// dynamicTLSPools is the number of keepalive pools for connections whose TLS settings come from Lua.
	dynamicTLSPools = 32
	// dynamicTLSMaxIdle is the longest idle time of a connection in those pools.
	dynamicTLSMaxIdle = time.Minute
)

// hasDynamicTLS reports whether Lua supplies the TLS settings of each connection.
func (p profile) hasDynamicTLS() bool {
	return p.Supervised && (p.Protocol == model.ProtocolHTTPS || p.Protocol == model.ProtocolGRPCS)
}

// writeBackendTLS writes the TLS settings for backend connections; module is "proxy" or "grpc".
func (p profile) writeBackendTLS(w *writer, module literal) {
	p.resolvedIdentity.writeDirectives(w, module) // the proxy's client certificate, and how it verifies the backend
	if p.Supervised {
		// Fail closed: require verification but trust no CA, so that a handshake fails unless ffi/hooks.lua has configured it.
		w.lines(module + "_ssl_conf_command VerifyMode Peer;")
	}
}

// writeDynamicTLSPools writes one nginx upstream block for each keepalive pool: headgate_https_1, headgate_https_2 and so on.
// Lua picks the endpoint. If it has none, nginx connects to c.unavailableTLSSocket, which responds with 503.
func (c conf) writeDynamicTLSPools(w *writer) {
	if !slices.ContainsFunc(c.profiles, profile.hasDynamicTLS) {
		return
	}
	for i := number(1); i <= dynamicTLSPools; i++ {
		w.block(func() {
			writeLuaBalancer(w, c.unavailableTLSSocket)
			c.writeKeepalive(w, min(c.http.Pool.IdleTimeout, dynamicTLSMaxIdle))
		}, "upstream", join{literal("headgate_https_"), i})
	}
	// Lua uses these pools without keepalive for gRPC, and for HTTPS if none of the pools above is available.
	writePoolWithoutKeepalive(w, "headgate_https_unkept", c.unavailableTLSSocket)
	writePoolWithoutKeepalive(w, "headgate_grpcs_unkept", c.unavailableTLSSocket)
}

// retryLocation returns the name of the location that retries a request. nginx.conf has extra copies of a location for streaming
// uploads. These copies share the original's retry location, because a streamed body is never sent again.
func (p profile) retryLocation() literal {
	p.uploadCopy = "" // name the original location; p is a copy, so the caller is not affected
	return p.location() + "_again"
}

// writeRetryErrorPages sends 502 and 504 to the retry location, and other errors to their error pages.
func writeRetryErrorPages(w *writer, p profile) {
	w.lines("recursive_error_pages on;", "error_page 502 504 = "+p.retryLocation()+";")
	for _, status := range p.errorStatuses() {
		writeErrorPage(w, status)
	}
	writeInterceptErrors(w, p)
}

// writeRetryLocation writes the retry location of a supervised profile. It does not run the filters again, but keeps their variables.
func (c conf) writeRetryLocation(w *writer, p profile) {
	runsLuaFilters := p.Steps
	if !p.Supervised || !runsLuaFilters { // retries are run by a Lua filter
		return
	}
	if p.uploadCopy != "" { // a copy for streaming uploads uses the retry location of its original
		return
	}
	w.block(func() {
		w.lines("rewrite_by_lua_block { headgate.retry() }")
		// The backoff before a retry may last for hours, so nginx should abort the request when the client disconnects. The exception is a
		// location for Services with concurrency limits: a disconnect must not abort the next attempt there, so only Lua watches the client.
		if !p.forConcurrencyLimits {
			w.lines("lua_check_client_abort on;")
		}
		c.writeResponsePhasesWith(w, c.bufferingCall(p)) // the Lua hooks for the response, with a call that reserves disk space for it
		writeBodyFilter(w, p)
		writeRetryErrorPages(w, p)
		c.enableFirewall(w, p) // ModSecurity
		c.writeLocationCompression(w, p)
		c.writeLocationBody(w, p)
	}, "location", p.retryLocation())
}
