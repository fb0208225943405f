// Package pebble runs Let's Encrypt's test CA inside a test.
package pebble

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/letsencrypt/challtestsrv"
	"github.com/letsencrypt/pebble/v2/ca"
	"github.com/letsencrypt/pebble/v2/db"
	"github.com/letsencrypt/pebble/v2/va"
	"github.com/letsencrypt/pebble/v2/wfe"

	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

var silent = log.New(io.Discard, "", 0) //nolint:forbidigo,gochecknoglobals // pebble requires a *log.Logger

// DisableDelays stops pebble from sleeping before each validation and from reusing authorizations, and makes it reject only 1 % of
// good nonces. Call it before the tests run.
func DisableDelays() {
	for name, value := range map[string]string{"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_AUTHZREUSE": "0", "PEBBLE_WFE_NONCEREJECT": "1"} {
		_ = os.Setenv(name, value) // the names are valid
	}
}

// SkipChallenges makes every later CA of this process accept challenges unchecked. Use it where the CA cannot reach the gateway.
func SkipChallenges() {
	_ = os.Setenv("PEBBLE_VA_ALWAYS_VALID", "1") // the name is valid
}

// CA is an ACME server. It validates challenges on the ports 80 and 443.
type CA struct {
	// Handler may be replaced before Serve.
	Handler http.Handler
	// Roots has the root certificate of the certificates that the CA issues.
	Roots *x509.CertPool
	Store *db.MemoryStore
}

// New creates a CA that resolves names through nameServer. A lifetime other than 0 turns on two unrelated ACME features at once:
// the CA offers the certificate profile "short" with that lifetime, and it requires external account binding.
func New(nameServer string, lifetime time.Duration) *CA {
	c := &CA{Roots: x509.NewCertPool(), Store: db.NewMemoryStore()}
	profiles := map[string]ca.Profile{"default": {}}
	if lifetime > 0 {
		profiles["short"] = ca.Profile{ValidityPeriod: uint64(lifetime.Seconds())}
	}
	const (
		noOCSPResponder   = ""
		alternateRoots    = 0
		chainLength       = 1
		httpPort, tlsPort = 80, 443
		strictMode        = true
		retryAfterSeconds = 0 // for both authorizations and orders
	)
	issuer := ca.New(silent, c.Store, noOCSPResponder, "ecdsa", alternateRoots, chainLength, profiles)
	c.Roots.AddCert(issuer.GetRootCert(0).Cert)
	validator := va.New(silent, httpPort, tlsPort, strictMode, nameServer, c.Store)
	caaIdentities := []string{"pebble.test"}
	requireAccountBinding := lifetime > 0
	frontEnd := wfe.New(silent, c.Store, validator, issuer, caaIdentities, strictMode, requireAccountBinding,
		retryAfterSeconds, retryAfterSeconds)
	c.Handler = oneAtATime(frontEnd.Handler())
	return c
}

// oneAtATime makes the handler serve one request at a time, because pebble 2.10 can deadlock otherwise. Pebble locks its store and then
// each authorization when it creates an order, but takes the same locks in the opposite order when it shows an authorization. Challenges
// are still validated concurrently, in the background.
func oneAtATime(pebble http.Handler) http.Handler {
	var mu sync.Mutex
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// Read the body before taking the lock. A test may disconnect a host in the middle of its request, which must not block other hosts.
		body, err := io.ReadAll(r.Body)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		mu.Lock()
		defer mu.Unlock()
		pebble.ServeHTTP(w, r)
	})
}

// Serve serves the CA over HTTPS. It returns the directory URL, for headgate's setting acme.ca, and the root of the server's
// TLS certificate, for acme.caFile.
func (c *CA) Serve(t testing.TB, l net.Listener) (directory string, rootPEM []byte) {
	t.Helper()
	host, _, err := net.SplitHostPort(l.Addr().String())
	product.Must(t, err)
	root := testcert.Issue(nil, "root of the CA's server")
	serverCertificate := testcert.Sign(root, nil, &x509.Certificate{IPAddresses: []net.IP{net.ParseIP(host)}})
	server := &httptest.Server{
		Listener: l, TLS: &tls.Config{Certificates: []tls.Certificate{*serverCertificate}},
		Config: &http.Server{ErrorLog: silent, Handler: c.Handler, ReadHeaderTimeout: time.Minute},
	}
	server.StartTLS()
	t.Cleanup(server.CloseClientConnections)
	return server.URL + wfe.DirectoryPath, testcert.CertificatePEM(root)
}

// ServeNames starts a DNS server on nameServer that resolves every name to defaultIPv4. A test can add records through the result.
func ServeNames(t *testing.T, nameServer, defaultIPv4 string) *challtestsrv.ChallSrv {
	t.Helper()
	server, err := challtestsrv.New(challtestsrv.Config{DNSAddrs: []string{nameServer}, Log: silent})
	product.Must(t, err)
	server.SetDefaultDNSIPv4(defaultIPv4)
	server.SetDefaultDNSIPv6("")
	server.Run()
	t.Cleanup(server.Shutdown)
	return server
}
