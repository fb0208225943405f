package nginxconf

import (
	"slices"
)

// header is a request header that nginx sends to a backend. Its value is any text that is safe to write into nginx.conf, such as a literal
// (a constant of this package) or a number.
type header struct {
	name  name
	value value
}

// backendHeaders returns the headers that a backend gets over any protocol: the standard headers, with the administrator's global changes.
func (c conf) backendHeaders() []header { return c.withGlobalHeaders(c.standardHeaders()) }

// standardHeaders returns the headers that ingress-nginx also sends to a backend. Host is always the first.
func (c conf) standardHeaders() []header {
	host := literal("$headgate_host")
	scheme := literal("$scheme")
	var port value = literal("$server_port")
	switch {
	case c.trustsProxies():
		// These variables prefer the values that a trusted proxy has sent.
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
	}
}

// backendRequestHeadersOf returns the headers that the nginx location of a profile (a set of proxy settings) sends.
func (c conf) backendRequestHeadersOf(p profile) []header {
	if p.Calls { // the location is for requests that Lua filters send themselves, with their own headers
		return []header{{"Host", literal("$http_host")}}
	}
	headers := c.backendHeaders()
	if p.PeerHost { // the route overrides Host, which is the first header
		headers[0].value = literal("$headgate_peer_host")
	}
	// An Ingress's nginx snippet may override a header. In that case, send a variable that Lua can set, instead of the fixed value.
	for i, h := range headers {
		if variable := p.headerVariable(h); variable != nil {
			headers[i].value = variable
		}
	}
	return headers
}

// writeRequestHeaders writes the proxy_set_header directives for HTTP/1. Where possible, it packs the standard headers into one directive
// with joinHeaders, which is faster.
func (c conf) writeRequestHeaders(w *writer, headers []header) {
	standard := c.standardHeaders()
	constantSchemeAndPort := c.listener != nil && !c.trustsProxies()
	// Headers can be joined if the list starts with the unchanged standard headers. Any further headers keep their own directives.
	isLongEnough := len(headers) >= len(standard)
	canJoin := constantSchemeAndPort && isLongEnough && slices.Equal(headers[:len(standard)], standard)
	headers = withUpgrade(headers)
	if canJoin {
		standardCount := len(standard) + 2 // plus Upgrade and Connection
		headers = append(joinHeaders(headers[:standardCount]), headers[standardCount:]...)
	}
	writeProxySetHeaders(w, headers)
}

// withUpgrade inserts the headers for WebSockets after Host.
func withUpgrade(headers []header) []header {
	return slices.Insert(headers, 1, header{"Upgrade", literal("$headgate_upgrade")}, header{"Connection", literal("$headgate_connection")})
}

func writeProxySetHeaders(w *writer, headers []header) {
	for _, h := range headers {
		w.directive("proxy_set_header", h.name, h.value)
	}
}

// joinHeaders packs the standard headers into the value of the first header, Host, separated by line breaks. That saves time, because nginx
// is slow to evaluate a proxy_set_header: Lua builds all headers in the time that one directive takes. A shortened result looks like this:
//
//	proxy_set_header Host "$hg_head\r\nX-Forwarded-Port: 443\r\nX-Scheme: https";
//	proxy_set_header X-Forwarded-Port "";
//	proxy_set_header X-Scheme "";
//
// Headers with constant values are written into the value directly. Lua fills $hg_head with the host, followed by the headers whose values
// vary by request. The directives with empty values remove any such headers that the client has sent.
func joinHeaders(standard []header) []header {
	const empty = literal(`""`)
	const quote = literal(`"`)
	hostValue := join{literal("$hg_head")} // a join concatenates its parts
	result := make([]header, len(standard))
	for i, h := range standard {
		result[i] = header{h.name, empty}
		valueText := h.value.appendTo(nil) // the value as it would appear in nginx.conf
		isVariable := valueText[0] == '$'
		if h.value != empty && !isVariable { // a header with a variable value is left to Lua
			hostValue = append(hostValue, literal(`\r\n`), h.name, literal(": "), h.value)
		}
	}
	result[0].value = join{quote, hostValue, quote}
	return result
}
