package nginxconf

import "slices"

// callsSocket carries the requests that Lua filters send themselves ("calls"), if those need HTTP/2 or verified TLS.
const callsSocket = "calls.sock"

func (c conf) writeCallsServer(w *writer) {
	if !slices.ContainsFunc(c.profiles, func(p profile) bool { return p.Calls }) {
		return
	}
	w.block("server", func() {
		w.directive("listen", path{"unix:" + c.callsSocket.text}, literal("backlog=4096"))
		c.writeLargerHeaderBuffers(w)
		w.lines(
			"access_log off;",
			"gzip off;",
			"keepalive_timeout 75s;",
			"ignore_invalid_headers off;",
			"proxy_set_header Host $http_host;",
			`proxy_set_header Connection "";`,
			"add_header X-Headgate-Connection $upstream_http_connection always;", // nginx passes on the headers that it names, but not the list
			"server_rewrite_by_lua_block { headgate.call() }",
			"log_by_lua_block { headgate.end_call() }",
		)
		for _, p := range c.profiles {
			if p.Calls {
				w.blockWithArgs("location", []value{literal("@" + p.Name())}, func() { c.writeLocationBody(w, p) })
			}
		}
	})
}

// writeLargerHeaderBuffers raises the header limits of an internal server, because the gateway may have made the request longer.
func (c conf) writeLargerHeaderBuffers(w *writer) {
	const minCount, minBytes = 4, 64 << 10
	count := max(minCount, c.http.LargeHeaderBuffers)
	size := max(minBytes, 2*c.http.LargeHeaderBufferBytes)
	w.directive("large_client_header_buffers", number(count), formatSize(size))
}
