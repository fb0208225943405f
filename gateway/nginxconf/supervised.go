package nginxconf

import (
	"slices"
	"time"

	"headgate/gateway/model"
)

// The pools for pushed TLS, and how long they keep a connection at most. upstream/policy/pools.lua relies on both.
const (
	securedPools = 32
	securedIdle  = time.Minute
)

// pushedTLS reports whether Lua supplies the TLS settings of each connection.
func (p profile) pushedTLS() bool {
	return p.Supervised && (p.Protocol == model.ProtocolHTTPS || p.Protocol == model.ProtocolGRPCS)
}

// peerTLS writes the TLS settings towards a peer; module is "proxy" or "grpc".
func (p profile) peerTLS(w *writer, module literal) {
	p.identity.directives(w, module)
	if p.Supervised {
		// No authority is trusted here: a handshake fails unless ffi/hooks.lua has prepared it.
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

// retryLocation is shared with the profile's copies for uploads, because a streamed body is never sent again.
func (p profile) retryLocation() literal {
	p.uploadCopy = ""
	return p.location() + "_again"
}

// failedTries writes where the failed tries of a supervised profile go, and its other errors.
func failedTries(w *writer, p profile) {
	w.lines("recursive_error_pages on;", "error_page 502 504 = "+p.retryLocation()+";")
	for _, status := range p.errorStatuses() {
		errorPage(w, status)
	}
	interceptErrors(w, p)
}

// retries writes the retry location of a supervised profile. It runs no filters, and keeps the variables that they have set.
func (c conf) retries(w *writer, p profile) {
	if !p.Supervised || !p.Steps || p.uploadCopy != "" {
		return
	}
	w.block(func() {
		w.lines("rewrite_by_lua_block { headgate.retry() }")
		if !p.limited { // there the directive would also end the next try, so Lua alone watches the client during the pause
			w.lines("lua_check_client_abort on;") // a pause may last for hours
		}
		c.responsePhasesWith(w, c.bufferingCall(p))
		bodyFilter(w, p)
		failedTries(w, p)
		c.inspect(w, p)
		c.compression(w, p)
		c.directives(w, p)
	}, "location", p.retryLocation())
}
