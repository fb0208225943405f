package nginxconf

import "slices"

// callsSocket receives the outgoing requests of Lua filters that need HTTP/2 or verified TLS. nginx then proxies them (calls.lua).
const callsSocket = "calls.sock"

// writeCallsServer writes the internal server for callsSocket. It has one location for each profile (set of proxy settings) that
// such requests use (Calls), for example the requests to a gRPC authentication server. Lua supplies all their headers.
func (c conf) writeCallsServer(w *writer) {
	if !slices.ContainsFunc(c.profiles, func(p profile) bool { return p.Calls }) {
		return
	}
	w.block(func() {
		w.directive("listen", path{"unix:" + c.callsSocket.text}, literal("backlog=4096"))
		c.writeLargerHeaderBuffers(w)
		w.lines(
			"access_log off;",
			"gzip off;",
			"keepalive_timeout 75s;",
			"ignore_invalid_headers off;",
			"proxy_set_header Host $http_host;",
			`proxy_set_header Connection "";`,
			"server_rewrite_by_lua_block { headgate.call() }",
			"log_by_lua_block { headgate.end_call() }",
		)
		for _, p := range c.profiles {
			if p.Calls {
				w.block(func() { c.writeLocationBody(w, p) }, "location", literal("@"+p.Name()))
			}
		}
	}, "server")
}

// writeLargerHeaderBuffers raises the header limits of an internal server, because the gateway may have made the request longer.
func (c conf) writeLargerHeaderBuffers(w *writer) {
	const minCount, minBytes = 4, 64 << 10
	count := max(minCount, c.http.LargeHeaderBuffers)
	size := max(minBytes, 2*c.http.LargeHeaderBufferBytes)
	w.directive("large_client_header_buffers", number(count), formatSize(size))
}
