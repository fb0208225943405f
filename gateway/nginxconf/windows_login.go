package nginxconf

// loginPools is the number of NTLM handshakes that a worker can have in progress. upstream/windows_login.lua relies on this number, and on
// the two durations below.
const loginPools = 64

// writeLoginPools writes the pools that Lua lends to one handshake at a time. A handshake has two requests, so nginx itself closes the
// connection once it is logged in. A pool is empty when it is lent, so it can serve both HTTP and HTTPS, which saves 0.7 MiB.
func (c conf) writeLoginPools(w *writer) {
	for i := number(1); i <= loginPools; i++ {
		w.blockWithArgs("upstream", []value{join{literal("login"), i, literal("_any")}}, func() {
			writeLuaBalancer(w, c.unavailableSocket)
			w.lines("keepalive 1;", "keepalive_requests 2;", "keepalive_time 10s;", "keepalive_timeout 5s;")
		})
	}
}
