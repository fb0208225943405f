package nginxconf

import "headgate/gateway/model"

// A Service with concurrency limits needs two things that nginx cannot set per request:
//   - nginx must wait for the response after the client has left, because the pod usually keeps working on the request.
//   - Some connections must not be kept alive, because servers such as Apache prefork spend a thread on each idle connection.
//
// So if any Service has limits, nginx.conf gets two additions. Each location gets a copy whose name ends in "_limited", and which waits for
// the response. And there are two more pools (upstream blocks), which have no keepalive. For each request, lua/headgate/route/limited.lua
// decides whether to use them.

func hasLimits(u *model.Upstream) bool { return u.Limits.PeerRequests > 0 || u.Limits.Requests > 0 }

// location returns the name of the nginx location of a profile (a set of proxy settings). A copy for large uploads or for concurrency
// limits has the name of the original profile plus a suffix for each, as in "@<profile>_streamed_limited".
func (p profile) location() literal {
	original := p.originalName
	if original == "" {
		original = p.Name()
	}
	location := literal("@"+original) + literal(p.uploadCopyKind)
	if p.forConcurrencyLimits {
		return location + "_limited"
	}
	return location
}

// writeConcurrencyLimitLocations writes the "_limited" copies. gRPC needs none, because its servers stop working on a cancelled request.
func (c conf) writeConcurrencyLimitLocations(w *writer) {
	if !c.hasConcurrencyLimits {
		return
	}
	// c and p are values, not pointers, so setting forConcurrencyLimits affects only the locations written here. A profile can have extra
	// locations for large uploads, which get "_limited" copies too.
	c.defaultProfile.forConcurrencyLimits = true
	c.writeDefaultLocation(w, "@headgate_limited")
	c.writeDefaultUploadCopies(w)
	for _, p := range c.profiles {
		if p.Protocol != model.ProtocolGRPC && p.Protocol != model.ProtocolGRPCS {
			p.forConcurrencyLimits = true
			c.writeProfileWithCopies(w, p)
		}
	}
}

// writeIgnoreClientAbort makes a "_limited" location wait for the response after the client has left. module is "proxy" or "fastcgi".
func writeIgnoreClientAbort(w *writer, module literal, p profile) {
	if p.forConcurrencyLimits {
		w.lines(module + "_ignore_client_abort on;")
	}
}

// writeLimitedPools writes the two upstream blocks without keepalive. Lua chooses the pod for each request. If there is none, nginx uses
// the given socket, which responds with 503.
func (c conf) writeLimitedPools(w *writer) {
	if c.hasConcurrencyLimits {
		writePoolWithoutKeepalive(w, "limited_http", c.unavailableSocket)
		writePoolWithoutKeepalive(w, "limited_https", c.unavailableTLSSocket)
	}
}

// writeConcurrencyLimitSettings tells Lua that the "_limited" copies exist. It also passes on the body size limit of "location /", because
// Lua must check Content-Length itself before it sends a request to a copy.
func (c conf) writeConcurrencyLimitSettings(w *writer) {
	if !c.hasConcurrencyLimits {
		return
	}
	bodyLimit := c.defaultProfile.BodyClass.Bytes()
	if c.limitedByBodySpace(c.defaultProfile) { // the disk space for request bodies is the effective limit
		bodyLimit = c.settings.BodySpaceBytes
	}
	w.lines("limited = true,")
	c.assignValue(w, "default_body_limit", number(bodyLimit))
}
