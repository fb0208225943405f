package nginxconf

import (
	"slices"
)

// header is a request header that nginx sends to a backend (peer).
type header struct {
	name  name
	value value
}

// peerHeaders are the headers that a peer gets over any protocol, as in ingress-nginx.
func (c conf) peerHeaders() []header { return c.withGlobalHeaders(c.standardHeaders()) }

// standardHeaders are the headers for a peer before the administrator's changes.
func (c conf) standardHeaders() []header {
	host := literal("$headgate_host")
	scheme := literal("$scheme")
	port := value(literal("$server_port"))
	switch {
	case c.trustsProxies():
		// These variables prefer the values that a trusted proxy has sent.
		host, scheme, port = "$headgate_best_host", "$headgate_scheme", literal("$headgate_port")
	case c.listener != nil:
		// We are inside the server block of one listener, so scheme and port are known. Constants save a lookup for each request.
		scheme, port = schemeOf(c.listener.Scheme), c.clientPort(*c.listener)
	}
	return []header{
		{"Host", host},
		{"X-Request-ID", literal("$headgate_request_id")}, {"X-Real-IP", literal("$remote_addr")}, {"X-Forwarded-For", literal("$remote_addr")},
		{"X-Forwarded-Host", host}, {"X-Forwarded-Port", port}, {"X-Forwarded-Proto", scheme}, {"X-Forwarded-Scheme", scheme},
		{"X-Scheme", scheme}, {"X-Original-Forwarded-For", literal("$http_x_forwarded_for")},
		{"X-Original-Forwarded-Host", literal("$http_x_forwarded_host")}, {"Proxy", literal(`""`)},
	}
}

// peerHeadersOf returns the headers that the nginx location of a profile (a set of proxy settings) sends.
func (c conf) peerHeadersOf(p profile) []header {
	if p.Calls { // the location is for requests that Lua filters send themselves, with their own headers
		return []header{{"Host", literal("$http_host")}}
	}
	headers := c.peerHeaders()
	if p.PeerHost { // the route overrides Host, which is the first header
		headers[0].value = literal("$headgate_peer_host")
	}
	// If a configuration snippet may override a header, send a variable instead of the fixed value.
	for i, h := range headers {
		if variable := p.headerVariable(h); variable != nil {
			headers[i].value = variable
		}
	}
	return headers
}

// writeRequestHeaders writes the proxy_set_header directives for HTTP/1. If the standard headers are unchanged, it uses joinHeaders.
func (c conf) writeRequestHeaders(w *writer, headers []header) {
	standard := c.standardHeaders()
	// Joining needs a constant scheme and port (see standardHeaders), and a list that starts with the unchanged standard headers.
	canJoin := c.listener != nil && !c.trustsProxies() && len(headers) >= len(standard) && slices.Equal(headers[:len(standard)], standard)
	headers = withUpgrade(headers)
	if canJoin {
		joinHeaders(headers[:len(standard)+2]) // plus Upgrade and Connection
	}
	setHeaders(w, headers)
}

// withUpgrade inserts the headers for WebSockets after Host.
func withUpgrade(headers []header) []header {
	return slices.Insert(headers, 1, header{"Upgrade", literal("$headgate_upgrade")}, header{"Connection", literal("$headgate_connection")})
}

func setHeaders(w *writer, headers []header) {
	for _, h := range headers {
		w.directive("proxy_set_header", h.name, h.value)
	}
}

// joinHeaders is an optimization. It packs all standard headers into the value of Host, separated by "\r\n", because nginx spends as much
// time on each header as Lua spends on all of them. Lua writes the variable headers into $hg_head (http/request_head.lua), and the
// constant headers are appended here. The other directives stay with empty values, so that they still remove the client's headers.
func joinHeaders(standard []header) {
	const none = literal(`""`)
	lines := join{literal(`"$hg_head`)}
	for i, h := range standard {
		// Append the header if its value is a constant, that is, neither empty nor an nginx variable.
		if h.value != none && h.value.appendTo(nil)[0] != '$' {
			lines = append(lines, literal(`\r\n`), h.name, literal(": "), h.value)
		}
		standard[i].value = none
	}
	standard[0].value = append(lines, literal(`"`))
}
