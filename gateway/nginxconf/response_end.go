package nginxconf

import "headgate/gateway/model"

// writeResponseEndFilter lets an HTTP/2 response end with its last data. Without buffering, nginx would otherwise send an empty frame in
// a write of its own, which costs a web site about 3 % of its CPU time.
func (c conf) writeResponseEndFilter(w *writer, p profile) {
	servesHTTP2 := c.listener != nil && c.listener.Scheme == model.HTTPS && c.listener.HTTP2
	// A plugin, the firewall or an include file may hold back a part of the body, add a trailer, or have a Lua body filter of its own.
	mayChangeBody := p.BodyFilter || p.resolvedFirewall != nil ||
		len(c.includes[HTTPContext])+len(c.includes[ServerContext])+len(c.includes[LocationContext]) > 0
	if servesHTTP2 && !p.Buffering && !mayChangeBody {
		w.lines("body_filter_by_lua_block { headgate.end_response() }")
	}
}
