package nginxconf

// retrySocket is the name of the Unix socket for a self-test. With it, a worker finds out whether this nginx retries a request
// after the backend has closed a keepalive connection (spare_try.lua).
const retrySocket = "retry.sock"

// writeRetryTestServer writes the server for that test. /ask proxies to /answer, which drops any reused connection.
// The response header Tries lists the attempts that nginx made. The first request to /ask leaves a keepalive connection in the pool.
// The next request reuses it, and /answer closes it without a response (444). If Tries then has two entries, nginx has retried.
func (c conf) writeRetryTestServer(w *writer) {
	w.block(func() {
		w.directive("server", path{"unix:" + c.retrySocket.text}, literal("max_fails=0"))
		w.lines("balancer_by_lua_block { headgate.balance_retry() }", "keepalive 1;")
	}, "upstream headgate_retry")
	w.block(func() {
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
	}, "server")
}
