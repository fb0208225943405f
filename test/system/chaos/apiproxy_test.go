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
	"strings"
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
	server              *httptest.Server
	network             *faultyNetwork
	overloaded          atomic.Bool  // if true, every request gets 429
	throttledCount      atomic.Int64 // the number of 429 responses
	expiredVersionCount atomic.Int64 // the number of responses that rejected a resourceVersion as too old

	mu       sync.Mutex // guards the fields below
	rejected string     // a request whose path or field selector contains this text gets 429; "" for none
	running  map[*http.Request]context.CancelFunc
}

func (p *apiProxy) setRejected(text string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rejected = text
}

// The caller holds p.mu.
func (p *apiProxy) rejects(r *http.Request) bool {
	return p.rejected != "" && strings.Contains(r.URL.Path+" "+r.URL.Query().Get("fieldSelector"), p.rejected)
}

func (p *apiProxy) endRejectedWatches() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for r, cancel := range p.running {
		if p.rejects(r) {
			cancel()
		}
	}
}

// admit reports whether a request may pass. If so, cancel can end it until forget is called.
func (p *apiProxy) admit(r *http.Request, cancel context.CancelFunc) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.overloaded.Load() || p.rejects(r) {
		return false
	}
	p.running[r] = cancel
	return true
}

func (p *apiProxy) forget(r *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.running, r)
}

func startAPIProxy(t *testing.T, cluster *apiserver.Cluster) *apiProxy {
	t.Helper()
	serverURL, err := url.Parse(cluster.URL)
	product.Must(t, err)
	config := rest.AnonymousClientConfig(cluster.Config()) // the forwarded requests carry their own credentials
	transport, err := rest.TransportFor(config)
	product.Must(t, err)
	p := &apiProxy{network: &faultyNetwork{}, running: map[*http.Request]context.CancelFunc{}}
	reverseProxy := &httputil.ReverseProxy{
		Rewrite:        func(r *httputil.ProxyRequest) { r.SetURL(serverURL) },
		Transport:      transport,
		FlushInterval:  -1, // Flush after each write, so that watch events arrive at once.
		ModifyResponse: p.countExpiredVersions,
		ErrorLog:       slog.NewLogLogger(slog.DiscardHandler, slog.LevelError),
		// If the API server is down, abort the request instead of sending a 502, as a direct connection would fail too.
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) },
	}
	p.server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		if !p.admit(r, cancel) {
			p.throttledCount.Add(1)
			w.Header().Set("Retry-After", "1")
			http.Error(w, "too many requests", http.StatusTooManyRequests)
			return
		}
		defer p.forget(r)
		reverseProxy.ServeHTTP(w, r.WithContext(ctx))
	}))
	p.server.EnableHTTP2 = true
	p.server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	p.server.Listener = &faultyListener{p.server.Listener, p.network}
	p.server.StartTLS()
	t.Cleanup(func() {
		p.network.restore()
		p.network.disconnect() // also ends the stalled connections, for which Close would wait
		p.server.Close()
	})
	return p
}

// countExpiredVersions counts the responses that force a client to list all objects again.
// Such a response has status 410, or is a watch whose body contains an error event with that code.
func (p *apiProxy) countExpiredVersions(res *http.Response) error {
	if res.StatusCode == http.StatusGone {
		p.expiredVersionCount.Add(1)
	}
	res.Body = &inspectedBody{res.Body, p}
	return nil
}

// inspectedBody searches a streamed response for the watch event that reports an expired resourceVersion.
type inspectedBody struct {
	io.ReadCloser
	proxy *apiProxy
}

func (b *inspectedBody) Read(buffer []byte) (int, error) {
	n, err := b.ReadCloser.Read(buffer)
	if bytes.Contains(buffer[:n], []byte("too old resource version")) {
		b.proxy.expiredVersionCount.Add(1)
	}
	return n, err
}

func (p *apiProxy) kubeconfig(token string) string { return p.kubeconfigWithUser("token: " + token) }

func (p *apiProxy) kubeconfigWithUser(user string) string {
	caPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: p.server.Certificate().Raw})
	return fmt.Sprintf(`
apiVersion: v1
kind: Config
clusters: [{name: c, cluster: {server: %q, certificate-authority-data: %s}}]
users: [{name: u, user: {%s}}]
contexts: [{name: x, context: {cluster: c, user: u}}]
current-context: x
`, p.server.URL, base64.StdEncoding.EncodeToString(caPEM), user)
}

func readToken(t *testing.T, path string) string {
	t.Helper()
	config, err := clientcmd.BuildConfigFromFlags("", path)
	product.Must(t, err)
	return config.BearerToken
}

func (e *environment) replaceKubeconfig(text string) { product.Replace(e.t, e.kubeconfig, text) }

// faultyNetwork tracks the connections from the daemon to the apiProxy, and can close or stall them.
type faultyNetwork struct {
	mu      sync.Mutex // guards the fields below
	conns   map[*faultyConn]struct{}
	down    bool // new connections are closed at once
	stalled bool // new connections hang
}

// disconnect closes all connections, and rejects new connections until restore is called.
func (n *faultyNetwork) disconnect() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.down = true
	for c := range n.conns {
		c.markClosed()
		_ = c.Conn.Close()
	}
}

// stall blocks all data on existing and new connections without closing them, like a firewall that drops packets.
func (n *faultyNetwork) stall() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.stalled = true
	for c := range n.conns {
		c.stalled.Store(true)
	}
}

// restore lets new connections work again. Stalled connections stay stalled.
func (n *faultyNetwork) restore() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.down, n.stalled = false, false
}

type faultyListener struct {
	net.Listener
	network *faultyNetwork
}

func (l *faultyListener) Accept() (net.Conn, error) {
	for {
		raw, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if c := l.network.add(raw); c != nil {
			return c, nil
		}
		_ = raw.Close()
	}
}

// add returns nil while the network is disconnected.
func (n *faultyNetwork) add(raw net.Conn) *faultyConn {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.down {
		return nil
	}
	ctx, cancel := context.WithCancel(context.Background())
	c := &faultyConn{Conn: raw, network: n, closed: ctx, markClosed: cancel}
	c.stalled.Store(n.stalled)
	if n.conns == nil {
		n.conns = map[*faultyConn]struct{}{}
	}
	n.conns[c] = struct{}{}
	return c
}

// faultyConn is a connection that can be stalled. Its reads and writes then block until it is closed.
type faultyConn struct {
	net.Conn
	network    *faultyNetwork
	stalled    atomic.Bool
	closed     context.Context //nolint:containedctx // only signals that the connection was closed
	markClosed context.CancelFunc
}

func (c *faultyConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.stalled.Load() {
		<-c.closed.Done()
		return 0, net.ErrClosed
	}
	return n, err
}

func (c *faultyConn) Write(p []byte) (int, error) {
	if c.stalled.Load() {
		<-c.closed.Done()
		return 0, net.ErrClosed
	}
	return c.Conn.Write(p)
}

func (c *faultyConn) Close() error {
	c.markClosed()
	c.network.mu.Lock()
	delete(c.network.conns, c)
	c.network.mu.Unlock()
	return c.Conn.Close()
}
