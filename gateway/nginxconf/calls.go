package nginxconf

import "slices"

// callsSocket receives the requests that Lua itself makes and that need HTTP/2 or verified TLS (calls.lua).
const callsSocket = "calls.sock"

// callsServer has the locations of the profiles with Calls. Lua has written all headers of these requests.
func (c conf) callsServer(w *writer) {
	if !slices.ContainsFunc(c.profiles, func(p profile) bool { return p.Calls }) {
		return
	}
	w.block(func() {
		w.directive("listen", path{"unix:" + c.calls.text}, literal("backlog=4096"))
		c.largerHeaders(w)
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
				w.block(func() { c.directives(w, p) }, "location", literal("@"+p.Name()))
			}
		}
	}, "server")
}

// largerHeaders makes room for a request that the gateway has lengthened.
func (c conf) largerHeaders(w *writer) {
	w.directive("large_client_header_buffers", number(max(4, c.http.LargeHeaderBuffers)), formatSize(max(64<<10, 2*c.http.LargeHeaderBufferBytes)))
}
