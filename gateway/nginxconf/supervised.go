package nginxconf

import (
	"slices"
	"time"

	"headgate/gateway/model"
)

// This file writes the extra configuration of "supervised" profiles, in which Lua instead of nginx controls the retries and the TLS
// settings of each backend connection. For example, if an attempt ends in 502, error_page sends the request to the profile's retry
// location, where Lua can start another one.

// The Lua module upstream/policy/pools.lua relies on these two values, so a change must be made there too.
const (
	dynamicTLSPools = 32
	// dynamicTLSMaxIdle is the longest idle time of a connection in those pools.
	dynamicTLSMaxIdle = time.Minute
)

func (p profile) hasDynamicTLS() bool {
	return p.Supervised && (p.Protocol == model.ProtocolHTTPS || p.Protocol == model.ProtocolGRPCS)
}

func (p profile) writeBackendTLS(w *writer, module literal) {
	p.resolvedIdentity.writeDirectives(w, module)
	if p.Supervised {
		// Lua (ffi/hooks.lua) sets the trusted CAs of each connection. If it does not, the connection must fail closed. So require verification
		// here without trusting any CA, which makes such a handshake fail.
		w.lines(module + "_ssl_conf_command VerifyMode Peer;")
	}
}

func (c conf) writeDynamicTLSPools(w *writer) {
	if !slices.ContainsFunc(c.profiles, profile.hasDynamicTLS) {
		return
	}
	for i := number(1); i <= dynamicTLSPools; i++ {
		w.blockWithArgs("upstream", []value{join{literal("headgate_https_"), i}}, func() {
			writeLuaBalancer(w, c.unavailableTLSSocket)
			c.writeKeepalive(w, min(c.http.Pool.IdleTimeout, dynamicTLSMaxIdle))
		})
	}
	// These two pools have no keepalive. Lua uses the first for HTTPS if none of the pools above is available, and the second for gRPC.
	writePoolWithoutKeepalive(w, "headgate_https_unkept", c.unavailableTLSSocket)
	writePoolWithoutKeepalive(w, "headgate_grpcs_unkept", c.unavailableTLSSocket)
}

// A streamed body is never sent again, so the upload copies share the retry location of the original profile.
func (p profile) retryLocation() literal {
	p.uploadCopyKind = ""
	return p.location() + "_again"
}

func writeRetryErrorPages(w *writer, p profile) {
	w.lines("recursive_error_pages on;", "error_page 502 504 = "+p.retryLocation()+";")
	for _, status := range p.errorStatuses() {
		writeErrorPageForStatus(w, status)
	}
	writeInterceptErrors(w, p)
}

// The retry location does not run the route's filters again; the nginx variables keep the values that the filters have set.
func (c conf) writeRetryLocation(w *writer, p profile) {
	runsLuaFilters := p.Steps
	if !p.Supervised || !runsLuaFilters { // A Lua filter performs the retries.
		return
	}
	if p.uploadCopyKind != "" {
		return
	}
	w.blockWithArgs("location", []value{p.retryLocation()}, func() {
		w.lines("rewrite_by_lua_block { headgate.retry() }")
		// The backoff before a retry may last for hours, so nginx should abort the request when the client disconnects.
		//
		// The exception is the variant of the location for Services with concurrency limits. There, a disconnect must not abort an attempt that
		// has reached the backend, so Lua checks for a disconnect by itself.
		if !p.forConcurrencyLimits {
			w.lines("lua_check_client_abort on;")
		}
		c.writeResponsePhasesWith(w, c.headerFilterCalls(p))
		writeBodyFilter(w, p)
		writeRetryErrorPages(w, p)
		c.enableFirewall(w, p)
		c.writeLocationCompression(w, p)
		c.writeLocationBody(w, p)
	})
}
