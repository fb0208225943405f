package nginxconf

import "headgate/gateway/model"

// A Service with concurrency limits needs two things that nginx cannot set per request:
//   - nginx must wait for the response after the client has left, because the pod usually keeps working on the request.
//   - Some connections must not be kept alive, because servers such as Apache prefork spend a thread on each idle connection.
//
// So if any Service has limits, each location gets a copy whose name ends in "_limited", and which waits for the response. For the second
// need, Lua picks a pool (upstream block) without keepalive.

func hasLimits(u *model.Upstream) bool { return u.Limits.PeerRequests > 0 || u.Limits.Requests > 0 }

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

// gRPC needs no "_limited" copy, because its servers stop working on a cancelled request.
func (c conf) writeConcurrencyLimitLocations(w *writer) {
	if !c.hasConcurrencyLimits {
		return
	}
	c.writeWaitingLocations(w)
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

// A request with a large body waits for a Service in one of these locations, where Lua can read the body within the route's limits. Lua
// then moves it on, except to "location /", which has no name. So the location for the default profile also proxies.
func (c conf) writeWaitingLocations(w *writer) {
	const wait = literal("rewrite_by_lua_block { headgate.wait() }")
	if !c.defaultProfile.StreamsRequestBody() {
		c.writeDefaultLocation(w, "@headgate_waiting", wait)
	}
	for _, p := range c.profiles {
		if p.Calls || p.StreamsRequestBody() {
			continue
		}
		w.blockWithArgs("location", []value{p.location() + "_waiting"}, func() {
			w.lines(wait)
			c.writeFullDiskPage(w, p)
			c.writeRequestBodyLimits(w, p)
			writeNumber(w, "client_body_timeout", p.Tuning.BodySeconds)
		})
	}
}

func writeIgnoreClientAbort(w *writer, module literal, p profile) {
	if p.forConcurrencyLimits {
		w.lines(module + "_ignore_client_abort on;")
	}
}

// writeConcurrencyLimitSettings tells Lua that the "_limited" copies exist. It also passes on the body size limit of "location /", because
// Lua must check Content-Length itself before it sends a request to a copy.
func (c conf) writeConcurrencyLimitSettings(w *writer) {
	if !c.hasConcurrencyLimits {
		return
	}
	bodyLimit := c.defaultProfile.BodyClass.Bytes()
	if c.limitedByBodySpace(c.defaultProfile) {
		bodyLimit = c.settings.BodySpaceBytes
	}
	w.lines("limited = true,")
	if c.defaultProfile.StreamsRequestBody() {
		w.lines("default_streams = true,")
	}
	c.assignValue(w, "default_body_limit", number(bodyLimit))
}
