package nginxconf

import "headgate/gateway/model"

// switchesToH2C reports whether Lua must tell HTTP/2 from HTTP/1.1 on a listener, because this nginx cannot (lua/headgate/listener/h2c.lua).
func (c conf) switchesToH2C(l model.Listener) bool {
	return l.Scheme == model.HTTP && l.HTTP2 && !c.http2Directive
}

// routerOf writes the router's phase of a listener.
func (c conf) routerOf(w *writer, l model.Listener) {
	if !c.switchesToH2C(l) {
		w.lines(c.router("route", l.Scheme))
		return
	}
	// A request without a path cannot go to a named location at once.
	w.lines(c.router("route_or_h2c", l.Scheme), "error_page 400 /;")
	w.block(func() {
		if l.ProxyProtocol {
			w.lines("rewrite_by_lua_block { headgate.switch_to_h2c(true) }")
		} else {
			w.lines("rewrite_by_lua_block { headgate.switch_to_h2c(false) }")
		}
		w.lines("access_log off;", "log_by_lua_block { return }") // the preface is no request
	}, "location @headgate_h2c")
}
