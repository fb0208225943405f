package nginx_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/fcgi"
	"net/netip"
	"sync"
	"testing"

	"headgate/gateway/model"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

type testCA struct {
	t    *testing.T
	root *tls.Certificate
	pem  []byte
}

func newTestCA(t *testing.T, name string) *testCA {
	root := testcert.Issue(nil, name)
	return &testCA{t, root, testcert.CertificatePEM(root)}
}

func (ca *testCA) issuePEM(name string) (certificate, key []byte) {
	c := ca.keyPair(name)
	return testcert.CertificatePEM(&c), testcert.KeyPEM(&c)
}

func (ca *testCA) keyPair(name string) tls.Certificate {
	return *testcert.Issue(ca.root, name, name)
}

func (ca *testCA) pool() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(ca.root.Leaf)
	return pool
}

type recordedRequest struct {
	conn                   net.Conn
	proto, sni, clientName string // clientName is the common name of the client certificate
	path                   string
}

// recordingBackend records the connection of each request, so that tests can check the protocol, the TLS settings and connection reuse.
type recordingBackend struct {
	testBackend
	mu       sync.Mutex
	requests []recordedRequest
}

type connContextKey struct{}

// startRecordingBackend serves HTTP/1 and HTTP/2, over TLS unless config is nil. A nil handler echoes the request.
func startRecordingBackend(t *testing.T, config *tls.Config, handler http.HandlerFunc) *recordingBackend {
	t.Helper()
	b := &recordingBackend{testBackend: testBackend{Backend: newEchoHandler("peer")}}
	if handler == nil {
		handler = b.ServeHTTP
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	product.Must(t, err)
	b.address = netip.MustParseAddrPort(l.Addr().String())
	server := &http.Server{
		Protocols: new(http.Protocols), TLSConfig: config, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelError),
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, connContextKey{}, c)
		},
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			b.recordRequest(r)
			handler(w, r)
		}),
	}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetHTTP2(config != nil)
	server.Protocols.SetUnencryptedHTTP2(config == nil)
	go func() {
		if config != nil {
			_ = server.ServeTLS(l, "", "")
		} else {
			_ = server.Serve(l)
		}
	}()
	t.Cleanup(func() { _ = server.Close() })
	return b
}

func (b *recordingBackend) recordRequest(r *http.Request) {
	c := recordedRequest{conn: r.Context().Value(connContextKey{}).(net.Conn), proto: r.Proto, path: r.URL.Path}
	if r.TLS != nil {
		c.sni = r.TLS.ServerName
		if len(r.TLS.PeerCertificates) > 0 {
			c.clientName = r.TLS.PeerCertificates[0].Subject.CommonName
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.requests = append(b.requests, c)
}

func (b *recordingBackend) recorded() []recordedRequest {
	b.mu.Lock()
	defer b.mu.Unlock()
	return append([]recordedRequest(nil), b.requests...)
}

func startFastCGIBackend(t *testing.T, handler http.Handler) netip.AddrPort {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	product.Must(t, err)
	go func() { _ = fcgi.Serve(l, handler) }()
	t.Cleanup(func() { _ = l.Close() })
	return netip.MustParseAddrPort(l.Addr().String())
}

func routeWithProfile(path string, upstream model.UpstreamID, profile model.Profile) *model.Route {
	r := newRoute(model.PathPrefix, path, upstream)
	r.Profile = profile
	return r
}

// reloadAndPush applies all of p.model, the desired configuration. It reloads nginx.conf, waits for the old workers to exit, and sends the
// routes to the new ones.
func (p *testProxy) reloadAndPush() {
	p.t.Helper()
	var oldWorkers []int
	p.eventually("all workers have started", func() error {
		// The list must be complete. A worker that is missing from it could still serve requests with the old nginx.conf.
		oldWorkers = p.workerPIDs()
		if len(oldWorkers) != p.model.Settings.WorkerProcesses {
			return fmt.Errorf("%d workers", len(oldWorkers))
		}
		return nil
	})
	p.reload()
	p.awaitWorkersExit(oldWorkers)
	p.push()
}

func startProxyWithModel(t *testing.T, settings model.Settings, m model.Model) *testProxy {
	t.Helper()
	p := startProxy(t, settings)
	m.Settings, m.Listeners = settings, p.model.Listeners
	p.model = &m
	p.reloadAndPush()
	return p
}

func upstreamAt(id model.UpstreamID, addresses ...netip.AddrPort) *model.Upstream {
	u := &model.Upstream{ID: id, Algorithm: model.RoundRobin}
	for _, a := range addresses {
		u.Peers = append(u.Peers, model.Peer{Address: a, Weight: 1})
	}
	return u
}
