package nginxconf

// retrySocket is the name of the Unix socket for a self-test (spare_try.lua). With this test, a worker finds out whether this nginx retries
// a request after the backend has closed a keepalive connection.
const retrySocket = "retry.sock"

// writeRetryTestServer writes the server for that test. The location /ask proxies to the location /answer of the same server:
//
//  1. The worker's first request to /ask leaves a keepalive connection to /answer in the pool.
//  2. Its second request reuses that connection. /answer closes a reused connection without a response (444).
//  3. The response header Tries lists the attempts that nginx has made. If it has two entries, nginx has retried.
func (c conf) writeRetryTestServer(w *writer) {
	w.block("upstream headgate_retry", func() {
		w.directive("server", path{"unix:" + c.retrySocket.text}, literal("max_fails=0"))
		w.lines("balancer_by_lua_block { headgate.balance_retry() }", "keepalive 1;")
	})
	w.block("server", func() {
		w.directive("listen", path{"unix:" + c.retrySocket.text})
		if c.http.KeepAliveTimeout == 0 || c.http.KeepAliveRequests == 1 { // the test needs keepalive, even if it is disabled globally
			w.lines("keepalive_timeout 75s;", "keepalive_requests 1000;")
		}
		w.lines(
			"access_log off;",
			"# It fails on purpose: nobody needs to read of it.",
			"error_log /dev/null emerg;",
			"location = /ask {",
			"    proxy_pass http://headgate_retry/answer;",
			`    proxy_set_header Connection "";`,
			"    add_header Tries $upstream_addr always;",
			"}",
			"location = /answer {",
			"    if ($connection_requests != 1) {",
			"        return 444;",
			"    }",
			"    return 204;",
			"}",
		)
		c.writeCachePeekLocation(w)
	})
}
