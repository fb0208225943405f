package config

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"headgate/gateway/model"
)

// HTTP holds the limits and behaviour of all HTTP listeners.
type HTTP struct {
	HeaderBufferSize      Size     `mapstructure:"headerBufferSize"`
	LargeHeaderBuffers    int      `mapstructure:"largeHeaderBuffers"`
	LargeHeaderBufferSize Size     `mapstructure:"largeHeaderBufferSize"`
	HeaderTimeout         Duration `mapstructure:"headerTimeout"`
	KeepAliveTimeout      Duration `mapstructure:"keepAliveTimeout"`
	KeepAliveRequests     int      `mapstructure:"keepAliveRequests"`
	MaxConcurrentStreams  int      `mapstructure:"maxConcurrentStreams"`
	RedirectCode          int      `mapstructure:"redirectCode"`
}

// Headers says which headers are passed on, set and removed for all hosts.
type Headers struct {
	Request           []string `mapstructure:"request"`
	Response          []string `mapstructure:"response"`
	Hide              []string `mapstructure:"hide"`
	Underscores       bool     `mapstructure:"underscores"`
	IgnoreInvalid     bool     `mapstructure:"ignoreInvalid"`
	ServerTokens      bool     `mapstructure:"serverTokens"`
	BackendServer     bool     `mapstructure:"backendServer"`
	GenerateRequestID bool     `mapstructure:"generateRequestID"`
	OriginalURI       bool     `mapstructure:"originalURI"`
	RealIP            bool     `mapstructure:"realIP"`
	ForwardedFor      string   `mapstructure:"forwardedFor"`
	FullForwardedFor  bool     `mapstructure:"fullForwardedFor"`
}

// TLS applies to the handshakes of all clients.
type TLS struct {
	Protocols          []string `mapstructure:"protocols"`
	Ciphers            string   `mapstructure:"ciphers"`
	Curves             string   `mapstructure:"curves"`
	SessionCache       bool     `mapstructure:"sessionCache"`
	SessionCacheSize   Size     `mapstructure:"sessionCacheSize"`
	SessionTimeout     Duration `mapstructure:"sessionTimeout"`
	SessionTickets     bool     `mapstructure:"sessionTickets"`
	BufferSize         Size     `mapstructure:"bufferSize"`
	RejectUnknownNames bool     `mapstructure:"rejectUnknownNames"`
}

// Compression is gzip or Brotli for the responses of all hosts.
type Compression struct {
	Enabled   bool     `mapstructure:"enabled"`
	Level     int      `mapstructure:"level"`
	MinLength Size     `mapstructure:"minLength"`
	Types     []string `mapstructure:"types"`
}

// Block names the requests that get 403 on every host.
type Block struct {
	CIDRs      []netip.Prefix `mapstructure:"cidrs"`
	UserAgents []string       `mapstructure:"userAgents"`
	Referers   []string       `mapstructure:"referers"`
}

// KeepAlive bounds the idle connections to peers.
type KeepAlive struct {
	Connections int      `mapstructure:"connections"`
	Requests    int      `mapstructure:"requests"`
	Time        Duration `mapstructure:"time"`
	Timeout     Duration `mapstructure:"timeout"`
}

const compressedTypes = `application/atom+xml application/javascript application/x-javascript application/json application/rss+xml
	application/vnd.ms-fontobject application/x-font-ttf application/x-web-app-manifest+json application/xhtml+xml application/xml
	font/opentype image/svg+xml image/x-icon text/css text/javascript text/plain text/x-component`

func withHTTPDefaults(c Config) Config {
	d := model.DefaultHTTP()
	c.HTTP = HTTP{
		HeaderBufferSize: Size(d.HeaderBufferBytes), LargeHeaderBuffers: d.LargeHeaderBuffers, LargeHeaderBufferSize: Size(d.LargeHeaderBufferBytes),
		HeaderTimeout: Duration(d.HeaderTimeout), KeepAliveTimeout: Duration(d.KeepAliveTimeout), KeepAliveRequests: d.KeepAliveRequests,
		MaxConcurrentStreams: d.MaxConcurrentStreams, RedirectCode: 308,
	}
	c.Headers = Headers{IgnoreInvalid: true, GenerateRequestID: true, ForwardedFor: d.ClientHeader}
	c.TLS = TLS{
		Protocols: d.TLS.Protocols, Ciphers: d.TLS.Ciphers, Curves: d.TLS.Curves, SessionCache: true,
		SessionCacheSize: Size(d.TLS.SessionCacheBytes), SessionTimeout: Duration(d.TLS.SessionTimeout), BufferSize: Size(d.TLS.BufferBytes),
	}
	c.Gzip = Compression{Level: 1, MinLength: 256, Types: strings.Fields(compressedTypes)}
	c.Brotli = Compression{Level: 4, MinLength: 20, Types: strings.Fields(compressedTypes)}
	c.UpstreamKeepAlive = KeepAlive{Connections: d.Pool.Connections, Requests: d.Pool.Requests, Time: Duration(d.Pool.Time), Timeout: Duration(d.Pool.Timeout)}
	c.IngressDefaults = usualIngress()
	return c
}

// With these bounds, everything that is pushed as one object stays below 1 MiB.
const (
	maxNetworks  = 8000
	maxListBytes = 32 << 10
)

// MaxKeepAliveConnections bounds what nginx allocates for each of its pools when it starts.
const MaxKeepAliveConnections = 2048

func (v *checker) listenerSettings(c *Config) {
	const second, month, most = Duration(time.Second), Duration(576 * time.Hour), 1<<31 - 1
	within(v, "http.headerBufferSize", c.HTTP.HeaderBufferSize, KiB, 16*MiB)
	within(v, "http.largeHeaderBuffers", c.HTTP.LargeHeaderBuffers, 1, 1024)
	within(v, "http.largeHeaderBufferSize", c.HTTP.LargeHeaderBufferSize, KiB, 16*MiB)
	within(v, "http.headerTimeout", c.HTTP.HeaderTimeout, second, month)
	within(v, "http.keepAliveTimeout", c.HTTP.KeepAliveTimeout, 0, month)
	within(v, "http.keepAliveRequests", c.HTTP.KeepAliveRequests, 1, most)
	within(v, "http.maxConcurrentStreams", c.HTTP.MaxConcurrentStreams, 1, 100_000)
	oneOf(v, "http.redirectCode", fmt.Sprint(c.HTTP.RedirectCode), "301", "302", "307", "308")
	within(v, "upstreamKeepAlive.connections", c.UpstreamKeepAlive.Connections, 0, MaxKeepAliveConnections)
	within(v, "upstreamKeepAlive.requests", c.UpstreamKeepAlive.Requests, 1, most)
	within(v, "upstreamKeepAlive.time", c.UpstreamKeepAlive.Time, second, month)
	within(v, "upstreamKeepAlive.timeout", c.UpstreamKeepAlive.Timeout, second, month)
	v.globalHeaders(&c.Headers)
	v.handshakes(&c.TLS)
	v.compression("gzip", &c.Gzip, 9)
	v.compression("brotli", &c.Brotli, 11)
	v.networks("block.cidrs", c.Block.CIDRs)
	v.entries("block.userAgents", c.Block.UserAgents, errorOf(model.ParseTextPattern))
	v.entries("block.referers", c.Block.Referers, errorOf(model.ParseTextPattern))
	v.entries("accessLog.skip", c.AccessLog.Skip, errorOf(model.ParseTextPattern))
	v.accept("accessLog.template", errorOf(model.ParseLogFormat)(c.AccessLog.Template))
	oneOf(v, "accessLog.escape", c.AccessLog.Escape, "default", "json", "none")
	v.ingressDefaults(&c.IngressDefaults)
}

func (v *checker) globalHeaders(h *Headers) {
	v.entries("headers.request", h.Request, checkRequestHeader)
	v.entries("headers.response", h.Response, errorOf(model.ParseFormatHeader))
	v.entries("headers.hide", h.Hide, checkHeaderName)
	v.accept("headers.forwardedFor", checkHeaderName(h.ForwardedFor))
}

func checkHeaderName(name string) error {
	const longest = 100 // what fits into a bucket of nginx's hash
	if strings.HasPrefix(name, "-") || len(name) > longest {
		return fmt.Errorf("%s is not a header name; write at most %d characters, beginning with a letter", model.QuoteWord(name), longest)
	}
	_, err := model.ParseTemplateHeader(name, "")
	return err
}

func checkRequestHeader(line string) error {
	const longest = 2000 // escaped, it is one word of nginx.conf
	h, err := model.ParseFormatHeader(line)
	switch {
	case err != nil:
		return err
	case len(h.Value) > longest:
		return fmt.Errorf("the value of header %s is too long; write at most %d bytes", h.Name, longest)
	case h.Value.Uses("uri}") || h.Value.Uses("document_uri}") || h.Value.Uses("remote_user}") || h.Value.Uses("ssl_server_name}"):
		return fmt.Errorf("header %s: a client can put line breaks into $uri, $remote_user and $ssl_server_name; write $request_uri or $host", h.Name)
	}
	return checkHeaderName(h.Name)
}

func (v *checker) handshakes(t *TLS) {
	if len(t.Protocols) == 0 {
		v.fail("tls.protocols", "the list is empty: write [TLSv1.2, TLSv1.3]")
	}
	for i, p := range t.Protocols {
		oneOf(v, fmt.Sprintf("tls.protocols[%d]", i), p, "TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3")
	}
	v.accept("tls.ciphers", errorOf(model.ParseCiphers)(t.Ciphers))
	v.accept("tls.curves", model.CheckCurves(t.Curves))
	within(v, "tls.sessionCacheSize", t.SessionCacheSize, MiB, GiB)
	within(v, "tls.sessionTimeout", t.SessionTimeout, Duration(time.Second), Duration(168*time.Hour))
	within(v, "tls.bufferSize", t.BufferSize, KiB, MiB)
}

func (v *checker) compression(key string, c *Compression, highest int) {
	within(v, key+".level", c.Level, 1, highest)
	within(v, key+".minLength", c.MinLength, 0, GiB)
	v.entries(key+".types", c.Types, model.CheckMediaType)
}

func (v *checker) networks(key string, list []netip.Prefix) {
	if len(list) > maxNetworks {
		v.fail(key, "the list has %d entries: write at most %d, with larger networks", len(list), maxNetworks)
	}
}

func (v *checker) entries(key string, list []string, check func(string) error) {
	if size := len(strings.Join(list, ", ")); size > maxListBytes {
		v.fail(key, "the list has %d bytes: write at most %d", size, maxListBytes)
	}
	for i, entry := range list {
		v.accept(fmt.Sprintf("%s[%d]", key, i), check(entry))
	}
}

func (v *checker) accept(key string, err error) {
	if err != nil {
		v.fail(key, "%v", err)
	}
}

func errorOf[T any](parse func(string) (T, error)) func(string) error {
	return func(text string) error {
		_, err := parse(text)
		return err
	}
}
