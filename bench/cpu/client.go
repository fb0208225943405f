package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"
)

// waitTimeout limits the start of a proxy, and each request. It is generous, because callgrind is very slow on a busy machine.
const waitTimeout = 2 * time.Minute

// protocol is the major version of HTTP.
type protocol int

const http1, http2 protocol = 1, 2

// client uses a single connection, and reconnects when necessary.
type client struct {
	site      site
	protocol  protocol
	transport *http.Transport
}

func newClient(target side, version protocol, sessions tls.ClientSessionCache) client {
	protocols := &http.Protocols{}
	protocols.SetHTTP1(version == http1)
	protocols.SetHTTP2(version == http2)
	// If the proxy asks for a client certificate, present the site's own certificate.
	clientCertificate := func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		pair, err := tls.X509KeyPair(target.site.tls.certificate, target.site.tls.key)
		if err != nil {
			return nil, fmt.Errorf("read the client certificate: %w", err)
		}
		return &pair, nil
	}
	return client{site: target.site, protocol: version, transport: &http.Transport{
		Protocols: protocols, DisableCompression: true, MaxConnsPerHost: 1, ResponseHeaderTimeout: waitTimeout,
		HTTP2: &http.HTTP2Config{MaxReadFrameSize: 16 << 10}, // the value that browsers use
		TLSClientConfig: &tls.Config{
			InsecureSkipVerify: true, ServerName: target.site.hostname(0),
			GetClientCertificate: clientCertificate, ClientSessionCache: sessions,
			// Always use the same key exchange. A proxy with a newer OpenSSL would otherwise choose a post-quantum one, which costs more CPU.
			CurvePreferences: []tls.CurveID{tls.X25519},
		},
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, target.address)
		},
	}}
}

func (c client) close() { c.transport.CloseIdleConnections() }

func (c client) get(ctx context.Context, r request, serial int64) error {
	_, err := c.send(ctx, r, serial, io.Discard)
	return err
}

// serial makes the request unique. It selects the hostname, and replaces the placeholders in the path and the headers.
func (c client) send(ctx context.Context, r request, serial int64, body io.Writer) (*http.Response, error) {
	url := c.site.scheme() + "://" + c.site.hostname(0) + fillInSerial(r.path, serial)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, fmt.Errorf("make a request: %w", err)
	}
	// The URL always has the first hostname, so that all requests share one connection. Only the Host header varies.
	req.Host = c.site.hostname(int(serial) % c.site.hostCount)
	req.Header.Set("User-Agent", "") // Omit the header, as wrk does.
	for _, line := range r.headers {
		name, value, _ := strings.Cut(fillInSerial(line, serial), ": ")
		req.Header.Set(name, value)
	}
	if sessions, cookies := c.site.sessionCookies, req.Header.Get("Cookie"); len(sessions) > 0 && cookies != "" {
		req.Header.Set("Cookie", cookies+"; "+sessions[serial%int64(len(sessions))])
	}
	res, err := c.transport.RoundTrip(req)
	if err != nil {
		return nil, fmt.Errorf("ask for %s: %w", r.path, err)
	}
	defer func() { _ = res.Body.Close() }()
	size, err := io.Copy(body, res.Body)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", r.path, err)
	}
	wrongSize := r.size > 0 && size != int64(r.size) // an expected size of 0 accepts any body
	if res.StatusCode >= http.StatusBadRequest || protocol(res.ProtoMajor) != c.protocol || wrongSize {
		return nil, fmt.Errorf("the answer to %s is %s %s with %d bytes", r.path, res.Proto, res.Status, size)
	}
	return res, nil
}

func fetch(ctx context.Context, address, path string) (string, error) {
	// The site and the serial number 0 are placeholders. They only supply the scheme and a Host header.
	c := newClient(side{address: address, site: siteWithOneUpstream(1)}, http1, nil)
	defer c.close()
	var body strings.Builder
	_, err := c.send(ctx, request{path: path}, 0, &body)
	return body.String(), err
}

// getOnConn sends "GET /" over an open HTTP/1.1 connection, and reports whether the connection can be reused.
// It needs much less CPU than http.Transport, which matters when the clients must keep up with a proxy.
func getOnConn(conn io.Writer, responses *bufio.Reader, host string) (reusable bool, err error) {
	if _, err := io.WriteString(conn, "GET / HTTP/1.1\r\nHost: "+host+"\r\n\r\n"); err != nil {
		return false, err
	}
	response, err := http.ReadResponse(responses, nil)
	if err != nil {
		return false, err
	}
	if _, err := io.Copy(io.Discard, response.Body); err != nil {
		return false, err
	}
	if response.StatusCode != http.StatusOK {
		return false, fmt.Errorf("%s responds with %s", host, response.Status)
	}
	return !response.Close, nil
}
