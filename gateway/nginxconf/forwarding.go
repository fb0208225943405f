package nginxconf

import (
	"slices"

	"headgate/gateway/model"
)

func forwardingHeaders() []name {
	var names []name
	for _, h := range model.ForwardingHeaders() {
		names = append(names, name(h))
	}
	return names
}

// forwardingSwitches says what forwarding.lua removes, and whether anybody may send it.
func (c conf) forwardingSwitches(w *writer) {
	assignNames(w, "forwarding", forwardingHeaders())
	var trusted []name
	for _, network := range c.settings.TrustedProxies {
		trusted = append(trusted, name(network.Masked().String()))
	}
	assignNames(w, "trusted_proxies", trusted)
	if c.trusts() {
		w.lines("trusts = true,")
	}
	if c.trusts() && c.settings.UseForwardedHeaders {
		w.lines("trusts_headers = true,")
	}
}

// cleared removes the forwarding headers if no proxy is trusted. Setting a header to "" costs nothing per request, because nginx
// looks up each header anyway. If some clients are trusted, or a location sets its own headers, Lua removes them instead: a
// variable for each would slow down all requests, and gRPC has no room for so many headers.
func cleared() []header {
	var headers []header
	for _, h := range forwardingHeaders() {
		headers = append(headers, header{h, literal(`""`)})
	}
	return headers
}

// clientPort returns the port that clients of a listener connect to. If no listener of the scheme has the published port,
// something in between forwards it to this listener, so the published port is returned.
func (c conf) clientPort(l model.Listener) number {
	published := c.settings.HTTPPort
	if l.Scheme == model.HTTPS {
		published = c.settings.RedirectPort
	}
	direct := func(other model.Listener) bool {
		return other.OpenedBy == "" && other.Scheme == l.Scheme && other.Address.Port() == published
	}
	if published == 0 || l.OpenedBy != "" || slices.ContainsFunc(c.listeners, direct) {
		return number(l.Address.Port())
	}
	return number(published)
}

// forwardedPorts declares the port that the client of a trusted proxy used: the forwarded port, else the port of the forwarded
// host, else the default of the forwarded scheme. $headgate_port is the port that backends get for any client.
func (c conf) forwardedPorts(w *writer) {
	w.block(func() {
		w.lines("default $server_port;")
		seen := map[string]bool{}
		for _, l := range c.listeners {
			port := number(l.Address.Port())
			key := join{schemeOf(l.Scheme), port}
			if client := c.clientPort(l); client != port && !seen[string(key.appendTo(nil))] {
				seen[string(key.appendTo(nil))] = true
				w.directive("", key, client)
			}
		}
	}, "map $scheme$server_port "+c.listenerPort())
	https := number(c.settings.RedirectPort)
	http := number(c.settings.HTTPPort)
	if https == 0 {
		https = 443
	}
	if http == 0 {
		http = 80
	}
	w.block(func() {
		w.lines("default $headgate_own_port;")
		w.directive(`"~*^\s*(?:https|wss)\b"`, https)
		w.directive(`"~*^\s*(?:http|ws)\b"`, http)
	}, "map $http_x_forwarded_proto $headgate_scheme_port")
	w.lines(
		`map $http_x_forwarded_host $headgate_host_port {`,
		`    default $headgate_scheme_port;`,
		`    "~^\s*(?:\[[^\]]*\]|[^,\s:\[]+):(?<headgate_first_port>[0-9]{1,5})\s*(?:,|$)" $headgate_first_port;`,
		`}`,
		`map $http_x_forwarded_port $headgate_forwarded_port { default $http_x_forwarded_port; "" $headgate_host_port; }`,
		`map $headgate_trusted $headgate_port { default $headgate_own_port; 1 $headgate_forwarded_port; }`,
	)
}
