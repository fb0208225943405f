package chaos

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

// apiProxy is a reverse proxy between headgate's daemon and the Kubernetes API server. It simulates network faults and server overload.
type apiProxy struct {
	server  *httptest.Server
	network *network
	busy    atomic.Bool  // if true, every request gets 429
	refused atomic.Int64 // the number of 429 responses
	gone    atomic.Int64 // the number of responses that rejected a resourceVersion as too old
}

func startAPIProxy(t *testing.T, c *apiserver.Cluster) *apiProxy {
	t.Helper()
	to, err := url.Parse(c.URL)
	product.Must(t, err)
	config := rest.AnonymousClientConfig(c.Config()) // the forwarded requests carry their own credentials
	transport, err := rest.TransportFor(config)
	product.Must(t, err)
	p := &apiProxy{network: &network{}}
	forward := &httputil.ReverseProxy{
		Rewrite:        func(r *httputil.ProxyRequest) { r.SetURL(to) },
		Transport:      transport,
		FlushInterval:  -1,
		ModifyResponse: p.look,
		ErrorLog:       slog.NewLogLogger(slog.DiscardHandler, slog.LevelError),
		// If the API server is down, abort the request instead of sending a 502, as a direct connection would fail too.
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) },
	}
	p.server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if p.busy.Load() {
			p.refused.Add(1)
			w.Header().Set("Retry-After", "1")
			http.Error(w, "too many requests", http.StatusTooManyRequests)
			return
		}
		forward.ServeHTTP(w, r)
	}))
	p.server.EnableHTTP2 = true
	p.server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	p.server.Listener = &gate{p.server.Listener, p.network}
	p.server.StartTLS()
	t.Cleanup(func() {
		p.network.flow()
		p.network.cut()
		p.server.Close()
	})
	return p
}

// countExpiredVersions counts the responses that force a client to list all objects again.
// Such a response has status 410, or is a watch whose body contains an error event with that code.
func (p *apiProxy) look(res *http.Response) error {
	if res.StatusCode == http.StatusGone {
		p.gone.Add(1)
	}
	res.Body = &watched{res.Body, p}
	return nil
}

// inspectedBody searches a streamed response for that error event.
type watched struct {
	io.ReadCloser
	proxy *apiProxy
}

func (b *watched) Read(buffer []byte) (int, error) {
	n, err := b.ReadCloser.Read(buffer)
	if bytes.Contains(buffer[:n], []byte("too old resource version")) {
		b.proxy.gone.Add(1)
	}
	return n, err
}

// kubeconfig returns the content of a kubeconfig that connects through the proxy with a bearer token.
func (p *apiProxy) kubeconfig(token string) string { return p.kubeconfigWith("token: " + token) }

// kubeconfigWithUser is like kubeconfig, but takes the YAML fields of the user, such as "tokenFile: /path".
func (p *apiProxy) kubeconfigWith(user string) string {
	authority := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: p.server.Certificate().Raw})
	return fmt.Sprintf(`
apiVersion: v1
kind: Config
clusters: [{name: c, cluster: {server: %q, certificate-authority-data: %s}}]
users: [{name: u, user: {%s}}]
contexts: [{name: x, context: {cluster: c, user: u}}]
current-context: x
`, p.server.URL, base64.StdEncoding.EncodeToString(authority), user)
}

// readToken returns the bearer token of a kubeconfig file.
func tokenIn(t *testing.T, path string) string {
	t.Helper()
	config, err := clientcmd.BuildConfigFromFlags("", path)
	product.Must(t, err)
	return config.BearerToken
}

// replaceKubeconfig replaces the kubeconfig file of the running daemon.
func (w *world) replaceKubeconfig(text string) { product.Replace(w.t, w.kubeconfig, text) }

// faultyNetwork tracks the connections from the daemon to the apiProxy, and can close or stall them.
type network struct {
	mu    sync.Mutex // guards the fields below
	conns map[*conn]struct{}
	down  bool // new connections are closed at once
	mute  bool // new connections hang
}

// disconnect closes all connections, and rejects new connections until restore is called.
func (n *network) cut() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.down = true
	for c := range n.conns {
		c.close()
		_ = c.Conn.Close()
	}
}

// stall blocks all data on existing and new connections without closing them, like a firewall that drops packets.
func (n *network) hang() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mute = true
	for c := range n.conns {
		c.hangs.Store(true)
	}
}

// restore lets new connections work again. Stalled connections stay stalled.
func (n *network) flow() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.down, n.mute = false, false
}

// faultyListener is a listener whose connections are subject to the faults of a faultyNetwork.
type gate struct {
	net.Listener
	network *network
}

// Accept implements net.Listener.
func (g *gate) Accept() (net.Conn, error) {
	for {
		raw, err := g.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if c := g.network.add(raw); c != nil {
			return c, nil
		}
		_ = raw.Close()
	}
}

// add wraps and tracks a new connection. It returns nil while the network is disconnected.
func (n *network) add(raw net.Conn) *conn {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.down {
		return nil
	}
	ctx, cancel := context.WithCancel(context.Background())
	c := &conn{Conn: raw, network: n, closed: ctx, close: cancel}
	c.hangs.Store(n.mute)
	if n.conns == nil {
		n.conns = map[*conn]struct{}{}
	}
	n.conns[c] = struct{}{}
	return c
}

// faultyConn is a connection that can be stalled. Its reads and writes then block until it is closed.
type conn struct {
	net.Conn
	network *network
	hangs   atomic.Bool
	closed  context.Context //nolint:containedctx // only signals that the connection was closed
	close   context.CancelFunc
}

// Read implements net.Conn.
func (c *conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.hangs.Load() {
		<-c.closed.Done()
		return 0, net.ErrClosed
	}
	return n, err
}

// Write implements net.Conn.
func (c *conn) Write(p []byte) (int, error) {
	if c.hangs.Load() {
		<-c.closed.Done()
		return 0, net.ErrClosed
	}
	return c.Conn.Write(p)
}

// Close implements net.Conn.
func (c *conn) Close() error {
	c.close()
	c.network.mu.Lock()
	delete(c.network.conns, c)
	c.network.mu.Unlock()
	return c.Conn.Close()
}
