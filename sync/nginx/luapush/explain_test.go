package luapush

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// serveOnce accepts one connection on a Unix socket, reads the request up to the end of its headers, and writes rawResponse.
// If rawResponse is empty, it never responds. The returned channel delivers the bytes that were received.
func serveOnce(t *testing.T, rawResponse string) (socket string, got <-chan string) {
	t.Helper()
	socket = filepath.Join(t.TempDir(), "explain.sock")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	received := make(chan string, 1) // buffered, because some tests never read it
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		conn, err := l.Accept()
		if err != nil {
			return
		}
		defer func() { _ = conn.Close() }()
		var b strings.Builder
		lines := bufio.NewReader(conn)
		for !strings.HasSuffix(b.String(), "\r\n\r\n") {
			line, err := lines.ReadString('\n')
			b.WriteString(line)
			if err != nil {
				break
			}
		}
		received <- b.String()
		if rawResponse == "" {
			_, _ = io.Copy(io.Discard, lines) // until the client gives up
			return
		}
		_, _ = io.WriteString(conn, rawResponse)
	}()
	t.Cleanup(func() {
		_ = l.Close()
		<-ended
	})
	return socket, received
}

// testProbe returns a request with a space in its path and two Host headers, to show that malformed requests are sent verbatim.
func testProbe() Probe {
	return Probe{
		Client: netip.MustParseAddrPort("192.0.2.1:50000"), Listener: netip.MustParseAddrPort("10.0.0.1:80"),
		Method: "GET", Target: "/a b", Header: []string{"Host: h", "Host: i"},
	}
}

func TestExplain(t *testing.T) {
	host := "h"
	route := &RouteView{
		Type: "exact", Path: "/e", Source: [5]string{"Ingress", "n", "i", "s", "80"}, MaxBody: 5, TimeoutsAndTries: "1,2,3,4",
		Profile: "p", Redirects: true, Rewrites: true, Backends: []string{"u"}, Unavailable: true,
	}
	for _, c := range []struct {
		name, response string
		want           ProbeResult
		wantErr        string
	}{
		{name: "no diagnostic headers", response: "HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n", want: ProbeResult{Status: 400}},
		{
			name: "redirect",
			response: "HTTP/1.1 308 x\r\nLocation: https://h/\r\n" +
				`X-Headgate-Explain: {"revision":7,"name":"h","host":"h","path":"\/e"}` + "\r\n\r\n",
			want: ProbeResult{Status: 308, Location: "https://h/", Router: &RouterView{Revision: 7, Name: "h", Host: &host, Path: "/e"}},
		},
		{
			name: "sent",
			response: "HTTP/1.1 200 OK\r\n" +
				`X-Headgate-Explain: {"host":"h","upstream":{"id":"u","known":true,"count":2,"algorithm":"a"},"route":` +
				`{"type":"exact","path":"/e","source":["Ingress","n","i","s","80"],"maxBody":5,"policy":"1,2,3,4","profile":"p",` +
				`"redirects":true,"rewrites":true,"backends":["u"],"unavailable":true}}` + "\r\n" +
				`X-Headgate-Sent: {"request":"PUT /a b HTTP/1.1","host":"h:1"}` + "\r\n\r\n",
			want: ProbeResult{
				Status: 200, Sent: &BackendRequest{Method: "PUT", URI: "/a b", Host: "h:1"},
				Router: &RouterView{Host: &host, Route: route, Upstream: &UpstreamView{ID: "u", Known: true, EndpointCount: 2, Algorithm: "a"}},
			},
		},
		{name: "no HTTP", response: "hello\r\n\r\n", wantErr: "read the answer"},
		{
			name: "malformed X-Headgate-Explain", response: "HTTP/1.1 200 OK\r\nX-Headgate-Explain: x\r\n\r\n",
			wantErr: "decode the proxy's explanation",
		},
		{
			name: "malformed X-Headgate-Sent", response: "HTTP/1.1 200 OK\r\nX-Headgate-Sent: x\r\n\r\n",
			wantErr: "decode the request for the pod",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			socket, got := serveOnce(t, c.response)
			result, err := Explainer{HTTPSocket: socket}.Explain(t.Context(), testProbe())
			// The request begins with a PROXY protocol header, which tells nginx the simulated addresses of the client and the listener.
			want := "PROXY TCP4 192.0.2.1 10.0.0.1 50000 80\r\nGET /a b HTTP/1.1\r\nHost: h\r\nHost: i\r\nX-Forwarded-For: 192.0.2.1\r\n\r\n"
			if head := <-got; head != want {
				t.Errorf("sent %q, want %q", head, want)
			}
			if c.wantErr != "" {
				if err == nil || !strings.Contains(err.Error(), c.wantErr) {
					t.Errorf("%v, want %q", err, c.wantErr)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(c.want, result); diff != "" {
				t.Errorf("-want +got:\n%s", diff)
			}
		})
	}
}

func TestExplainErrors(t *testing.T) {
	_, err := Explainer{HTTPSocket: filepath.Join(t.TempDir(), "absent.sock")}.Explain(t.Context(), testProbe())
	if !errors.Is(err, ErrUnreachable) {
		t.Errorf("no socket: %v", err)
	}
	// A line break or an empty header would split the probe into two requests.
	for _, makeInvalid := range []func(*Probe){
		func(p *Probe) { p.Target = "/\r\nX: y" },
		func(p *Probe) { p.Method = "GET\n" },
		func(p *Probe) { p.Header = []string{"A: b\rC: d"} },
		func(p *Probe) { p.Header = []string{"A: b", ""} },
	} {
		p := testProbe()
		makeInvalid(&p)
		if _, err := (Explainer{}).Explain(t.Context(), p); !errors.Is(err, ErrInvalidProbe) {
			t.Errorf("%+v: %v", p, err)
		}
	}
	socket, _ := serveOnce(t, "")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := (Explainer{HTTPSocket: socket}).Explain(ctx, testProbe()); err == nil {
		t.Error("no error although the context is cancelled")
	}
	socket, _ = serveOnce(t, "")
	if _, err := (Explainer{HTTPSocket: socket, Timeout: 20 * time.Millisecond}).Explain(t.Context(), testProbe()); err == nil {
		t.Error("no error although the server never responds")
	}
}

// A PROXY protocol header has a single IP family. If the families differ, the IPv4 address is written as an IPv4-mapped IPv6 address.
func TestProxyHeader(t *testing.T) {
	for _, c := range []struct{ client, listener, want string }{
		{"192.0.2.1:1", "10.0.0.1:80", "PROXY TCP4 192.0.2.1 10.0.0.1 1 80\r\n"},
		{"[2001:db8::1]:1", "[::1]:443", "PROXY TCP6 2001:db8::1 ::1 1 443\r\n"},
		{"192.0.2.1:1", "[::1]:443", "PROXY TCP6 ::ffff:192.0.2.1 ::1 1 443\r\n"},
	} {
		p := Probe{Client: netip.MustParseAddrPort(c.client), Listener: netip.MustParseAddrPort(c.listener)}
		if got := p.proxyHeader(); got != c.want {
			t.Errorf("%q, want %q", got, c.want)
		}
	}
}

func TestParsePeers(t *testing.T) {
	for _, c := range []struct {
		raw     string
		want    []Peer
		wantErr bool
	}{
		{
			raw:  `{"upstream":"u","peers":[{"address":"10.0.0.1:80","weight":2,"draining":true}]}`,
			want: []Peer{{Address: "10.0.0.1:80", Weight: 2, Draining: true}},
		},
		{raw: `{"peers":{}}`}, // Lua encodes an empty list as {}.
		{raw: `{"peers":7}`, wantErr: true},
		{raw: `x`, wantErr: true},
	} {
		got, err := ParsePeers(json.RawMessage(c.raw))
		if (err != nil) != c.wantErr {
			t.Errorf("%s: got error %v, want an error: %t", c.raw, err, c.wantErr)
		}
		if diff := cmp.Diff(c.want, got); diff != "" {
			t.Errorf("%s: -want +got:\n%s", c.raw, diff)
		}
	}
}

func TestFinalResponse(t *testing.T) {
	for name, c := range map[string]struct {
		stream string
		want   int
	}{
		"interim ones are skipped": {
			"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", 200,
		},
		"a switch of protocols": {"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n", 101},
	} {
		res, err := readFinalResponse(bufio.NewReader(strings.NewReader(c.stream)), http.MethodGet)
		if err != nil || res.StatusCode != c.want {
			t.Errorf("%s: %v, %v", name, res, err)
			continue
		}
		_ = res.Body.Close()
	}
	if res, err := readFinalResponse(bufio.NewReader(strings.NewReader("HTTP/1.1 100 Continue\r\n\r\n")), http.MethodGet); err == nil {
		_ = res.Body.Close()
		t.Error("a stream without a final response must be an error")
	}
}
