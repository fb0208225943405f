package nginxconf

import "slices"

// writeAutoHTTP declares $headgate_auto, the proxy_pass argument for routes that use TLS to the backend only if the client used TLS.
//
// The Lua router always sets $hg_pool to a TLS keepalive pool, optionally followed by a request target. A pool must not mix connections
// with and without TLS. So for plain HTTP, the maps replace the pool's name and keep the target.
//
// A pool is an upstream block. For example, if $hg_pool is "<TLS pool>/cart", then $headgate_auto is "https://<TLS pool>/cart" for an
// HTTPS client, and "http://headgate_auto/cart" for an HTTP client.
func (c conf) writeAutoHTTP(w *writer) {
	if !slices.ContainsFunc(c.profiles, func(p profile) bool { return p.AutoHTTP }) {
		return
	}
	// Declare the pool for plain HTTP. Its only static server is a placeholder socket, because the Lua balancer chooses the endpoints.
	c.writeKeepalivePool(w, literal("headgate_auto"), c.unavailableSocket)
	plainPool := literal("headgate_auto")
	// Upstreams with concurrency limits use separate pools, whose names start with "limited_".
	if c.hasConcurrencyLimits {
		plainPool = "$headgate_auto_pool"
		w.lines(`map $hg_pool $headgate_auto_pool { default headgate_auto; "~^limited_" limited_http; }`)
	}
	w.lines(
		// The target is the part of $hg_pool from its first slash on.
		`map $hg_pool $headgate_auto_target { default ""; "~^[^/]*(?<headgate_behind_pool>/.*)" $headgate_behind_pool; }`,
		`map $https $headgate_auto { default http://`+plainPool+`$headgate_auto_target; on https://$hg_pool; }`,
	)
}
