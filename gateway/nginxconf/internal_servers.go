package nginxconf

import (
	"slices"

	"headgate/gateway/model"
)

// controlBody limits the body of a control request. It must fit the largest configuration record, which is 1 MiB plus a header.
const controlBody = literal("2m")

// writeControlServer writes the server through which the daemon sends configuration to Lua. That includes private keys,
// so the body buffer is as large as the body limit, and nothing is ever written to a temporary file.
func (c conf) writeControlServer(w *writer) {
	w.block(func() {
		w.directive("listen", path{"unix:" + c.controlSocket.text})
		w.lines("access_log off;")
		w.directive("client_max_body_size", controlBody)
		w.directive("client_body_buffer_size", controlBody)
		w.lines(
			"client_body_in_single_buffer on;",
			"# A kept connection would stay with a worker that a reload has retired.",
			"keepalive_timeout 0;",
			"location / {",
			`    content_by_lua_block { headgate.control() }`,
			"}",
		)
	}, "server")
}

// writeUnavailableServers writes internal servers that respond with 503, one for each backend protocol in use.
// The balancer sends a request there if its Service has no endpoint.
func (c conf) writeUnavailableServers(w *writer) {
	c.writeUnavailableServer(w, c.unavailableSocket)
	uses := func(protocols ...model.Protocol) bool {
		return slices.ContainsFunc(c.profiles, func(p profile) bool { return slices.Contains(protocols, p.Protocol) })
	}
	// Older nginx versions enable HTTP/2 with a listen option. Newer versions need a directive, so the option is left empty.
	http2 := literal("http2")
	if c.hasHTTP2Directive {
		http2 = ""
	}
	if uses(model.ProtocolGRPC) {
		c.writeUnavailableServer(w, c.unavailableHTTP2Socket, http2)
	}
	if uses(model.ProtocolHTTPS, model.ProtocolGRPCS) && c.defaultCertificate.text != "" {
		c.writeUnavailableServer(w, c.unavailableTLSSocket, "ssl", http2)
	}
}

// writeUnavailableServer writes one such server. options are for its listen directive. Any option, even an empty one, implies HTTP/2.
func (c conf) writeUnavailableServer(w *writer, socket path, options ...literal) {
	w.block(func() {
		listen := []value{path{"unix:" + socket.text}}
		for _, o := range options {
			if o != "" {
				listen = append(listen, o)
			}
		}
		w.directive("listen", listen...)
		if len(options) > 0 && c.hasHTTP2Directive {
			w.lines("http2 on;")
		}
		if slices.Contains(options, "ssl") {
			w.directive("ssl_certificate", c.defaultCertificate)
			w.directive("ssl_certificate_key", c.defaultKey)
		}
		w.lines(
			"access_log off;",
			"client_max_body_size 0;",
			"default_type text/plain;",
			"location / {",
			`    return 503 "503 Service Temporarily Unavailable\n";`,
			"}",
		)
	}, "server")
}
