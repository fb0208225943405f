package nginx_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"golang.org/x/net/http2"
	"golang.org/x/sync/errgroup"

	"headgate/gateway/model"
	"headgate/test/product"
)

// dpTrickle writes its first bytes one by one.
type dpTrickle struct {
	net.Conn
	left int
}

func (c *dpTrickle) Write(b []byte) (n int, err error) {
	for ; c.left > 0 && n < len(b) && err == nil; c.left, n = c.left-1, n+1 {
		_, err = c.Conn.Write(b[n : n+1])
	}
	if err != nil {
		return 0, err
	}
	rest, err := c.Conn.Write(b[n:])
	return n + rest, err
}

// postOverH2C sends two bodies over a new connection that begins with header, and checks what the backend saw.
func (p *dpProxy) postOverH2C(header, client string, trickle, size int) error {
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	transport := &http.Transport{Protocols: protocols, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		conn, err := p.dial(ctx, p.http)
		if err == nil {
			_, err = io.WriteString(conn, header)
		}
		return &dpTrickle{conn, trickle}, err
	}}
	defer transport.CloseIdleConnections()
	for range 2 {
		req, _ := http.NewRequestWithContext(p.t.Context(), http.MethodPost, "http://a.test/", strings.NewReader(strings.Repeat("x", size)))
		res, err := transport.RoundTrip(req)
		if err != nil {
			return err
		}
		var seen dpSeen
		body, _ := io.ReadAll(res.Body)
		_ = res.Body.Close()
		if json.Unmarshal(body, &seen) != nil || res.ProtoMajor != 2 || seen.BodyBytes != int64(size) || seen.Header.Get("X-Real-Ip") != client {
			return fmt.Errorf("%d bytes: %s %s %s", size, res.Proto, res.Status, body)
		}
	}
	return nil
}

func TestHTTP2WithoutTLS(t *testing.T) {
	t.Parallel()
	settings := dpSettings()
	settings.RequestMetrics = true
	p, _ := dpServe(t, settings, dpHost("a.test", dpRoute(model.PathPrefix, "/", "d/a/80")))
	reload := func() {
		old := p.workerPIDs()
		p.reload()
		p.settle(old)
	}
	const connections = 60
	post := func(header, client string) {
		var all errgroup.Group
		all.SetLimit(8)
		for i := range connections {
			all.Go(func() error { return p.postOverH2C(header, client, i%2*i, i*i*i) })
		}
		product.Must(t, all.Wait())
	}
	p.model.Listeners[0].HTTP2 = true
	reload()
	if got := p.get("a.test", "/"); got.status != http.StatusOK || got.proto != "HTTP/1.1" {
		t.Errorf("%s %d", got.proto, got.status)
	}
	post("", "127.0.0.1")
	p.counted(1 + 2*connections) // a preface is no request

	for _, bad := range []string{
		"GET * HTTP/1.1\r\n\r\n", "GET / HTTP/1.1\r\nHost: a.test\r\nContent-Length: x\r\n\r\n",
		"POST / HTTP/1.1\r\nHost: a.test\r\nTransfer-Encoding: chunked\r\n\r\nx\r\n", "GET / HTTP/1.1\r\nHost: a.test\r\n\r\n" + http2.ClientPreface,
	} {
		if got := p.raw(bad); !strings.Contains(got, "HTTP/1.1 400 ") {
			t.Errorf("%q: %q", bad, got)
		}
	}
	const broken = http2.ClientPreface + "no frame of HTTP/2"
	for n := range broken {
		conn, err := p.dial(t.Context(), p.http)
		product.Must(t, err)
		_, _ = io.WriteString(conn, broken[:n])
		_ = conn.Close()
	}
	p.eventually("all connections are closed, and counted so", func() error {
		if all := dpSeries(p.metrics()["headgate_proxy_connections"]); all["state=active"] < 1 || all["state=active"] > 8 {
			return fmt.Errorf("%v", all)
		}
		return nil
	})

	p.model.Listeners[0].ProxyProtocol = true
	p.model.Settings.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	reload()
	post("PROXY TCP6 2001:db8::7 2001:db8::1 4711 80\r\n", "2001:db8::7")
}
