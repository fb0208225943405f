package acceptance

import (
	"crypto/tls"
	"crypto/x509"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"headgate/test/kit/product"
)

// The Ingress is named after its host, and has the default certificate.
func tlsIngress(host string, pairs ...string) string {
	return ingress(strings.ReplaceAll(host, "*", "any"), host, "/", "Prefix", "echo", tlsSection("", host),
		created("2020-01-01T00:00:00Z"), annotations(pairs...))
}

func verifyingIngress(host string, pairs ...string) string {
	return tlsIngress(host, append(pairs, "auth-tls-secret", "default/ca")...)
}

// A client without an acceptable certificate normally gets 400.
func TestClientCertificates(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	// Both CAs have the same name on purpose. nginx compares only the names of the CAs when it decides whether a TLS session may be resumed.
	// So equal names are the hardest case for the subtests that resume a session on another host.
	ca, otherCA := issueCertificate(nil, "ca"), issueCertificate(nil, "ca")
	good := tlsClient{certificate: issueCertificate(ca, "b")}
	laterRevoked := tlsClient{certificate: issueCertificate(ca, "c")} // valid until the subtest about revocation
	stranger := tlsClient{certificate: issueCertificate(otherCA, "b")}
	longHostname := strings.Repeat(strings.Repeat("x", 61)+".", 4) + "test" // 252 characters, close to the DNS limit of 253
	// These are all manifests except the Secret default/ca, which some subtests replace or remove.
	manifestsWithoutCA := join(g.service("echo"),
		tlsIngress("open.test"),
		caSecret(t, "other", otherCA, nil),
		tlsIngress("other.test", "auth-tls-secret", "other"),
		verifyingIngress(longHostname),
		// on.test has verification turned on, with the default settings.
		verifyingIngress("on.test", "server-alias", "alias.test"),
		// The next three Ingresses add paths to on.test. Over HTTPS, they inherit the host's client verification and cannot turn it off.
		ingress("neighbour", "on.test", "/neighbour", "Prefix", "echo", annotations("proxy-buffer-size", "64k", "auth-tls-verify-client", "off")),
		ingress("clear", "on.test", "/clear", "Prefix", "echo", annotations("ssl-redirect", "false")),
		ingress("solver", "on.test", "/.well-known/acme-challenge/token", "Exact", "echo"),
		verifyingIngress("pass.test", "auth-tls-pass-certificate-to-upstream", "true", "ssl-redirect", "false"),
		// pass.test also has a canary Ingress, which sends all its requests to the Service "new". Verification must apply to them too.
		canaryIngress("pass", "new", "canary-weight", "100"), g.service("new"),
		verifyingIngress("cn.test", "auth-tls-match-cn", "CN=(a|b)"),
		verifyingIngress("page.test", "auth-tls-error-page", "https://open.test/help"),
		verifyingIngress("optional.test", "auth-tls-verify-client", "optional"),
		verifyingIngress("no-ca.test", "auth-tls-verify-client", "optional_no_ca"),
		verifyingIngress("off.test", "auth-tls-verify-client", "off"),
		verifyingIngress("deep.test", "auth-tls-verify-depth", "2"),
		// These two hosts reveal the result of the verification in a redirect.
		tlsIngress("variables.test", "temporal-redirect", "/$ssl_client_verify"),
		verifyingIngress("checked.test", "temporal-redirect", "/$ssl_client_verify"),
		verifyingIngress("any.test", "satisfy", "any", "allowlist-source-range", "0.0.0.0/0", "auth-url", "http://echo.default.svc/"),
		verifyingIngress("*.wild.test"), tlsIngress("own.wild.test"))
	g.apply(join(manifestsWithoutCA, caSecret(t, "ca", ca, nil)))

	g.subtest("A12 modes", func(*testing.T) {
		// The expected statuses are for no certificate, a valid certificate, and a certificate from another CA.
		for target, want := range map[string][3]int{
			"on.test":              {400, 200, 400},
			"on.test/neighbour":    {400, 200, 400},
			"on.test/clear":        {400, 200, 400},
			"other.test":           {400, 400, 200}, // trusts only the other CA
			"any.test":             {400, 200, 400}, // "satisfy: any" does not make the certificate optional
			"alias.test":           {400, 200, 400},
			"alias.test/neighbour": {400, 200, 400},
			"optional.test":        {200, 200, 400},
			"no-ca.test":           {200, 200, 200},
			"off.test":             {200, 200, 200},
			"page.test":            {302, 200, 302},
			"a.wild.test":          {400, 200, 400},
			"own.wild.test":        {200, 200, 200}, // has its own Ingress, so the wildcard's settings do not apply
			"ON.test.":             {400, 200, 400},
			longHostname:           {400, 200, 400},
			"pass.test":            {400, 200, 400},
		} {
			// Each client tries HTTP/1.1 with Go's default TLS version, and then HTTP/2 with TLS 1.2.
			for i, c := range []tlsClient{{}, good, stranger} {
				g.requestOverTLS(c, target, want[i])
				c.http2, c.version = true, tls.VersionTLS12
				g.requestOverTLS(c, target, want[i])
			}
		}
	})
	g.subtest("other hosts ask for no certificate", func(t *testing.T) {
		for _, host := range []string{"open.test", "off.test", "own.wild.test", "a.b.wild.test"} {
			// a.b.wild.test gets 404, because the wildcard of *.wild.test covers only one label.
			if g.requestOverTLS(good, host, 200, 404).certificateRequested {
				t.Errorf("%s asks", host)
			}
		}
	})
	g.subtest("A13 headers", func(t *testing.T) {
		// want is "<verification result>|<subject>|<issuer>|<certificate>", as the backend receives them in headers.
		for _, c := range []struct {
			client     tlsClient
			host, want string
		}{
			{good, "pass.test", "SUCCESS|CN=b|CN=ca|" + pemText("CERTIFICATE", good.certificate.Leaf.Raw)},
			{good, "on.test", "SUCCESS|CN=b|CN=ca|"},
			{tlsClient{}, "optional.test", "NONE|||"},
			{stranger, "no-ca.test", "FAILED|CN=b|CN=ca|"},
			{good, "open.test", "|||"}, // this host asks for no certificate, so the backend gets none of the headers
		} {
			h := g.requestOverTLS(c.client, c.host, 200).Echo.Header
			certificate, err := url.PathUnescape(h.Get("Ssl-Client-Cert"))
			result, _, _ := strings.Cut(h.Get("Ssl-Client-Verify"), ":") // drops the reason after "FAILED:"
			got := strings.Join([]string{result, h.Get("Ssl-Client-Subject-Dn"), h.Get("Ssl-Client-Issuer-Dn"), certificate}, "|")
			if got != c.want || err != nil {
				t.Errorf("%s: the backend got %q (%v), want %q", c.host, got, err, c.want)
			}
		}
	})
	g.subtest("A14 subject, and depth", func(t *testing.T) {
		g.requestOverTLS(good, "cn.test", 200)
		g.requestOverTLS(laterRevoked, "cn.test", 403) // the certificate is still valid, but its subject CN=c does not match

		// A chain with two intermediate CAs is too long for the default verification depth.
		firstIntermediate := issueCertificate(ca, "one")
		secondIntermediate := issueCertificate(firstIntermediate, "two")
		deep := tlsClient{certificate: issueCertificate(secondIntermediate, "b")}
		g.requestOverTLS(deep, "on.test", 400)
		g.requestOverTLS(deep, "deep.test", 200)
	})
	g.subtest("explain", func(*testing.T) { g.explainSays("https://on.test/", "requires a client certificate") })
	// Over plain HTTP, a client has no certificate, and forged headers must not stand in for one. So a path that requires a certificate is
	// redirected to HTTPS (308), or gets 400 if it has no redirect.
	//
	// The Ingresses "clear" and "solver" are the exceptions. They inherit the verification only over HTTPS, and are not redirected, so their
	// paths are served.
	g.subtest("http", func(*testing.T) {
		for target, want := range map[string]string{
			"on.test/": "308", "on.test/clear": "200 echo", "on.test/.well-known/acme-challenge/token": "200 echo",
			"on.test/.well-known/acme-challenge/other": "400", "pass.test/": "400",
		} {
			g.expectResponse("http://"+target, want, "X-Forwarded-Proto: https", "Ssl-Client-Verify: SUCCESS")
		}
	})
	// The client makes the TLS handshake for one name (SNI), and then sends a request for another host, which requires a certificate. It gets
	// 421 Misdirected Request. For the name 127.0.0.1, the client sends no SNI at all, and gets 400.
	g.subtest("a connection to another name", func(*testing.T) {
		for sni, want := range map[string]int{"other.test": 421, "open.test": 421, "127.0.0.1": 400} {
			for _, http2 := range []bool{false, true} {
				g.requestOverTLS(tlsClient{certificate: stranger.certificate, sni: sni, http2: http2}, "on.test", want)
				g.requestOverTLS(tlsClient{certificate: stranger.certificate, sni: sni, http2: http2}, "a.wild.test", want)
			}
		}
	})
	g.subtest("variables show only a certificate that the route has checked", func(t *testing.T) {
		// Both hosts redirect to "/$ssl_client_verify", but only checked.test asks for client certificates. The client makes a verified handshake
		// with checked.test, and then requests each host. variables.test must not show SUCCESS. It can redirect without that word, or reject the
		// request with 421.
		for host, want := range map[string]bool{"checked.test": true, "variables.test": false} {
			to := g.requestOverTLS(tlsClient{certificate: good.certificate, sni: "checked.test"}, host, 302, 421).Header.Get("Location")
			if strings.Contains(to, "SUCCESS") != want {
				t.Errorf("%s redirects to %q", host, to)
			}
		}
	})
	// The stranger's certificate is valid on other.test. Resuming a TLS session from there must not admit the client to on.test.
	g.subtest("a session of another host, TLS 1.3", func(t *testing.T) {
		for _, sni := range []string{"on.test", "127.0.0.1"} {
			sessions := &crossHostSessionCache{}
			g.requestOverTLS(tlsClient{certificate: stranger.certificate, sessions: sessions}, "other.test", 200)
			if sessions.last == nil {
				t.Fatal("there is no session to offer")
			}
			g.requestOverTLS(tlsClient{sessions: sessions, sni: sni}, "on.test", 400, 421)
		}
	})
	g.subtest("a session of the same host, TLS 1.3", func(*testing.T) {
		client := tlsClient{certificate: good.certificate, sessions: &crossHostSessionCache{}}
		g.requestOverTLS(client, "on.test", 200)
		g.requestOverTLS(client, "on.test", 200)
	})
	g.subtest("a session of another host, TLS 1.2", func(t *testing.T) {
		resume := g.startTLS12Session(stranger.certificate, "other.test")
		for _, sni := range []string{"-servername=on.test", "-noservername"} {
			if out := resume("on.test", sni); !strings.Contains(out, "HTTP/1.1 4") {
				t.Errorf("%s:\n%s", sni, out)
			}
		}
	})
	g.subtest("revocation also ends sessions", func(t *testing.T) {
		resume := g.startTLS12Session(laterRevoked.certificate, "on.test")
		g.apply(join(manifestsWithoutCA, caSecret(t, "ca", ca, laterRevoked.certificate)))
		if out := resume("on.test", "-servername=on.test"); !strings.Contains(out, "HTTP/1.1 400") {
			t.Error(out)
		}
		g.requestOverTLS(good, "on.test", 200)
		g.requestOverTLS(laterRevoked, "on.test", 400)
		// Even optional_no_ca, which accepts a certificate from an unknown CA, rejects a revoked one.
		g.requestOverTLS(tlsClient{certificate: laterRevoked.certificate, http2: true}, "no-ca.test", 400)
		if to := g.requestOverTLS(laterRevoked, "page.test", 302).Header.Get("Location"); to != "https://open.test/help" {
			t.Errorf("redirected to %q", to)
		}
	})
	g.subtest("a missing Secret closes its hosts only", func(*testing.T) {
		g.apply(manifestsWithoutCA)
		for _, target := range []string{"on.test", "on.test/neighbour", "on.test/clear", "a.wild.test"} {
			g.requestOverTLS(good, target, 503)
		}
		g.expectResponse("http://on.test/clear", "200 echo")
		g.requestOverTLS(stranger, "other.test", 200)
		g.awaitProblem("on.test", "SecretNotFound", "default/ca")
	})
}

// startTLS12Session starts a TLS 1.2 session with host. It returns a function that tries to resume that session for a request, and returns
// the output of openssl. It has to run openssl, because Go's client cannot resume by session ID.
func (g *gateway) startTLS12Session(certificate *tls.Certificate, host string) func(host, sniFlag string) string {
	g.t.Helper()
	dir := g.t.TempDir()
	key, err := x509.MarshalPKCS8PrivateKey(certificate.PrivateKey)
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, "client.pem"), []byte(pemText("CERTIFICATE", certificate.Leaf.Raw)+pemText("PRIVATE KEY", key)),
			0o600)
	}
	product.Must(g.t, err)
	runOpenSSL := func(host string, flags ...string) string {
		cmd := exec.CommandContext(g.t.Context(),
			"openssl", append([]string{"s_client", "-connect", g.HTTPS, "-tls1_2", "-ign_eof"}, flags...)...)
		cmd.Dir, cmd.Stdin = dir, strings.NewReader("GET / HTTP/1.0\r\nHost: "+host+"\r\n\r\n")
		out, _ := cmd.CombinedOutput() // callers look for the status
		return string(out)
	}
	// The first connection presents the certificate, and saves its session in the file "session". resume offers only that session.
	resume := func(host, sniFlag string) string { return runOpenSSL(host, sniFlag, "-sess_in=session") }
	runOpenSSL(host, "-servername="+host, "-cert=client.pem", "-sess_out=session")
	if out := resume(host, "-servername="+host); !strings.Contains(out, "HTTP/1.1 200") {
		g.t.Fatalf("the session is not resumed on its own host:\n%s", out)
	}
	return resume
}

// ssl-ciphers applies only to its own host. An invalid list is reported and ignored, and must not disable client verification.
func TestCiphersOfOneHost(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	const gcm, cbc = tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA
	const cbcThenGCM = "ECDHE-ECDSA-AES128-SHA:ECDHE-ECDSA-AES128-GCM-SHA256"
	ca := issueCertificate(nil, "ca")
	g.apply(join(g.service("echo"), tlsIngress("usual.test"), caSecret(t, "ca", ca, nil), tlsSecret(t, "own", "own", "only.test"),
		// only.test allows only the CBC cipher, and has its own certificate.
		ingress("only", "only.test", "/", "Prefix", "echo", tlsSection("own", "only.test"), annotations("ssl-ciphers", "ECDHE-ECDSA-AES128-SHA")),
		tlsIngress("server.test", "ssl-ciphers", cbcThenGCM),
		tlsIngress("client.test", "ssl-ciphers", cbcThenGCM, "ssl-prefer-server-ciphers", "false"),
		// Both of these have an invalid list. guarded.test also requires a client certificate.
		tlsIngress("wrong.test", "ssl-ciphers", "NO-SUCH-CIPHER"), verifyingIngress("guarded.test", "ssl-ciphers", "NO-SUCH-CIPHER")))
	// headgate needs some time to find out which cipher lists nginx rejects, and guarded.test may respond with 404 or 503 until then. A client
	// without a certificate must never get 200.
	g.requestOverTLS(tlsClient{}, "guarded.test", 400, 404, 503)
	g.awaitProblem("wrong.test", "ConfigRejected", "no cipher match")
	offering := func(ciphers ...uint16) tlsClient { return tlsClient{version: tls.VersionTLS12, ciphers: ciphers} }
	// The client prefers GCM. server.test and client.test both list CBC first, but client.test lets the client's order decide.
	for host, want := range map[string]uint16{"usual.test": gcm, "wrong.test": gcm, "server.test": cbc, "client.test": gcm} {
		if got := g.requestOverTLS(offering(gcm, cbc), host, 200).Must(g.t).TLS.CipherSuite; got != want {
			t.Errorf("%s chose %s", host, tls.CipherSuiteName(got))
		}
	}
	tls13Response := g.requestOverTLS(tlsClient{version: tls.VersionTLS13}, "only.test", 200).Must(g.t)
	if got := tls13Response.TLS.CipherSuite; got != tls.TLS_AES_256_GCM_SHA384 {
		t.Errorf("with TLS 1.3, a host with its own ciphers chose %s instead of OpenSSL's default", tls.CipherSuiteName(got))
	}
	const connectionFails = 0 // takes the place of an HTTP status
	g.requestOverTLS(offering(cbc), "usual.test", connectionFails)
	g.requestOverTLS(offering(gcm), "only.test", connectionFails)
	chain := g.requestOverTLS(offering(cbc), "only.test", 200).Must(g.t).TLS.PeerCertificates
	if len(chain) == 0 || chain[0].Subject.CommonName != "own" {
		t.Error("the host does not show its own certificate")
	}
	g.requestOverTLS(tlsClient{}, "guarded.test", 400)
	g.requestOverTLS(tlsClient{certificate: issueCertificate(ca, "a")}, "guarded.test", 200)
}
