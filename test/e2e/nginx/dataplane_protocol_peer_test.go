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
)

// dpCA is a certificate authority of a test.
type dpCA struct {
	t    *testing.T
	root *tls.Certificate
	pem  []byte
}

func dpNewCA(t *testing.T, name string) *dpCA {
	root := product.Issue(t, nil, name)
	return &dpCA{t, root, product.CertificatePEM(root)}
}

// issue makes a certificate for a name, as PEM.
func (ca *dpCA) issue(name string) (certificate, key []byte) {
	c := ca.keyPair(name)
	return product.CertificatePEM(&c), product.KeyPEM(&c)
}

func (ca *dpCA) keyPair(name string) tls.Certificate {
	return *product.Issue(ca.t, ca.root, name, name)
}

func (ca *dpCA) pool() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(ca.root.Leaf)
	return pool
}

// dpCall is one request as a peer saw it, with the connection that it came on.
type dpCall struct {
	conn                   net.Conn
	proto, sni, clientName string
	path                   string
}

// dpPeer is a peer that remembers on which connection each request came.
type dpPeer struct {
	dpBackend
	mu    sync.Mutex
	calls []dpCall
}

type dpConnKey struct{}

// dpNewPeer serves http (HTTP/1 and h2c), or https (HTTP/1 and HTTP/2) where config is not nil.
func dpNewPeer(t *testing.T, config *tls.Config, handler http.HandlerFunc) *dpPeer {
	t.Helper()
	p := &dpPeer{dpBackend: dpBackend{Backend: dpEcho("peer")}}
	if handler == nil {
		handler = p.ServeHTTP
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	product.Must(t, err)
	p.address = netip.MustParseAddrPort(l.Addr().String())
	server := &http.Server{
		Protocols: new(http.Protocols), TLSConfig: config, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelError),
		ConnContext: func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, dpConnKey{}, c) },
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			p.note(r)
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
	return p
}

func (p *dpPeer) note(r *http.Request) {
	c := dpCall{conn: r.Context().Value(dpConnKey{}).(net.Conn), proto: r.Proto, path: r.URL.Path}
	if r.TLS != nil {
		c.sni = r.TLS.ServerName
		if len(r.TLS.PeerCertificates) > 0 {
			c.clientName = r.TLS.PeerCertificates[0].Subject.CommonName
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.calls = append(p.calls, c)
}

func (p *dpPeer) seen() []dpCall {
	p.mu.Lock()
	defer p.mu.Unlock()
	return append([]dpCall(nil), p.calls...)
}

// dpNewFastCGI serves FastCGI and counts connections.
func dpNewFastCGI(t *testing.T, handler http.Handler) netip.AddrPort {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	product.Must(t, err)
	go func() { _ = fcgi.Serve(l, handler) }()
	t.Cleanup(func() { _ = l.Close() })
	return netip.MustParseAddrPort(l.Addr().String())
}

// dpProtocolRoute is a route of a profile.
func dpProtocolRoute(path string, upstream model.UpstreamID, p model.Profile) *model.Route {
	r := dpRoute(model.PathPrefix, path, upstream)
	r.Profile = p
	return r
}

// load makes nginx run the model: reload, and push.
func (p *dpProxy) load() {
	p.t.Helper()
	var old []int
	p.eventually("all workers are there", func() error {
		// One that is missed would serve on without the new profiles.
		if old = p.workerPIDs(); len(old) != p.model.Settings.WorkerProcesses {
			return fmt.Errorf("%d workers", len(old))
		}
		return nil
	})
	p.reload()
	p.settle(old)
	p.push()
}

// dpLoad starts a proxy that runs the model.
func dpLoad(t *testing.T, settings model.Settings, m model.Model) *dpProxy {
	t.Helper()
	p := dpStart(t, settings)
	m.Settings, m.Listeners = settings, p.model.Listeners
	p.model = &m
	p.load()
	return p
}

// dpAddressed is an upstream of one address.
func dpAddressed(id model.UpstreamID, addresses ...netip.AddrPort) *model.Upstream {
	u := &model.Upstream{ID: id, Algorithm: model.RoundRobin}
	for _, a := range addresses {
		u.Peers = append(u.Peers, model.Peer{Address: a, Weight: 1})
	}
	return u
}
