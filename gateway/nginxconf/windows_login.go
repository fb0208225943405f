package nginxconf

const (
	// loginPools is the number of NTLM handshakes that a worker can have in progress. One namespace gets three quarters of them.
	loginPools = number(64)
	// nginx keeps no connection of a handshake that is older than loginMaxAgeSeconds, and closes a kept one after loginIdleSeconds.
	loginMaxAgeSeconds, loginIdleSeconds = number(10), number(5)
)

// writeLoginPools writes the pools that Lua lends to one handshake at a time. A handshake has two requests, so nginx itself closes the
// connection once it is logged in. A pool is empty when it is lent, so it can serve both HTTP and HTTPS, which halves the pools' memory.
func (c conf) writeLoginPools(w *writer) {
	for i := number(1); i <= loginPools; i++ {
		w.blockWithArgs("upstream", []value{join{literal("login"), i, literal("_any")}}, func() {
			writeLuaBalancer(w, c.unavailableSocket)
			w.lines("keepalive 1;", "keepalive_requests 2;")
			w.directive("keepalive_time", join{loginMaxAgeSeconds, literal("s")})
			w.directive("keepalive_timeout", join{loginIdleSeconds, literal("s")})
		})
	}
}

func (c conf) writeLoginSettings(w *writer) {
	c.assignValue(w, "login_pools", loginPools)
	c.assignValue(w, "login_max_age", loginMaxAgeSeconds)
	c.assignValue(w, "login_idle", loginIdleSeconds)
	c.assignValue(w, "keepalive_requests", number(c.http.KeepAliveRequests))
}
