package nginxconf

import "strings"

// trusts reports whether a proxy in front may say which scheme, host or port the client used.
func (c conf) trusts() bool {
	return (c.settings.UseForwardedHeaders || c.proxyProtocol) && len(c.settings.TrustedProxies) > 0
}

// addressFromHeader reports whether trusted proxies name the client in an HTTP header.
func (c conf) addressFromHeader() bool {
	return !c.proxyProtocol && (c.settings.UseForwardedHeaders || c.http.RealIP) && len(c.settings.TrustedProxies) > 0
}

func (c conf) addressFromForwardedFor() bool {
	return c.addressFromHeader() && strings.EqualFold(c.http.ClientHeader, "X-Forwarded-For")
}

func (c conf) appendsForwardedFor() bool { return c.trusts() && c.http.FullForwardedFor }

// realIP has nginx replace the address of a trusted proxy by that of its client.
func (c conf) realIP(w *writer) {
	if !c.trusts() && !c.addressFromHeader() {
		return
	}
	for _, p := range c.settings.TrustedProxies {
		w.directive("set_real_ip_from", prefix(p))
	}
	switch {
	case c.proxyProtocol:
		w.lines("real_ip_header proxy_protocol;")
		return
	case c.addressFromForwardedFor():
		w.lines("real_ip_header X-Forwarded-For;") // only in this spelling does nginx read all headers of the name
	default:
		w.directive("real_ip_header", name(c.http.ClientHeader))
	}
	w.lines("real_ip_recursive on;")
}

// sender is the address of whoever wrote the HTTP headers. A proxy that speaks the PROXY protocol only passes them on.
func (c conf) sender() literal {
	if c.proxyProtocol {
		return "$remote_addr"
	}
	return "$realip_remote_addr"
}

func (c conf) amongTrusted(w *writer, address, variable literal) {
	w.block(func() {
		w.lines("default 0;")
		for _, p := range c.settings.TrustedProxies {
			w.directive("", prefix(p), literal("1"))
		}
	}, "geo "+address+" "+variable)
}

// trustedSenders declares whose X-Forwarded-* headers are trusted, and the variables that follow from a PROXY header.
func (c conf) trustedSenders(w *writer) {
	if c.settings.UseForwardedHeaders {
		c.amongTrusted(w, c.sender(), "$headgate_trusted")
		c.amongTrusted(w, "$proxy_protocol_addr", "$headgate_explain_trusted")
	} else {
		w.lines(`map "" $headgate_trusted { default 0; }`, `map "" $headgate_explain_trusted { default 0; }`)
	}
	if c.appendsForwardedFor() {
		w.lines(`map $headgate_trusted$http_x_forwarded_for $headgate_forwarded_for { default $remote_addr; "~^1." "$http_x_forwarded_for, ` + c.sender() + `"; }`)
	}
	if !c.proxyProtocol {
		return
	}
	c.amongTrusted(w, "$realip_remote_addr", "$headgate_balancer")
	w.lines(
		`map $headgate_balancer$proxy_protocol_server_port $headgate_own_port { default $headgate_listener_port; "~^1." $proxy_protocol_server_port; }`,
		`# As in ingress-nginx: a load balancer that was reached on port 443 has ended TLS.`,
		`map $headgate_balancer:$proxy_protocol_server_port $headgate_own_scheme { default $scheme; 1:443 https; }`,
	)
}

// ownScheme is the client's scheme unless an HTTP header says otherwise.
func (c conf) ownScheme() literal {
	if c.proxyProtocol {
		return "$headgate_own_scheme"
	}
	return "$scheme"
}

// listenerPort is the variable for the published port of a listener.
func (c conf) listenerPort() literal {
	if c.proxyProtocol {
		return "$headgate_listener_port"
	}
	return "$headgate_own_port"
}
