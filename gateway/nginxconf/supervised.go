package nginxconf

import (
	"slices"
	"time"

	"headgate/gateway/model"
)

// In a "supervised" profile (nginx location), Lua controls the retries and the TLS settings of each backend connection.
// These constants are the number of keepalive pools for such TLS connections, and their longest idle time.
// upstream/policy/pools.lua relies on both values.
const (
	dynamicTLSPools   = 32
	dynamicTLSMaxIdle = time.Minute
)

// hasDynamicTLS reports whether Lua supplies the TLS settings of each connection.
func (p profile) hasDynamicTLS() bool {
	return p.Supervised && (p.Protocol == model.ProtocolHTTPS || p.Protocol == model.ProtocolGRPCS)
}

// writeBackendTLS writes the TLS settings for backend connections; module is "proxy" or "grpc".
func (p profile) writeBackendTLS(w *writer, module literal) {
	p.identity.writeDirectives(w, module)
	if p.Supervised {
		// Fail closed: require verification but trust no CA, so that a handshake fails unless ffi/hooks.lua has configured it.
		w.lines(module + "_ssl_conf_command VerifyMode Peer;")
	}
}

func (c conf) writeDynamicTLSPools(w *writer) {
	if !slices.ContainsFunc(c.profiles, profile.hasDynamicTLS) {
		return
	}
	for i := number(1); i <= dynamicTLSPools; i++ {
		w.block(func() {
			writeLuaBalancer(w, c.unavailableTLSSocket)
			c.writeKeepalive(w, min(c.http.Pool.Timeout, dynamicTLSMaxIdle))
		}, "upstream", join{literal("headgate_https_"), i})
	}
	// Lua uses these pools without keepalive for gRPC, and for HTTPS if none of the pools above is available.
	writePoolWithoutKeepalive(w, "headgate_https_unkept", c.unavailableTLSSocket)
	writePoolWithoutKeepalive(w, "headgate_grpcs_unkept", c.unavailableTLSSocket)
}

// retryLocation returns the name of the location that retries a request. The streaming copies of a location need no separate
// retry location, because a streamed body is never sent again.
func (p profile) retryLocation() literal {
	p.uploadCopy = ""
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
	// Retries are run by a Lua filter, so the profile must have filters (Steps). A copy for uploads uses the original's retry location.
	if !p.Supervised || !p.Steps || p.uploadCopy != "" {
		return
	}
	w.block(func() {
		w.lines("rewrite_by_lua_block { headgate.retry() }")
		// The backoff before a retry may last for hours, so nginx should notice when the client leaves. With concurrency limits, however,
		// that must not end the next attempt, so there only Lua watches the client.
		if !p.limited {
			w.lines("lua_check_client_abort on;")
		}
		c.writeResponsePhasesWith(w, c.bufferingCall(p))
		writeBodyFilter(w, p)
		writeRetryErrorPages(w, p)
		c.enableFirewall(w, p)
		c.writeLocationCompression(w, p)
		c.writeLocationBody(w, p)
	}, "location", p.retryLocation())
}
