package policy_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/miekg/dns"

	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// keyServer is a fake JWT issuer with OpenID discovery, and with a JWKS endpoint that publishes its public keys.
type keyServer struct {
	t           *testing.T
	url         string
	key         atomic.Pointer[jose.JSONWebKey]
	previousKey atomic.Pointer[jose.JSONWebKey] // if set, is published too
	certificate atomic.Pointer[tls.Certificate]
	movedTo     atomic.Pointer[string] // if set, the JWKS endpoint redirects there
	down        atomic.Bool
	fetches     atomic.Int32
}

func newKeyServer(t *testing.T, url string) *keyServer {
	issuer := &keyServer{t: t, url: url}
	issuer.rotate()
	return issuer
}

// host must lead to loopback.
func (k *keyServer) listenTLS(authority *tls.Certificate, host string) *keyServer {
	template := &x509.Certificate{DNSNames: []string{host}}
	if address := net.ParseIP(host); address != nil {
		template = &x509.Certificate{IPAddresses: []net.IP{address}}
	}
	template.Subject.CommonName = "issuer"
	k.certificate.Store(testcert.Sign(authority, nil, template))
	server := httptest.NewUnstartedServer(k)
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	server.Listener = tls.NewListener(server.Listener, &tls.Config{
		SessionTicketsDisabled: true, GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return k.certificate.Load(), nil },
	})
	k.url = fmt.Sprintf("https://%s:%d", host, server.Listener.Addr().(*net.TCPAddr).Port)
	server.Start()
	k.t.Cleanup(server.Close)
	return k
}

func (k *keyServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch redirectTarget := k.movedTo.Load(); {
	case k.down.Load():
		w.WriteHeader(http.StatusBadGateway)
	case r.URL.Path == "/.well-known/openid-configuration":
		_, _ = fmt.Fprintf(w, `{"issuer": %q, "jwks_uri": "%[1]s/keys"}`, k.url)
	case redirectTarget != nil:
		http.Redirect(w, r, *redirectTarget, http.StatusFound)
	default:
		k.fetches.Add(1)
		keys := []jose.JSONWebKey{k.key.Load().Public()}
		if former := k.previousKey.Load(); former != nil {
			keys = append(keys, former.Public())
		}
		_, _ = io.WriteString(w, keySet(keys...))
	}
}

func (k *keyServer) rotate() {
	_, key, _ := ed25519.GenerateKey(nil)
	k.key.Store(&jose.JSONWebKey{Key: key, KeyID: rand.Text()})
}

func (k *keyServer) token() string {
	return signJWT(k.t, jose.EdDSA, k.key.Load(), jwtClaims{"iss": k.url}, nil)
}

func (s *site) routeWithIssuer(name string, issuer *keyServer, fields string) {
	s.applyPolicy(name, fmt.Sprintf("authenticate: [{jwt: {issuer: %q, audiences: [shop], %s}}]", issuer.url, fields))
	s.applyIngress(name, "/"+name, name)
}

func startLoopbackDNS(t *testing.T) string {
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	product.Must(t, err)
	server := &dns.Server{PacketConn: socket, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, question *dns.Msg) {
		reply, q := new(dns.Msg).SetReply(question), question.Question[0]
		if q.Qtype == dns.TypeA {
			reply.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: q.Qclass, Ttl: 300}, A: net.IPv4(127, 0, 0, 1)}}
		}
		_ = w.WriteMsg(reply)
	})}
	go func() { _ = server.ActivateAndServe() }() // returns when the socket is closed
	t.Cleanup(func() { _ = socket.Close() })
	return socket.LocalAddr().String()
}

// The gateway must fetch an issuer's keys, follow their rotations, and keep them over restarts. That must work for an issuer at a DNS name,
// at an IP address, at a Service, and behind one of the gateway's own Ingresses.
//
// Keys are fetched in two places. The daemon fetches them, stores them and pushes them to nginx. An nginx worker also fetches them itself
// when a token has an unknown key.
func TestJWTProviders(t *testing.T) {
	t.Parallel()
	d := newDaemon(t, fmt.Sprintf("dns: {servers: [%q]}\npublish: {addresses: [127.0.0.1]}", startLoopbackDNS(t)))
	s, authority := d.addSite(t), testcert.Issue(nil, "authority")
	s.applyConfigMap("ca", "ca.crt", string(testcert.CertificatePEM(authority)))
	_, port, _ := net.SplitHostPort(s.HTTPS)
	issuers := map[string]*keyServer{
		"named":   newKeyServer(t, "").listenTLS(authority, "id.example.test"),
		"address": newKeyServer(t, "").listenTLS(authority, "127.0.0.1"),
		"service": newKeyServer(t, "http://id."+s.namespace+".svc"),
		"behind":  newKeyServer(t, "https://own.example.test:"+port),
	}
	s.startBackend("id", issuers["service"])
	s.startBackend("own", issuers["behind"])
	s.apply("own", product.TLSSecret("own", testcert.Issue(authority, "own", "own.example.test"))+`
---
{kind: Ingress, metadata: {name: own}, spec: {ingressClassName: headgate,
    tls: [{hosts: [own.example.test], secretName: own}], rules: [{host: own.example.test,
 http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: own, port: {number: 80}}}}]}}]}}`)
	for name, issuer := range issuers {
		s.routeWithIssuer(name, issuer, "ca: ca")
	}
	// This issuer later gets a certificate for the wrong name, after which its new keys must not be fetched.
	replaced := newKeyServer(t, "").listenTLS(authority, "127.0.0.1")
	s.routeWithIssuer("replaced", replaced, "ca: ca, jwksURL: "+fmt.Sprintf("%q", replaced.url+"/keys"))

	// The issuer "moved" redirects the request for its keys to the server "refused", at 0.0.0.0. The gateway must not follow, because that
	// address would reach a server on loopback.
	refused := newKeyServer(t, "").listenTLS(authority, "0.0.0.0")
	moved := newKeyServer(t, "").listenTLS(authority, "127.0.0.1")
	moved.movedTo.Store(new(refused.url + "/keys"))
	s.routeWithIssuer("moved", moved, "ca: ca")
	// This policy lacks the CA, so it cannot verify the issuer's certificate.
	s.routeWithIssuer("untrusted", issuers["named"], "")
	// No route uses this policy, but the daemon must still report its mistake. Its issuer has a trailing slash, and so differs from the name
	// in the discovery document.
	s.applyPolicy("unused", fmt.Sprintf("authenticate: [{jwt: {issuer: %q, audiences: [shop], ca: ca}}]", issuers["named"].url+"/"))

	lintOutput := s.Output("lint", s.Manifests)
	lintPassed := strings.Contains(lintOutput, "errors: 0") && !strings.Contains(lintOutput, "unavailable")
	if !lintPassed || issuers["named"].fetches.Load() > 0 {
		t.Errorf("lint should succeed without contacting an issuer:\n%s", lintOutput)
	}
	d.Start()
	for name, issuer := range issuers {
		s.awaitResponse(withJWT("/"+name, issuer.token()), "web")
	}
	s.awaitResponse(withJWT("/replaced", replaced.token()), "web")
	// The daemon must report why it has no keys for these three policies. A token that cannot be verified then gets 503, and a request without
	// a token still gets 401.
	s.awaitProblem("moved", "no requests are sent to 0.0.0.0")
	s.awaitProblem("untrusted", "its certificate is from an unknown authority")
	s.awaitProblem("unused", "the provider reports its issuer as")
	s.expectResponse(withJWT("/moved", moved.token()), "503")
	s.expectResponse(withJWT("/untrusted", issuers["named"].token()), "503")
	s.expectResponse(get("/untrusted"), "401")
	if refused.fetches.Load() > 0 {
		t.Error("a redirect has led to a refused address")
	}
	s.Settle(t)
	// The fetched keys must not make `headgate diff` report a difference for unchanged manifests.
	s.eventually(func() error {
		if out, err := s.Command("diff", "--manifests", s.Manifests).CombinedOutput(); err != nil {
			return fmt.Errorf("diff of the daemon's own folder: %w\n%s", err, out)
		}
		return nil
	})

	// Pause the daemon, so that the nginx workers have to fetch rotated keys by themselves.
	resume := product.Suspend(t, d.Cmd.Process.Pid)
	func() { // a function, so that the deferred call resumes the daemon even if a check ends the test
		defer resume()
		for name, issuer := range issuers {
			s.expectKeyRotation("/"+name, issuer)
		}
		// The new certificate is not valid for 127.0.0.1, so the workers must refuse to fetch the new key.
		replaced.rotate()
		replaced.certificate.Store(
			testcert.Sign(authority, nil, &x509.Certificate{DNSNames: []string{"other.test"}, IPAddresses: []net.IP{{127, 0, 0, 2}}}))
		s.expectJWTRejected(withJWT("/replaced", replaced.token()), "the key of the token is unknown")
	}()

	// After the first restart, the daemon fetches the rotated keys, and stores them in providers.json. The issuers go down before the second
	// restart, so the keys must then come from that file.
	restart := func() {
		d.Stop()
		d.Start()
		s.Settle(t)
	}
	restart()
	for name, issuer := range issuers {
		product.AwaitText(t, issuer.key.Load().KeyID, func() string { return product.Read(t, s.Path("state/providers.json")) })
		issuer.down.Store(true)
		s.awaitResponse(withJWT("/"+name, issuer.token()), "web")
	}
	restart()
	for name, issuer := range issuers {
		s.awaitProblem(name, "its last good keys stay in use")
		s.awaitResponse(withJWT("/"+name, issuer.token()), "web")
	}
}

// The issuer adds a key, which the nginx workers fetch by themselves, and then withdraws it. The daemon then pushes the same key set as at
// the start. The workers must still treat that as a change, and drop the withdrawn key.
func TestWithdrawnJWTKeyIsRejected(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	issuer := newKeyServer(t, "http://id."+s.namespace+".svc")
	s.startBackend("id", issuer)
	forceDaemonFetch := func(done func(stored string) bool) {
		// Any change of the policy's CA makes the daemon fetch the keys again at once.
		s.applyConfigMap("ca", "ca.crt", string(testcert.CertificatePEM(testcert.Issue(nil, "authority"))))
		s.eventually(func() error {
			if stored, err := os.ReadFile(s.Path("state/providers.json")); err != nil || !done(string(stored)) {
				return errors.Join(errors.New("the daemon has not stored the keys"), err)
			}
			return nil
		})
	}
	firstKey := issuer.key.Load()
	s.routeWithIssuer("api", issuer, "ca: ca")
	forceDaemonFetch(func(stored string) bool { return strings.Contains(stored, firstKey.KeyID) })
	s.awaitResponse(withJWT("/api", issuer.token()), "web")

	issuer.previousKey.Store(firstKey)
	issuer.rotate()
	addedKeyID := issuer.key.Load().KeyID
	s.awaitResponse(withJWT("/api", issuer.token()), "web")
	forceDaemonFetch(func(stored string) bool { return strings.Contains(stored, addedKeyID) })

	tokenOfWithdrawnKey := issuer.token()
	issuer.previousKey.Store(nil)
	issuer.key.Store(firstKey)
	forceDaemonFetch(func(stored string) bool { return !strings.Contains(stored, addedKeyID) })
	s.awaitResponse(withJWT("/api", tokenOfWithdrawnKey), "401")
	s.expectResponse(withJWT("/api", issuer.token()), "web")
}

// expectKeyRotation rotates the issuer's key. The workers must accept the new key and reject the old one, and fetch the keys at most
// once every ten seconds.
func (s *site) expectKeyRotation(path string, issuer *keyServer) {
	s.t.Helper()
	oldToken := issuer.token()
	started := time.Now()
	fetchesBefore := issuer.fetches.Load()
	issuer.rotate()
	var clients sync.WaitGroup
	for range 6 {
		r := withJWT(path, issuer.token())
		clients.Go(func() { s.expectResponse(r, "web") })
	}
	clients.Wait()
	for range 5 {
		s.expectJWTRejected(withJWT(path, oldToken), "the key of the token is unknown")
	}
	fetches := issuer.fetches.Load() - fetchesBefore
	maxFetches := 1 + int32(time.Since(started)/(10*time.Second))
	if fetches > maxFetches {
		s.t.Errorf("%s: the keys were fetched %d times, want at most %d", path, fetches, maxFetches)
	}
}
