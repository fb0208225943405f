package acceptance

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"headgate/test/kit/backend"
)

// optionalTLSListener is a listener that accepts both TLS and plain connections. It tells them apart by their first byte.
type optionalTLSListener struct {
	net.Listener
	config *tls.Config
}

// peekedConn reads through the buffer that holds the connection's first byte, so that this byte is not lost.
type peekedConn struct {
	net.Conn
	reader *bufio.Reader
}

func (c peekedConn) Read(p []byte) (int, error) { return c.reader.Read(p) }

func (l optionalTLSListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	const handshakeRecord = 22 // the type of the TLS record that starts every handshake
	peeked := peekedConn{conn, bufio.NewReader(conn)}
	if first, err := peeked.reader.Peek(1); err == nil && first[0] == handshakeRecord {
		return tls.Server(peeked, l.config), nil
	}
	return peeked, nil
}

// With backend-protocol AUTO_HTTP, the gateway uses TLS to the backend if and only if the client used TLS.
// The backend reports "<used TLS> <request URI>" in the header Seen.
func TestAutoHTTP(t *testing.T) {
	t.Parallel()
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Seen", fmt.Sprint(r.TLS != nil, " ", r.RequestURI))
	}))
	selfSigned := issueCertificate(nil, "peer")
	server.Listener = optionalTLSListener{Listener: server.Listener, config: &tls.Config{Certificates: []tls.Certificate{*selfSigned}}}
	server.Start()
	t.Cleanup(server.Close)
	g := startGateway(t, "")
	g.backends["both"] = &backend.Backend{Address: server.Listener.Addr().String()}
	g.apply(join(g.service("both"),
		ingress("auto", "a.test", "/x/(.*)", "ImplementationSpecific", "both",
			annotations("backend-protocol", "AUTO_HTTP", "rewrite-target", "/$1"))))
	for range 4 { // repeat, so that keep-alive connections are used too
		for _, target := range []string{"/a?b", "/a%2Fb?c"} {
			for scheme, want := range map[string]string{"http": "false ", "https": "true "} {
				if got := g.expectResponse(scheme+"://a.test/x"+target, "200").Header.Get("Seen"); got != want+target {
					t.Errorf("over %s the backend saw %q, want %q", scheme, got, want+target)
				}
			}
		}
	}
}

// The client's trace headers reach the backend only if opentelemetry-trust-incoming-span is true.
func TestTraceContext(t *testing.T) {
	t.Parallel()
	g := borrowGateway(t, defaultGateways)
	const parent = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01"
	// want is the concatenation of the two headers traceparent and tracestate.
	for trust, want := range map[string]string{"true": parent + "a=1", "false": ""} {
		g.apply(join(g.service("echo"),
			ingress("a", "a.test", "/", "Prefix", "echo", annotations("enable-opentelemetry", "true", "opentelemetry-trust-incoming-span", trust))))
		h := g.expectResponse("http://a.test/", "200 echo", "traceparent: "+parent, "tracestate: a=1").Echo.Header
		if got := h.Get("Traceparent") + h.Get("Tracestate"); got != want {
			t.Errorf("trust %s: the backend got %q, want %q", trust, got, want)
		}
	}
}
