package nginxconf

import (
	"slices"
)

type header struct {
	name  name
	value value
}

func (c conf) backendHeaders() []header { return c.withGlobalHeaders(c.standardHeaders()) }

// These are the headers that ingress-nginx also sends. Host is always the first.
func (c conf) standardHeaders() []header {
	host := literal("$headgate_host")
	scheme := literal("$scheme")
	var port value = literal("$server_port")
	switch {
	case c.trustsProxies():
		host = "$headgate_best_host"
		scheme = "$headgate_scheme"
		port = literal("$headgate_port")
	case c.listener != nil:
		// We are inside the server block of one listener, so scheme and port are known. Constants save a lookup for each request.
		scheme = schemeOf(c.listener.Scheme)
		port = c.clientPort(*c.listener)
	}
	return []header{
		{"Host", host},
		{"X-Request-ID", literal("$headgate_request_id")}, {"X-Real-IP", literal("$remote_addr")}, {"X-Forwarded-For", literal("$remote_addr")},
		{"X-Forwarded-Host", host}, {"X-Forwarded-Port", port}, {"X-Forwarded-Proto", scheme}, {"X-Forwarded-Scheme", scheme},
		{"X-Scheme", scheme}, {"X-Original-Forwarded-For", literal("$http_x_forwarded_for")},
		{"X-Original-Forwarded-Host", literal("$http_x_forwarded_host")},
		{"Proxy", literal(`""`)}, // an empty value removes the client's header, which prevents the httpoxy attack
		// This belongs to the client's connection. nginx itself removes Keep-Alive and TE. The headers that Connection names stay, or a client
		// could remove those of a trusted proxy.
		{"Proxy-Connection", literal(`""`)},
	}
}

func (c conf) backendRequestHeadersOf(p profile) []header {
	if p.Calls {
		return []header{{"Host", literal("$http_host")}}
	}
	headers := c.backendHeaders()
	if p.PeerHost {
		headers[0].value = literal("$headgate_peer_host")
	}
	for i, h := range headers {
		if variable := p.headerVariable(h); variable != nil {
			headers[i].value = variable
		}
	}
	return headers
}

func writeRequestHeaders(w *writer, headers []header) {
	upgrade := []header{{"Upgrade", literal("$headgate_upgrade")}, {"Connection", literal("$headgate_connection")}}
	for _, h := range slices.Concat(headers[:1], upgrade, headers[1:]) {
		w.directive("proxy_set_header", h.name, h.value)
	}
}

// hideConnectionHeaders hides the response headers that belong to the backend's connection (RFC 9110 section 7.6.1). An HTTP/2 client must
// reject a response that has one. nginx itself removes Connection, Keep-Alive and Transfer-Encoding.
// With Persistent-Auth, IIS promises that its connection stays logged in, and git would then send no further Kerberos ticket.
func hideConnectionHeaders(w *writer, module literal) {
	for _, header := range []literal{"Upgrade", "Proxy-Connection", "TE", "Persistent-Auth"} {
		w.lines(module + "_hide_header " + header + ";")
	}
}
