// Package httpclient is the HTTP client of all test suites. It connects to a chosen address whatever host the URL names, opens a new
// connection for each request, and follows no redirect.
//
//	client := httpclient.To("192.0.2.10")
//	got := client.Get(t.Context(), "https://shop.test/cart", "Cookie: a=1").Must(t)
package httpclient

import (
	"cmp"
	"context"
	"crypto/tls"
	"io"
	"maps"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
)

// defaultTimeout is generous, for heavily loaded test hosts.
const defaultTimeout = 2 * time.Minute

// Client says where and how requests are sent. The zero value connects to the address in the URL, with HTTP/1.1.
type Client struct {
	// HTTP and HTTPS are the addresses to connect to for each scheme, such as "127.0.0.1:8080". Without a port, the URL's port is used.
	HTTP, HTTPS string
	// From is the client IP, such as "127.0.0.2". It has no effect if Dial is set.
	From string
	// Dial opens the connections, for example inside a network namespace.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// TLS configures the handshake. If it is nil, any certificate is accepted. The default server name is the host of the URL.
	TLS      *tls.Config
	Protocol Protocol
	// Header has default headers as "Name: value". A request's header of the same name replaces the default.
	Header []string
	// Gzip makes the client ask for compressed responses, and decompress them.
	Gzip bool
	Jar  http.CookieJar
	// Timeout limits a request including the body of its response. The default is two minutes.
	Timeout time.Duration
}

// Request is one request. Only URL is required.
type Request struct {
	Method     string
	URL        string
	Header     []string // "Name: value"; Host may be among them
	Body       string
	BodyReader io.Reader
	// From and TLS replace the client's settings for this request.
	From string
	TLS  *tls.Config
	// Via carries the request instead of a new connection. Pass the same [Client.Transport] to several requests to reuse a connection,
	// or the same [Client.Connection] if the test depends on that.
	Via http.RoundTripper
}

// To returns a client that sends all requests to one address.
func To(address string) Client { return Client{HTTP: address, HTTPS: address} }

// Unix returns a client that sends all requests to a Unix socket.
func Unix(path string) Client {
	return Client{Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", path)
	}}
}

// Get sends a GET request to the address in the URL.
func Get(ctx context.Context, url string, header ...string) Response {
	return Client{}.Get(ctx, url, header...)
}

func (c Client) Get(ctx context.Context, url string, header ...string) Response {
	return c.Do(ctx, Request{URL: url, Header: header})
}

// Do sends a request and reads the whole response. A failure is reported in Response.Err, because many tests expect one.
func (c Client) Do(ctx context.Context, r Request) Response {
	ctx, release := c.prepare(ctx, &r)
	defer release()
	response, err := c.send(ctx, r)
	if err != nil {
		return Response{Err: err}
	}
	return Read(response)
}

// Open returns as soon as the response header has arrived, for tests of streams. The stream is closed when the test ends.
func (c Client) Open(tb testing.TB, r Request) *http.Response {
	tb.Helper()
	ctx, release := c.prepare(tb.Context(), &r)
	tb.Cleanup(release)
	response, err := c.send(ctx, r)
	if err != nil {
		tb.Fatalf("request to %s: %v", r.URL, err)
	}
	tb.Cleanup(func() { _ = response.Body.Close() })
	return response
}

func (c Client) prepare(ctx context.Context, r *Request) (context.Context, func()) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(c.Timeout, defaultTimeout))
	if r.Via != nil {
		return ctx, cancel
	}
	c.From = cmp.Or(r.From, c.From) // c is a copy, so these changes apply only to this request
	c.TLS = cmp.Or(r.TLS, c.TLS)
	transport := c.Transport()
	r.Via = transport
	return ctx, func() {
		cancel()
		transport.CloseIdleConnections()
	}
}

func (c Client) send(ctx context.Context, r Request) (*http.Response, error) {
	if r.BodyReader == nil {
		r.BodyReader = strings.NewReader(r.Body)
	}
	request, err := http.NewRequestWithContext(ctx, r.Method, r.URL, r.BodyReader)
	if err != nil {
		return nil, err
	}
	request.Header = parseHeader(c.Header)
	if password, found := request.URL.User.Password(); found {
		request.SetBasicAuth(request.URL.User.Username(), password)
	}
	maps.Copy(request.Header, parseHeader(r.Header))
	request.Host = cmp.Or(request.Header.Get("Host"), request.Host) // net/http sends this field, and ignores a Host in Header
	request.Header.Del("Host")
	if c.Jar == nil {
		return r.Via.RoundTrip(request) // an http.Client would reject the malformed redirects that some tests look at
	}
	noRedirect := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return (&http.Client{Transport: r.Via, Jar: c.Jar, CheckRedirect: noRedirect}).Do(request)
}

func parseHeader(lines []string) http.Header {
	header := http.Header{}
	for _, line := range lines {
		name, value, _ := strings.Cut(line, ": ")
		header.Add(name, value)
	}
	return header
}

// HeaderLines converts a map of headers to the form that Request.Header has.
func HeaderLines(header map[string]string) []string {
	var lines []string
	for name, value := range header {
		lines = append(lines, name+": "+value)
	}
	return lines
}
