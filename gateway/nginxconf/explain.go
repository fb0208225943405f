package nginxconf

import (
	"path/filepath"
	"slices"

	"headgate/gateway/model"
)

// ExplainSocket returns the Unix socket through which `headgate explain` simulates requests to an HTTP or HTTPS listener. A connection
// starts with a PROXY protocol header, which has the simulated addresses of the client and the listener. After that, the socket speaks the
// listener's protocol, including TLS.
func (l Layout) ExplainSocket(s model.Scheme) string {
	name := "explain.sock"
	if s == model.HTTPS {
		name = "explain-https.sock"
	}
	return filepath.Join(filepath.Dir(l.ControlSocket), name)
}

// fakeBackendSocket is the backend of every explained request. It reports what a real backend would receive.
const fakeBackendSocket = "explained.sock"

// The explain servers have the same routing, certificates and body limits as a real listener. They do not buffer the request body, because
// `headgate explain` may announce a body without sending it.
func (c conf) writeExplainServers(w *writer) {
	w.block("upstream headgate_explained", func() {
		w.directive("server", path{"unix:" + c.fakeBackendSocket.text}, literal("max_fails=0"))
	})
	for _, s := range []model.Scheme{model.HTTP, model.HTTPS} {
		hasScheme := func(l model.Listener) bool { return l.Scheme == s }
		if s == model.HTTP || slices.ContainsFunc(c.listeners, hasScheme) {
			c.writeExplainServer(w, s)
		}
	}
	w.block("server", func() {
		w.directive("listen", path{"unix:" + c.fakeBackendSocket.text})
		w.lines(
			"access_log off;",
			"keepalive_timeout 0;",
			"client_max_body_size 0;",
			"# A rewrite may lengthen what the client sent.",
		)
		c.writeLargerHeaderBuffers(w)
		w.lines(
			"# What nginx would refuse as a peer, another peer might take.",
			"error_page 400 = /;", // Report even a request that nginx finds malformed, because a real backend might accept it.
			"location / {",
			`    content_by_lua_block { headgate.explained() }`,
			"}",
		)
	})
}

func (c conf) writeExplainClientIP(w *writer) {
	const trustExplainCommand = "set_real_ip_from unix:;" // `headgate explain` connects over a Unix socket
	if !c.takesClientIPFromForwardedFor() {
		w.lines(trustExplainCommand, "real_ip_header proxy_protocol;")
		return
	}
	// The real listeners take the client IP from X-Forwarded-For, so `headgate explain` appends the simulated IP to that header. This server
	// inherits real_ip_header from the http block, and must trust the same proxies as a real listener.
	for _, p := range c.settings.TrustedProxies {
		w.directive("set_real_ip_from", prefix(p))
	}
	w.lines(trustExplainCommand)
}

func (c conf) writeExplainServer(w *writer, scheme model.Scheme) {
	w.block("server", func() {
		if scheme == model.HTTPS {
			w.directive("listen", path{"unix:" + c.explainHTTPSSocket.text}, literal("ssl proxy_protocol"))
			c.writeCertificates(w)
		} else {
			w.directive("listen", path{"unix:" + c.explainHTTPSocket.text}, literal("proxy_protocol"))
		}
		c.writeExplainClientIP(w)
		w.lines(
			`server_name "";`,
			"access_log off;",
			"keepalive_timeout 0;",
			"add_header X-Headgate-Explain $headgate_explain always;",
			"add_header X-Headgate-Reason $headgate_reason always;",
			stickyCookieDirective,
			c.routerDirective("explain", scheme),
			"proxy_request_buffering off;",
			"proxy_buffering off;",
			"proxy_buffer_size 64k;",
			"proxy_buffers 4 64k;",
			"proxy_next_upstream off;",
		)
		const passToFakeBackend = "proxy_pass http://headgate_explained$headgate_target;" // Lua sets the variable if it rewrites the URL
		w.block("location /", func() {
			writeMaxBodySize(w, c.settings.DefaultProfile.BodyClass)
			w.lines(passToFakeBackend)
		})
		for _, p := range c.profiles {
			if p.Calls { // no route has such a profile
				continue
			}
			w.blockWithArgs("location", []value{literal("@" + p.Name())}, func() {
				overridesRequestHeaders := p.PeerHost || p.Tuning.Headers
				if overridesRequestHeaders {
					c.writeHeaderDefaults(w, p)
					writeRequestHeaders(w, c.backendRequestHeadersOf(p))
				}
				if p.Steps {
					w.lines(runFilters, "log_by_lua_block { headgate.end_steps() }")
				}
				writeMaxBodySize(w, p.BodyClass)
				w.lines(passToFakeBackend)
			})
		}
	})
}
