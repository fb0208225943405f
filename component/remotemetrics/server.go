// Package remotemetrics is the https listener on which other machines scrape a host. It admits callers from allowed networks that
// have a token of api/auth or a client certificate. It knows no metric; Component connects it to the daemon.
package remotemetrics

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/netutil"

	"headgate/api/auth"
	"headgate/config"
	"headgate/internal/certchain"
	"headgate/internal/socket"
)

const (
	// maxConnections leaves the daemon its file descriptors. Connections from other networks do not count.
	maxConnections = 256
	// transferTime bounds the reading of a request and the writing of its answer.
	transferTime = 2 * time.Minute
	// warningPeriod is the least time between two warnings of one kind.
	warningPeriod = time.Minute
)

var (
	errNetwork     = errors.New("the address is not in metrics.remote.allow")
	errCredentials = errors.New("no valid credentials: send \"Authorization: Bearer TOKEN\" with a token from `headgate token create NAME --role metrics`, " +
		"or a client certificate of metrics.remote.clientCAFile")
)

// Server serves GET /metrics. All exported fields are required.
type Server struct {
	// Settings returns those in force, with a certificate. Their files are read at each use, so a renewal needs no reload.
	Settings func() config.RemoteMetrics
	Keyring  *auth.Keyring
	Answer   http.HandlerFunc
	Log      *slog.Logger

	// Each kind of refusal has its own limit, so that a port scan hides no wrong token.
	strangers, handshakes, callers refusals
}

// Serve answers on l until ctx ends.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	s.strangers.log, s.handshakes.log, s.callers.log = s.Log, s.Log, s.Log
	s.Log.Info("metrics are served", "address", l.Addr().String())
	mux := http.NewServeMux()
	mux.HandleFunc("GET /metrics", s.Answer)
	server := socket.NewServer(s.guard(mux))
	server.ReadTimeout = transferTime
	server.WriteTimeout = transferTime
	server.ErrorLog = slog.NewLogLogger(serverErrors{s.Log.Handler(), &s.handshakes}, slog.LevelWarn)
	secure := &tls.Config{
		MinVersion: tls.VersionTLS12, SessionTicketsDisabled: true,
		// The handshake proves that the client has the key. admit verifies the chain, because a connection outlives many reloads.
		ClientAuth:     tls.RequestClientCert,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return loadPair(s.Settings()) },
	}
	return socket.Run(ctx, tls.NewListener(netutil.LimitListener(allowList{l, s}, maxConnections), secure), server)
}

// checkFiles only reports broken certificate files. Each connection reads them again, and fails closed.
func (s *Server) checkFiles(context.Context) error {
	if err := CheckFiles(s.Settings()); err != nil {
		return fmt.Errorf("metrics cannot be scraped from other machines: %w", err)
	}
	return nil
}

// allowList closes connections from other networks before it reads from them.
type allowList struct {
	net.Listener
	server *Server
}

func (l allowList) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil || l.server.allows(conn.RemoteAddr().String()) {
			return conn, err
		}
		l.server.strangers.note(fmt.Errorf("%s: %w", conn.RemoteAddr(), errNetwork))
		_ = conn.Close() // nothing was written
	}
}

func (s *Server) allows(client string) bool {
	a, err := netip.ParseAddrPort(client)
	return err == nil && slices.ContainsFunc(s.Settings().Allow, func(p netip.Prefix) bool { return p.Contains(a.Addr().Unmap().WithZone("")) })
}

// guard tells only the log why a certificate is refused.
func (s *Server) guard(next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		err := s.admit(r)
		if err == nil {
			next.ServeHTTP(w, r)
			return
		}
		s.callers.note(fmt.Errorf("%s: %w", r.RemoteAddr, err))
		w.Header().Set("Connection", "close")
		if errors.Is(err, errNetwork) {
			http.Error(w, errNetwork.Error(), http.StatusForbidden)
			return
		}
		w.Header().Set("WWW-Authenticate", "Bearer")
		http.Error(w, errCredentials.Error(), http.StatusUnauthorized)
	}
}

func (s *Server) admit(r *http.Request) error {
	if !s.allows(r.RemoteAddr) {
		return errNetwork
	}
	if _, valid := s.Keyring.Check(auth.Token, auth.Bearer(r)); valid { // every role includes metrics
		return nil
	}
	file := s.Settings().ClientCAFile
	chain := r.TLS.PeerCertificates
	if file == "" || len(chain) == 0 {
		return errCredentials
	}
	roots, err := loadAuthorities(file)
	if err != nil {
		return err
	}
	options := x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	if err := certchain.Verify(chain, options); err != nil {
		return fmt.Errorf("verify the client certificate: %w", err)
	}
	return nil
}

// refusals logs one refusal in each warningPeriod: clients must not fill the journal.
type refusals struct {
	log *slog.Logger

	mu     sync.Mutex // guards logged
	logged time.Time
}

func (r *refusals) note(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.logged) >= warningPeriod {
		r.logged = time.Now()
		r.log.Warn("a scrape of the metrics is refused", "err", err)
	}
}

// serverErrors takes what net/http logs, which is mostly failed handshakes.
type serverErrors struct {
	slog.Handler
	to *refusals
}

func (e serverErrors) Handle(_ context.Context, r slog.Record) error {
	e.to.note(errors.New(strings.TrimPrefix(r.Message, "http: ")))
	return nil
}
