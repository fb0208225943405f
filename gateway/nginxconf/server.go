package nginxconf

import (
	"slices"

	"headgate/gateway/model"
)

func (c conf) writeServer(w *writer, listeners []model.Listener) {
	l := listeners[0]
	w.block("server", func() {
		c.writeListenDirectives(w, listeners)
		w.lines(`server_name "";`)
		if l.Scheme == model.HTTPS && l.OpenedBy == "" {
			// Name the hosts that must stay in this default block. Suppose that *.example.com has its own TLS settings, and so its own server block,
			// while shop.example.com uses the defaults. Unless shop.example.com is named here, nginx picks the block of the wildcard.
			defaultServer := serverKey{class: c.classOf(l)}
			writeServerNames(w, c.hostTLS.hosts[defaultServer])
		}
		c.writeServerBody(w, l)
	})
}

func (c conf) writeServerBody(w *writer, l model.Listener) {
	c.listener = &l
	if l.Scheme == model.HTTPS {
		c.writeClientHelloPhase(w)
		c.writeCertificates(w)
		c.writeClassSessionCache(w, l)
		c.offerHTTP3(w, l)
	}
	hideConnectionHeaders(w, "proxy")
	w.lines("add_header Upgrade $headgate_pod_upgrade always;")
	w.lines(stickyCookieDirective)
	c.writeRouterPhase(w, l)
	if c.logPhase {
		w.lines(`log_by_lua_block { headgate.log() }`)
	}
	const noExtraLuaCalls = ""
	c.writeHeaderFilter(w, noExtraLuaCalls)
	// Lua sets the response headers that the administrator has configured for all hosts. Turn off two side effects that this has by default:
	// the Lua module would rename X_Name to X-Name, and add a Content-Type to a response that has none.
	if c.settings.Rules.HasResponseRules() {
		w.lines("lua_transform_underscores_in_response_headers off;", "lua_use_default_type off;")
	}
	w.lines(declinedRetryDirective)
	// Without a trusted proxy in front, headers such as X-Forwarded-Proto are constants for this listener, so write them here.
	// With such a proxy, the server inherits the headers of the http block, which use variables.
	if !c.trustsProxies() {
		writeRequestHeaders(w, c.serverHeaders())
	}
	c.writeServerIncludes(w)
	if l.Scheme == model.HTTPS {
		c.writeHSTSHeader(w) // after a header of the include files, because browsers obey only the first (RFC 6797 section 8.1)
	}
	c.writeDefaultLocation(w, "/")
	c.writeDefaultUploadCopies(w)
	for _, p := range c.profiles {
		c.writeProfileWithCopies(w, p)
	}
	c.writeConcurrencyLimitLocations(w)
	w.block("location @headgate_refused", func() { writeDeclinedRetryHandler(w) })
	c.writeFilterErrorLocations(w)
	c.writeFullDiskLocation(w)
}

func (c conf) writeDefaultLocation(w *writer, locationName literal, firstLines ...literal) {
	w.blockWithArgs("location", []value{locationName}, func() {
		w.lines(firstLines...)
		c.writeOwnHeaderFilter(w, c.defaultProfile)
		c.writeFullDiskPage(w, c.defaultProfile)
		c.writeLocationBody(w, c.defaultProfile)
	})
}

func (c conf) serverHeaders() []header {
	if c.trustsProxies() {
		return c.backendHeaders()
	}
	// No proxy is trusted, so nginx can always remove the headers that only proxies may send.
	return slices.Concat(c.backendHeaders(), clearedForwardingHeaders())
}

const declinedRetryDirective = literal("error_page 502 = @headgate_refused;")

// writeDeclinedRetryHandler restores the original error after the Lua balancer has declined a retry. For example:
//
//  1. A backend times out, and nginx asks the balancer for another endpoint.
//  2. The balancer declines. nginx then always generates a 502 (NGX_BUSY in ngx_http_upstream_connect), although 504 would be right.
//  3. Before declining, the balancer has appended the marker "t-" to $headgate_peer. This handler sees it, and responds with 504.
//
// There are other markers: "l-" means that the request body is too large, and "503-" means that the backend has responded with 503.
func writeDeclinedRetryHandler(w *writer) {
	w.lines(
		`if ($headgate_peer ~ "t-$") {`,
		"    return 504;",
		"}",
		`if ($headgate_peer ~ "l-$") {`,
		"    return 413;",
		"}",
	)
	for _, status := range []literal{"403", "404", "429", "500", "503"} {
		w.lines(`if ($headgate_peer ~ "`+status+`-$") {`, "    return "+status+";", "}")
	}
	w.lines("return 502;")
}

// stickyCookieDirective sends the cookie of a sticky session. nginx omits the header if the value is empty.
// A block with its own add_header inherits no others, so such a block must repeat this line.
const stickyCookieDirective = literal("add_header Set-Cookie $headgate_cookie always;")

func (c conf) writeCertificates(w *writer) {
	w.directive("ssl_certificate", c.defaultCertificate)
	w.directive("ssl_certificate_key", c.defaultKey)
	w.lines(`ssl_certificate_by_lua_block { headgate.choose_certificate() }`)
}

// server_rewrite_by_lua runs before nginx picks a location, so most requests simply continue in "location /". That phase is also the
// cheapest: it adds 7% to the cost of a request, whereas rewrite_by_lua or set_by_lua would add 9%.
func (c conf) routerDirective(luaFunction literal, s model.Scheme) literal {
	scheme := schemeOf(s)
	if c.trustsProxies() {
		scheme = "forwarded" // tells Lua that a proxy may supply the scheme
	}
	return `server_rewrite_by_lua_block { headgate.` + luaFunction + `("` + scheme + `") }`
}

func schemeOf(s model.Scheme) literal {
	if s == model.HTTPS {
		return "https"
	}
	return "http"
}

func (c conf) writeListenDirectives(w *writer, listeners []model.Listener) {
	for _, l := range listeners {
		c.writeTCPListen(w, l)
	}
	if listeners[0].HTTP2 && c.hasHTTP2Directive {
		w.lines("http2 on;")
	}
	for _, l := range listeners {
		c.writeQUICListen(w, l)
	}
}

func (c conf) writeTCPListen(w *writer, l model.Listener) {
	values := []value{address(l.Address), literal("default_server")}
	if l.Scheme == model.HTTPS {
		values = append(values, literal("ssl"))
		if l.HTTP2 && !c.hasHTTP2Directive {
			values = append(values, literal("http2"))
		}
	}
	if l.ProxyProtocol {
		values = append(values, literal("proxy_protocol"))
	}
	if !c.sharesSocket(l) {
		values = append(values, literal("backlog=4096"))
	}
	w.directive("listen", values...)
}

// add_header needs no Lua phase and also covers errors and redirects.
func (c conf) writeHSTSHeader(w *writer) {
	if c.settings.HSTS.Enabled {
		w.lines("proxy_hide_header Strict-Transport-Security;", "add_header Strict-Transport-Security $headgate_hsts always;")
	}
}

func (c conf) declareHSTSValue(w *writer) {
	w.lines(`map "" $headgate_secure { default ""; }`)
	hsts := c.settings.HSTS
	isHTTPS := func(l model.Listener) bool { return l.Scheme == model.HTTPS }
	if !hsts.Enabled || !slices.ContainsFunc(c.listeners, isHTTPS) {
		return
	}
	headerValue := join{literal(`"max-age=`), seconds(hsts.MaxAge)}
	if hsts.IncludeSubdomains {
		headerValue = append(headerValue, literal("; includeSubDomains"))
	}
	if hsts.Preload {
		headerValue = append(headerValue, literal("; preload"))
	}
	headerValue = append(headerValue, literal(`"`))
	w.block("map $headgate_secure $headgate_hsts", func() {
		w.lines(`default $headgate_pod_hsts;`, `0 "";`) // see http/hsts.lua
		w.directive("1", headerValue)
	})
	// nginx joins repeated headers with commas, but only the first counts (RFC 6797 section 8.1). proxy_hide_header does not apply to gRPC and
	// FastCGI, so their header needs no restoring.
	w.lines(
		`map $upstream_http_strict_transport_security $headgate_pod_hsts { "" ""; "~^(?<headgate_first_hsts>[^,]*)" $headgate_hidden_hsts; }`,
		`map $hg_pool $headgate_hidden_hsts { default $headgate_first_hsts; "~^[^_]*_(?:grpc|fastcgi)" ""; }`,
	)
}
