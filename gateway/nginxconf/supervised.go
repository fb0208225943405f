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
	securedPools = 32
	securedIdle  = time.Minute
)

// pushedTLS reports whether Lua supplies the TLS settings of each connection.
func (p profile) pushedTLS() bool {
	return p.Supervised && (p.Protocol == model.ProtocolHTTPS || p.Protocol == model.ProtocolGRPCS)
}

// writeBackendTLS writes the TLS settings for backend connections; module is "proxy" or "grpc".
func (p profile) peerTLS(w *writer, module literal) {
	p.identity.directives(w, module)
	if p.Supervised {
		// Fail closed: require verification but trust no CA, so that a handshake fails unless ffi/hooks.lua has configured it.
		w.lines(module + "_ssl_conf_command VerifyMode Peer;")
	}
}

func (c conf) securedPools(w *writer) {
	if !slices.ContainsFunc(c.profiles, profile.pushedTLS) {
		return
	}
	for i := number(1); i <= securedPools; i++ {
		w.block(func() {
			picked(w, c.unavailableTLS)
			c.keepConnections(w, min(c.http.Pool.Timeout, securedIdle))
		}, "upstream", join{literal("headgate_https_"), i})
	}
	unkeptPool(w, "headgate_https_unkept", c.unavailableTLS)
	unkeptPool(w, "headgate_grpcs_unkept", c.unavailableTLS)
}

// retryLocation returns the name of the location that retries a request. The streaming copies of a location need no separate
// retry location, because a streamed body is never sent again.
func (p profile) retryLocation() literal {
	p.uploadCopy = ""
	return p.location() + "_again"
}

// writeRetryErrorPages sends 502 and 504 to the retry location, and other errors to their error pages.
func failedTries(w *writer, p profile) {
	w.lines("recursive_error_pages on;", "error_page 502 504 = "+p.retryLocation()+";")
	for _, status := range p.errorStatuses() {
		errorPage(w, status)
	}
	interceptErrors(w, p)
}

// writeRetryLocation writes the retry location of a supervised profile. It does not run the filters again, but keeps their variables.
func (c conf) retries(w *writer, p profile) {
	if !p.Supervised || !p.Steps || p.uploadCopy != "" {
		return
	}
	w.block(func() {
		w.lines("rewrite_by_lua_block { headgate.retry() }")
		if !p.limited { // with concurrency limits, an abort must not end the next attempt, so only Lua watches the client
			w.lines("lua_check_client_abort on;") // the backoff before a retry may last for hours
		}
		c.responsePhasesWith(w, c.bufferingCall(p))
		bodyFilter(w, p)
		failedTries(w, p)
		c.inspect(w, p)
		c.compression(w, p)
		c.directives(w, p)
	}, "location", p.retryLocation())
}
