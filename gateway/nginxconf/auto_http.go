package nginxconf

import "slices"

// writeAutoHTTP declares $headgate_auto, the proxy_pass argument for routes that use TLS to the backend only if the client used TLS.
//
// For such a route, the Lua router always sets $hg_pool to the name of a TLS pool, optionally followed by a request target. A pool must not
// mix connections with and without TLS. So if the client used plain HTTP, the map directives below replace the pool's name, and keep the
// target.
func (c conf) writeAutoHTTP(w *writer) {
	if !slices.ContainsFunc(c.profiles, func(p profile) bool { return p.AutoHTTP }) {
		return
	}
	// The only static server is a placeholder socket, because the Lua balancer chooses the endpoints.
	c.writeKeepalivePool(w, literal("headgate_auto"), c.unavailableSocket)
	w.lines(
		// A connection that must not be kept needs a pool without keepalive here too. A pool for a Windows login serves both protocols.
		`map $hg_pool $headgate_auto_pool { default headgate_auto; "~^unkept_" unkept_http; "~^(?<headgate_lent>login\w+)" $headgate_lent; }`,
		`map $hg_pool $headgate_auto_target { default ""; "~^[^/]*(?<headgate_behind_pool>/.*)" $headgate_behind_pool; }`,
		`map $https $headgate_auto { default http://$headgate_auto_pool$headgate_auto_target; on https://$hg_pool; }`,
	)
}
