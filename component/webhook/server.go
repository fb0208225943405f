// Package webhook is headgate's validating admission webhook. The Server checks objects with gateway/admission before the API server stores
// them. The package also generates the keys and the registration that `headgate webhook` installs. It writes nothing to the cluster, and
// never changes the proxy's configuration.
package webhook

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/net/netutil"
	admissionv1 "k8s.io/api/admission/v1"

	"headgate/gateway/admission"
	"headgate/gateway/snapshot"
	"headgate/internal/socket"
	"headgate/internal/wakeup"
)

const (
	// maxBodyBytes is enough for the old and the new version of the largest object that an API server accepts.
	maxBodyBytes = 7 << 20
	// maxConnections keeps unauthenticated clients from using up the daemon's file descriptors.
	maxConnections = 1024
)

// Config holds the settings and dependencies of a Server. Its functions may be called from any goroutine.
type Config struct {
	// Secret names the Secret that holds the webhook's keys: its CA and its secret URL path.
	// File is the path of a local copy of the keys, for use after a restart.
	Secret snapshot.Key
	File   string
	// ClientCA is a PEM file with the CAs for client certificates, or "" if callers need no certificate.
	ClientCA string
	// Namespaces lists the namespaces that the daemon reads. An empty list means all.
	Namespaces []string
	// Objects returns the newest snapshot of the cluster. It is not called before the reconcile loop has finished its first pass.
	Objects func() *snapshot.Snapshot
	// Addresses returns the IPs of this host and of the API servers, which routes must not use as backends.
	Addresses func() (own, apiServers []netip.Addr)
	// Proxy asks nginx whether it accepts a setting. Lookup reads a Secret or ConfigMap that is not watched.
	Proxy  admission.Proxy
	Lookup func(ctx context.Context, kind string, key snapshot.Key) snapshot.Object
	Log    *slog.Logger
	// ForbidsSecrets reports whether headgate lacks the grant for the Secrets of a namespace.
	ForbidsSecrets func(ctx context.Context, namespace string) bool
}

// Server handles the API server's admission requests.
type Server struct {
	config    Config
	keyring   keyring
	reviewer  reviewer
	metrics   metrics
	listening atomic.Bool
}

// New creates a Server without starting it.
func New(c Config) *Server {
	s := &Server{config: c, metrics: newMetrics()}
	s.keyring.config = &s.config
	s.keyring.log = c.Log
	s.keyring.saver.OnFailure = func(err error) { c.Log.Warn("the keys of the webhook are not stored for a restart", "err", err) }
	s.reviewer.config = &s.config
	s.reviewer.passChanged = make(chan struct{}, 1)
	s.reviewer.lock = make(chan struct{}, 1)
	return s
}

func (s *Server) UpdateAfterReconcile(p Pass) {
	s.reviewer.lastPass.Store(&p)
	s.keyring.update(s.config.Objects())
	wakeup.Send(s.reviewer.passChanged)
}

// restoreKeys loads the local copy of the keys, so that the webhook can respond before the daemon has read the cluster.
func (s *Server) restoreKeys(context.Context) error {
	s.keyring.restore()
	return nil
}

// The check is only informational: each TLS handshake reads the file itself, and fails if it is broken.
func (s *Server) checkClientCA(context.Context) error {
	if _, err := s.clientCAs(); err != nil {
		return fmt.Errorf("the webhook rejects all callers until its client CA can be read: %w", err)
	}
	return nil
}

// freeBind lets a host listen on a virtual IP that another host currently has. The IPv4 socket option also applies to IPv6.
func freeBind(_, _ string, c syscall.RawConn) error {
	var err error
	controlErr := c.Control(func(fd uintptr) { err = syscall.SetsockoptInt(int(fd), syscall.SOL_IP, syscall.IP_FREEBIND, 1) })
	return errors.Join(controlErr, err)
}

func (s *Server) serve(ctx context.Context, l net.Listener) error {
	s.config.Log.Info("the webhook is served", "address", l.Addr().String())
	s.listening.Store(true)
	defer s.listening.Store(false)
	server := &http.Server{
		Handler: http.HandlerFunc(s.handleRequest), ErrorLog: slog.NewLogLogger(s.config.Log.Handler(), slog.LevelDebug),
		ReadTimeout: apiServerTimeoutSeconds * time.Second, WriteTimeout: 2 * apiServerTimeoutSeconds * time.Second,
		MaxHeaderBytes: 16 << 10,
		IdleTimeout:    2 * time.Minute, // the API server closes first, after 90 s
	}
	limited := netutil.LimitListener(l, maxConnections)
	tlsListener := tls.NewListener(limited, &tls.Config{GetConfigForClient: s.tlsConfig})
	return socket.Run(ctx, tlsListener, server)
}

func (s *Server) tlsConfig(*tls.ClientHelloInfo) (*tls.Config, error) {
	certificate, err := s.keyring.certificate(time.Now())
	if err != nil {
		return nil, err
	}
	c := &tls.Config{Certificates: []tls.Certificate{*certificate}, MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true}
	if s.config.ClientCA != "" {
		c.ClientAuth = tls.RequireAndVerifyClientCert
		c.ClientCAs, err = s.clientCAs()
		if err != nil {
			return nil, err
		}
	}
	return c, nil
}

// clientCAs reads Config.ClientCA each time, so that the file can be replaced without a restart.
func (s *Server) clientCAs() (*x509.CertPool, error) {
	path := s.config.ClientCA
	if path == "" {
		return nil, nil
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("webhook.clientCA: %w", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("webhook.clientCA: %s holds no certificate: put the CA certificates into it, in PEM format", path)
	}
	return pool, nil
}

// The URL path is a shared secret, and a caller without it gets 404 before the body is read.
func (s *Server) handleRequest(w http.ResponseWriter, r *http.Request) {
	started := time.Now()
	keys := s.keyring.current()
	knowsSecretPath := keys != nil && keys.isSecretPath(r.URL.Path)
	if !knowsSecretPath || r.Method != http.MethodPost {
		s.metrics.unauthorized.Add(1)
		w.Header().Set("Connection", "close")
		http.NotFound(w, r)
		return
	}
	var review admissionv1.AdmissionReview
	body := http.MaxBytesReader(w, r.Body, maxBodyBytes)
	err := json.NewDecoder(body).Decode(&review)
	if err != nil || review.Request == nil {
		http.Error(w, "the body is not an AdmissionReview with a request, or is too large", http.StatusBadRequest)
		return
	}
	response, result := s.review(r.Context(), r.Host, review.Request)
	w.Header().Set("Content-Type", "application/json")
	// A write error only means that the caller has disconnected.
	_ = json.NewEncoder(w).Encode(admissionv1.AdmissionReview{TypeMeta: review.TypeMeta, Response: response})
	s.metrics.reviews[result].Add(1)
	s.metrics.duration.Observe(time.Since(started).Seconds())
}
