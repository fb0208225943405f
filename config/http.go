package config

import (
	"fmt"
	"net/netip"
	"strings"

	"headgate/gateway/model"
)

// HTTP is the "http" section of headgate.yaml, with the limits and behaviour of all HTTP listeners.
type HTTP struct {
	// Buffer that each request header is first read into.
	HeaderBufferSize Size `mapstructure:"headerBufferSize" range:"1KiB–16MiB"`

	// Number of large buffers that the headers of one request may fill.
	LargeHeaderBuffers int `mapstructure:"largeHeaderBuffers" range:"1–1024"`

	// Size of each large header buffer. A request line that does not fit gets 414, and a header line that does not fit gets 400. Raise it
	// for large tokens and cookies.
	LargeHeaderBufferSize Size `mapstructure:"largeHeaderBufferSize" range:"1KiB–16MiB"`

	// Longest time for a client to send its request headers.
	HeaderTimeout Duration `mapstructure:"headerTimeout" range:"1s–576h"`

	// How long an idle connection of a client stays open; 0s closes it after each request.
	KeepAliveTimeout Duration `mapstructure:"keepAliveTimeout" range:"0s–576h"`

	// Maximum number of requests on one client connection.
	KeepAliveRequests int `mapstructure:"keepAliveRequests" values:"1 or more"`

	// Maximum number of concurrent requests on one HTTP/2 connection.
	MaxConcurrentStreams int `mapstructure:"maxConcurrentStreams" range:"1–100000"`

	// Status of redirects to https and of from-to-www-redirect.
	RedirectCode int `mapstructure:"redirectCode" default:"308" enum:"301, 302, 307, 308"`
}

// Headers says which headers are passed on, set and removed for all hosts.
type Headers struct {
	// Headers for every request to a pod. They replace those of the client, of headgate and of an Ingress; an empty value removes
	// one. Values may contain [variables](ingress-nginx-compatibility.md#variables).
	Request []string `mapstructure:"request" values:"list of \"Name: value\"" example:"[\"X-Request-Start: t=${msec}\"]" show:"header"`

	// Headers for every response, written like headers.request. They replace those of the pod; an Ingress can replace them.
	Response []string `mapstructure:"response" values:"list of \"Name: value\"" example:"[\"X-Frame-Options: DENY\"]" show:"header"`

	// Headers to remove from the responses of pods. Listing Server also removes the proxy's own Server header.
	Hide []string `mapstructure:"hide" values:"list of header names" example:"[X-Powered-By, Server]" show:"plain"`

	// Pass on request headers with "_" in their names. Look-alikes of trusted headers, such as X_Forwarded_For, are still dropped.
	Underscores bool `mapstructure:"underscores"`

	// Drop request headers whose names have other characters than letters, digits and "-".
	IgnoreInvalid bool `mapstructure:"ignoreInvalid" default:"true"`

	// Show the version of nginx in the Server header and on error pages.
	ServerTokens bool `mapstructure:"serverTokens"`

	// Pass on the Server header of backends.
	BackendServer bool `mapstructure:"backendServer"`

	// Send pods a random X-Request-ID if the client sent none.
	GenerateRequestID bool `mapstructure:"generateRequestID" default:"true"`

	// Send pods the request target as X-Original-URI.
	OriginalURI bool `mapstructure:"originalURI"`

	// For requests from trustedProxies, read the client IP from the header named in headers.forwardedFor, even if useForwardedHeaders is
	// off.
	RealIP bool `mapstructure:"realIP"`

	// Request header in which trustedProxies send the client IP.
	ForwardedFor string `mapstructure:"forwardedFor" values:"header name" example:"CF-Connecting-IP" show:"plain"`

	// Send pods a trusted proxy's whole X-Forwarded-For header with that proxy's IP appended, instead of only the client IP. Requires
	// useForwardedHeaders.
	FullForwardedFor bool `mapstructure:"fullForwardedFor"`
}

// TLS applies to the handshakes of all clients.
type TLS struct {
	// TLS versions that clients may use. With OpenSSL 3, TLSv1 and TLSv1.1 also need @SECLEVEL=0 in tls.ciphers.
	Protocols []string `mapstructure:"protocols" values:"list of TLSv1, TLSv1.1, TLSv1.2, TLSv1.3" show:"plain"`

	// Ciphers up to TLS 1.2, for hosts without the annotation ssl-ciphers.
	Ciphers string `mapstructure:"ciphers" values:"OpenSSL cipher list" show:"plain"`

	// Groups for the key exchange. With OpenSSL 3.5, auto includes the post-quantum X25519MLKEM768, and a list without it turns that off.
	Curves string `mapstructure:"curves" values:"auto, or names with \":\" between them" example:"X25519MLKEM768:X25519" show:"plain"`

	// Let clients resume sessions from a cache that the workers share.
	SessionCache bool `mapstructure:"sessionCache" default:"true"`

	// Size of the TLS session cache; 1MiB holds about 4,000 sessions.
	SessionCacheSize Size `mapstructure:"sessionCacheSize" range:"1MiB–1GiB"`

	// How long a session can be resumed.
	SessionTimeout Duration `mapstructure:"sessionTimeout" range:"1s–168h"`

	// Let clients resume TLS sessions with tickets, on any edge host of the group. A group rotates the ticket key every hour, or after
	// half of tls.sessionTimeout if that is longer. A single edge host rotates it at each reload. Tickets stay off while any hostname asks
	// for client certificates.
	SessionTickets bool `mapstructure:"sessionTickets"`

	// Size of the TLS send buffer. A smaller buffer uses more CPU, but shortens the time to first byte on slow links.
	BufferSize Size `mapstructure:"bufferSize" range:"1KiB–1MiB"`

	// Reject TLS handshakes whose server name (SNI) is missing or matches no rule, instead of presenting the default certificate.
	RejectUnknownNames bool `mapstructure:"rejectUnknownNames"`
}

// Gzip compresses the responses of all hosts.
type Gzip struct {
	// Compress responses with gzip for clients that accept it.
	Enabled bool `mapstructure:"enabled"`

	// Compression level. Higher levels produce smaller responses and use more CPU.
	Level int `mapstructure:"level" default:"1" range:"1–9"`

	// Responses with a smaller Content-Length are not compressed.
	MinLength Size `mapstructure:"minLength" default:"256B" range:"0–1GiB"`

	// Types that are compressed besides text/html.
	Types []string `mapstructure:"types" values:"list of media types, or *" show:"plain"`
}

// Brotli has the same fields as Gzip, with other ranges and defaults.
type Brotli struct {
	// Compress responses with Brotli for clients that accept it. Needs the package libnginx-mod-http-brotli-filter; without it, headgate
	// check warns.
	Enabled bool `mapstructure:"enabled"`

	// Compression level. Higher levels produce smaller responses and use more CPU.
	Level int `mapstructure:"level" default:"4" range:"1–11"`

	// Responses with a smaller Content-Length are not compressed.
	MinLength Size `mapstructure:"minLength" default:"20B" range:"0–1GiB"`

	// Types that are compressed besides text/html.
	Types []string `mapstructure:"types" values:"list of media types, or *" show:"plain"`
}

// Block names the requests that get 403 on every host.
type Block struct {
	// Clients that get 403 on every host, whatever an Ingress allows.
	CIDRs []netip.Prefix `mapstructure:"cidrs" values:"list of CIDRs, at most 8000" example:"[203.0.113.0/24]" show:"plain"`

	// User-Agent values that get 403 on every hostname. Plain text must match the whole value, ignoring case. The prefix ~ starts a
	// regular expression, and ~* a case-insensitive one, such as `~*badbot`.
	UserAgents []string `mapstructure:"userAgents" values:"list of patterns" example:"[\"~*badbot\"]" show:"plain"`

	// Values of Referer that get 403 on every host, written like block.userAgents.
	Referers []string `mapstructure:"referers" values:"list of patterns" show:"plain"`
}

// KeepAlive limits the reuse of connections to backends.
type KeepAlive struct {
	// Idle connections to endpoints that a worker keeps in each of its 64 pools; 0 keeps none.
	Connections int `mapstructure:"connections" range:"0–2048"`

	// Maximum number of requests on one connection to an endpoint.
	Requests int `mapstructure:"requests" values:"1 or more"`

	// Age after which a connection to an endpoint gets no more requests.
	Time Duration `mapstructure:"time" range:"1s–576h"`

	// How long an idle connection to an endpoint is kept. Keep it below the keep-alive timeout of your applications, or a POST can get 502.
	Timeout Duration `mapstructure:"timeout" range:"1s–576h"`
}

const compressedTypes = `application/atom+xml application/javascript application/x-javascript application/json application/rss+xml
	application/vnd.ms-fontobject application/x-font-ttf application/x-web-app-manifest+json application/xhtml+xml application/xml
	font/opentype image/svg+xml image/x-icon text/css text/javascript text/plain text/x-component`

// setSharedDefaults sets the defaults that are not in a struct tag. Most of them are defined in the package model, because the code that
// builds the proxy's configuration also needs them where it has no Config.
func setSharedDefaults(c *Config) {
	defaults := model.DefaultHTTP()
	c.HTTP.HeaderBufferSize = Size(defaults.HeaderBufferBytes)
	c.HTTP.LargeHeaderBuffers = defaults.LargeHeaderBuffers
	c.HTTP.LargeHeaderBufferSize = Size(defaults.LargeHeaderBufferBytes)
	c.HTTP.HeaderTimeout = Duration(defaults.HeaderTimeout)
	c.HTTP.KeepAliveTimeout = Duration(defaults.KeepAliveTimeout)
	c.HTTP.KeepAliveRequests = defaults.KeepAliveRequests
	c.HTTP.MaxConcurrentStreams = defaults.MaxConcurrentStreams
	c.Headers.ForwardedFor = defaults.ClientIPHeader
	c.TLS.Protocols = defaults.TLS.Protocols
	c.TLS.Ciphers = defaults.TLS.Ciphers
	c.TLS.Curves = defaults.TLS.Curves
	c.TLS.SessionCacheSize = Size(defaults.TLS.SessionCacheBytes)
	c.TLS.SessionTimeout = Duration(defaults.TLS.SessionTimeout)
	c.TLS.BufferSize = Size(defaults.TLS.BufferBytes)
	c.UpstreamKeepAlive = KeepAlive{
		Connections: defaults.Pool.Connections, Requests: defaults.Pool.Requests, Time: Duration(defaults.Pool.MaxLifetime),
		Timeout: Duration(defaults.Pool.IdleTimeout),
	}
	c.Gzip.Types = strings.Fields(compressedTypes)
	c.Brotli.Types = strings.Fields(compressedTypes)
}

// These limits keep the settings within the maximum size of one object that the daemon sends to nginx, 1 MiB.
const (
	maxNetworks  = 8000
	maxListBytes = 32 << 10
)

func (v *checker) validateHTTPSettings(c *Config) {
	const maxRequests = 1<<31 - 1
	requireInRange(v, "http.keepAliveRequests", c.HTTP.KeepAliveRequests, 1, maxRequests)
	requireInRange(v, "upstreamKeepAlive.requests", c.UpstreamKeepAlive.Requests, 1, maxRequests)
	v.validateGlobalHeaders(&c.Headers)
	v.validateTLS(&c.TLS)
	v.validateList("gzip.types", c.Gzip.Types, model.CheckMediaType)
	v.validateList("brotli.types", c.Brotli.Types, model.CheckMediaType)
	v.validateNetworkCount("block.cidrs", c.Block.CIDRs)
	v.validateList("block.userAgents", c.Block.UserAgents, validatorFor(model.ParseTextPattern))
	v.validateList("block.referers", c.Block.Referers, validatorFor(model.ParseTextPattern))
	v.validateList("accessLog.skip", c.AccessLog.Skip, validatorFor(model.ParseTextPattern))
	_, templateErr := model.ParseLogFormat(c.AccessLog.Template)
	v.failOnError("accessLog.template", templateErr)
	v.validateIngressDefaults(&c.IngressDefaults)
}

func (v *checker) validateGlobalHeaders(h *Headers) {
	v.validateList("headers.request", h.Request, checkRequestHeader)
	v.validateList("headers.response", h.Response, validatorFor(model.ParseFormatHeader))
	v.validateList("headers.hide", h.Hide, checkHeaderName)
	v.failOnError("headers.forwardedFor", checkHeaderName(h.ForwardedFor))
}

func checkHeaderName(name string) error {
	const maxLength = 100 // the name must fit into a bucket of nginx's header hash table
	if strings.HasPrefix(name, "-") || len(name) > maxLength {
		return fmt.Errorf("%s is not a header name; write at most %d characters, beginning with a letter", model.QuoteWord(name), maxLength)
	}
	_, err := model.ParseTemplateHeader(name, "")
	return err
}

func checkRequestHeader(line string) error {
	const maxLength = 2000 // even when escaped, the value must fit into one token of nginx.conf
	h, err := model.ParseFormatHeader(line)
	switch {
	case err != nil:
		return err
	case len(h.Value) > maxLength:
		return fmt.Errorf("the value of header %s is too long; write at most %d bytes", h.Name, maxLength)
	}
	// Uses matches the start of a variable's name. h.Value stores a variable as "${name}", so appending "}" makes the match exact.
	usesVariable := func(name string) bool { return h.Value.Uses(name + "}") }
	usesDecodedPath := usesVariable("uri") || usesVariable("document_uri")
	if usesDecodedPath || usesVariable("remote_user") || usesVariable("ssl_server_name") {
		return fmt.Errorf("header %s: a client can put line breaks into $uri, $remote_user and $ssl_server_name; write $request_uri or $host",
			h.Name)
	}
	return checkHeaderName(h.Name)
}

func (v *checker) validateTLS(t *TLS) {
	if len(t.Protocols) == 0 {
		v.fail("tls.protocols", "the list is empty: write [TLSv1.2, TLSv1.3]")
	}
	for i, p := range t.Protocols {
		requireOneOf(v, fmt.Sprintf("tls.protocols[%d]", i), p, "TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3")
	}
	_, ciphersErr := model.ParseCiphers(t.Ciphers)
	v.failOnError("tls.ciphers", ciphersErr)
	v.failOnError("tls.curves", model.CheckCurves(t.Curves))
}

func (v *checker) validateNetworkCount(key string, list []netip.Prefix) {
	if len(list) > maxNetworks {
		v.fail(key, "the list has %d entries: write at most %d, with larger networks", len(list), maxNetworks)
	}
}

func (v *checker) validateList(key string, list []string, check func(string) error) {
	if size := len(strings.Join(list, ", ")); size > maxListBytes {
		v.fail(key, "the list has %d bytes: write at most %d", size, maxListBytes)
	}
	for i, entry := range list {
		v.failOnError(fmt.Sprintf("%s[%d]", key, i), check(entry))
	}
}

func (v *checker) failOnError(key string, err error) {
	if err != nil {
		v.fail(key, "%v", err)
	}
}

func validatorFor[T any](parse func(string) (T, error)) func(string) error {
	return func(text string) error {
		_, err := parse(text)
		return err
	}
}
