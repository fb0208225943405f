package httpclient

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"net/http"
)

// Protocol selects the HTTP version. For HTTP/3, put a QUIC transport into Request.Via.
type Protocol int

const (
	// HTTP1 is HTTP/1.1 only.
	HTTP1 Protocol = iota
	// HTTP2 is HTTP/2 only, also without TLS (h2c).
	HTTP2
	// Negotiated behaves like a browser: it prefers HTTP/2 over TLS, and uses HTTP/1.1 otherwise.
	Negotiated
)

// Transport returns a new connection pool with the client's settings. The caller closes its idle connections.
func (c Client) Transport() *http.Transport {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(c.Protocol != HTTP2)
	protocols.SetHTTP2(c.Protocol != HTTP1)
	protocols.SetUnencryptedHTTP2(c.Protocol == HTTP2)
	return &http.Transport{
		Protocols:          protocols,
		DisableCompression: !c.Gzip,
		DialContext:        c.dialPlain,
		DialTLSContext:     c.dialTLS,
	}
}

func (c Client) dialPlain(ctx context.Context, _, urlAddress string) (net.Conn, error) {
	return c.connect(ctx, c.HTTP, urlAddress)
}

func (c Client) dialTLS(ctx context.Context, _, urlAddress string) (net.Conn, error) {
	conn, err := c.connect(ctx, c.HTTPS, urlAddress)
	if err != nil {
		return nil, err
	}
	return tls.Client(conn, c.tlsConfig(urlAddress)), nil // the first use of the connection runs the handshake
}

// connect dials address, which is c.HTTP or c.HTTPS. urlAddress is the "host:port" of the request's URL. It supplies the port if address
// has none, and also the host if address is empty.
func (c Client) connect(ctx context.Context, address, urlAddress string) (net.Conn, error) {
	if _, _, err := net.SplitHostPort(address); err != nil {
		host, port, _ := net.SplitHostPort(urlAddress)
		address = net.JoinHostPort(cmp.Or(address, host), port)
	}
	if c.Dial != nil {
		return c.Dial(ctx, "tcp", address)
	}
	var dialer net.Dialer
	if c.From != "" {
		dialer.LocalAddr = &net.TCPAddr{IP: net.ParseIP(c.From)}
	}
	return dialer.DialContext(ctx, "tcp", address)
}

func (c Client) tlsConfig(urlAddress string) *tls.Config {
	config := cmp.Or(c.TLS.Clone(), SNI(""))
	if config.ServerName == "" {
		config.ServerName, _, _ = net.SplitHostPort(urlAddress)
	}
	alpnByProtocol := map[Protocol][]string{HTTP1: nil, HTTP2: {"h2"}, Negotiated: {"h2", "http/1.1"}}
	config.NextProtos = alpnByProtocol[c.Protocol]
	return config
}

// SNI returns a TLS configuration that asks for a server name and accepts any certificate. With an IP address, no name is sent.
func SNI(name string) *tls.Config { return &tls.Config{ServerName: name, InsecureSkipVerify: true} }

// WithoutLength wraps a transport so that it sends no Content-Length. Over HTTP/1.1, request bodies are then chunked.
func WithoutLength(transport http.RoundTripper) http.RoundTripper { return withoutLength{transport} }

type withoutLength struct{ next http.RoundTripper }

func (w withoutLength) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.ContentLength = -1
	return w.next.RoundTrip(r)
}
