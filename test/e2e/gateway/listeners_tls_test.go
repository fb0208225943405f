package gateway_test

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// awaitWithCertificate repeats a request until it has the result want, and the server's certificate has the given common name.
func (s *site) awaitWithCertificate(r httpclient.Request, want, commonName string) {
	s.t.Helper()
	s.eventually(func() error {
		if got := s.awaitResponse(r, want).TLS.PeerCertificates[0].Subject.CommonName; got != commonName {
			return fmt.Errorf("%s has the certificate %q, want %q", r.URL, got, commonName)
		}
		return nil
	})
}

// The SNI name selects a listener. Among that listener's certificates, the gateway chooses by hostname and by the client's cipher suites.
func TestCertificatesBelongToListeners(t *testing.T) {
	s := newSite(t)
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	product.Must(t, err)
	s.applyTLSSecret("rsa",
		testcert.Sign(nil, key, &x509.Certificate{Subject: pkix.Name{CommonName: "rsa"}, DNSNames: []string{"*.cert.example"}}))
	s.applyTLSSecret("ecdsa", testcert.Issue(nil, "ecdsa", "*.cert.example"))
	s.applyTLSSecret("deep", testcert.Issue(nil, "deep", "a.b.cert.example"))
	s.applyTLSSecret("exact", testcert.Issue(nil, "exact", "exact.cert.example"))
	s.routeListenersToEchoes("wide", "exact", "broken")
	s.applyGateway(`{name: wide, port: 443, protocol: HTTPS, hostname: "*.cert.example", tls: {certificateRefs: [{name: rsa}, `+
		`{name: ecdsa}, {name: deep}]}}`,
		"{name: exact, port: 443, protocol: HTTPS, hostname: exact.cert.example, tls: {certificateRefs: [{name: exact}]}}",
		"{name: broken, port: 443, protocol: HTTPS, hostname: broken.cert.example, tls: {certificateRefs: [{name: missing}]}}")
	// Two certificates of the listener "wide" match a.cert.example. The client's only cipher suite decides between them.
	for commonName, suite := range map[string]uint16{
		"rsa": tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, "ecdsa": tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
	} {
		singleSuite := &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{suite}}
		s.awaitWithCertificate(httpclient.Request{URL: "https://a.cert.example/", TLS: singleSuite}, "wide", commonName)
	}
	s.awaitWithCertificate(httpclient.Request{URL: "https://a.b.cert.example/"}, "wide", "deep")
	s.awaitWithCertificate(httpclient.Request{URL: "https://exact.cert.example/"}, "exact", "exact")
	s.expectResponse(httpclient.Request{URL: "https://broken.cert.example/"}, "closed")
	s.expectResponse(httpclient.Request{URL: "https://unknown.example/"}, "closed")
	// A Host header that belongs to a different listener than the SNI name gets 421 Misdirected Request.
	for host, want := range map[string]string{
		"b.cert.example": "wide", "exact.cert.example": "421", "broken.cert.example": "421", "unknown.example": "404",
	} {
		s.expectResponse(httpclient.Request{URL: "https://a.cert.example/", Header: []string{"Host: " + host}}, want)
	}
	s.awaitOutput("explain https://exact.cert.example/ -o json", `"id": "`+s.namespace+`/exact"`, `"outcome": "backend"`)
	s.awaitOutput("explain https://broken.cert.example/", "the connection is closed", "missing")

	// A renewed certificate takes effect, and stays in use when its Secret becomes invalid.
	s.applyTLSSecret("exact", testcert.Issue(nil, "renewed", "exact.cert.example"))
	s.awaitWithCertificate(httpclient.Request{URL: "https://exact.cert.example/"}, "exact", "renewed")
	s.apply("secret-exact",
		"{apiVersion: v1, kind: Secret, type: kubernetes.io/tls, metadata: {name: exact}, stringData: {tls.crt: x, tls.key: x}}")
	s.awaitOutput("status", "Secret "+s.namespace+"/exact cannot be used")
	s.awaitWithCertificate(httpclient.Request{URL: "https://exact.cert.example/"}, "exact", "renewed")

	// An Ingress for the same hostname requires client certificates, and so responds with 400 to a client without one. That must not affect
	// the Gateway, which is on another address.
	s.apply("ca", fmt.Sprintf("{apiVersion: v1, kind: Secret, metadata: {name: ca}, stringData: {ca.crt: %q}}",
		testcert.CertificatePEM(testcert.Issue(nil, "ca"))))
	s.applyIngress("a.cert.example", "nginx.ingress.kubernetes.io/auth-tls-secret: $NAMESPACE/ca",
		"tls: [{hosts: [a.cert.example], secretName: ecdsa}]")
	s.withAddress(hostAddress).awaitResponse(httpclient.Request{URL: "https://a.cert.example/"}, "400")
	s.awaitResponse(httpclient.Request{URL: "https://a.cert.example/", Header: []string{"Host: b.cert.example"}}, "wide")
}

// clientTLSConfig returns a configuration that resumes sessions, and sends the certificate regardless of the CAs that the server lists.
func clientTLSConfig(clientCert *tls.Certificate, maxVersion uint16) *tls.Config {
	return &tls.Config{
		InsecureSkipVerify: true, MaxVersion: maxVersion, ClientSessionCache: tls.NewLRUClientSessionCache(1),
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return clientCert, nil },
	}
}

// Port 443 requires a client certificate from the staff CA, and port 8121 from the partners' CA. Port 8122 accepts every client.
func TestClientCertificatesPerPort(t *testing.T) {
	s := newSite(t)
	staffCA := testcert.Issue(nil, "staff")
	rootCA := testcert.Issue(nil, "root")
	partnerCA := testcert.Issue(rootCA, "partners") // an intermediate CA, which must be trusted without its root
	employee := testcert.Issue(staffCA, "employee", "e")
	partner := testcert.Issue(partnerCA, "partner", "p")
	noCertificate := &tls.Certificate{}
	// This CA has the same name as the staff CA, so only the signature check rejects its certificates. That check leaves entries in
	// OpenSSL's error queue, which nginx must not log as alerts.
	fakeStaffCA := testcert.Issue(nil, "staff")
	fakeStaffCA.Leaf.SubjectKeyId = nil // otherwise the key ID would already tell the two CAs apart
	stranger := testcert.Issue(fakeStaffCA, "stranger", "s")
	s.applyCABundle("staff", staffCA)
	s.applyCABundle("partners", partnerCA)
	s.applyTLSSecret("server", testcert.Issue(nil, "server", "mtls.example"))
	s.routeListenersToEchoes("staff", "partners", "lax")
	s.apply("gateway", `{kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: headgate, addresses: [{value: $ADDRESS}],
  tls: {frontend: {default: {validation: {caCertificateRefs: [{group: "", kind: ConfigMap, name: staff}]}}, perPort: [
    {port: 8121, tls: {validation: {caCertificateRefs: [{group: "", kind: ConfigMap, name: partners}]}}},
    {port: 8122, tls: {validation: {caCertificateRefs: [{group: "", kind: ConfigMap, name: staff}], mode: AllowInsecureFallback}}}]}},
  listeners: [{name: staff, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: server}]}},
    {name: partners, port: 8121, protocol: HTTPS, tls: {certificateRefs: [{name: server}]}},
    {name: lax, port: 8122, protocol: HTTPS, tls: {certificateRefs: [{name: server}]}}]}}`)
	const staffURL, partnerURL, laxURL = "https://mtls.example/", "https://mtls.example:8121/", "https://mtls.example:8122/"
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		s.awaitResponse(httpclient.Request{URL: staffURL, TLS: clientTLSConfig(employee, version)}, "staff")
		// Each client first gets a TLS session on a port that accepts it. Resuming that session must not give it access to the staff port.
		for _, c := range []struct {
			certificate *tls.Certificate
			url, want   string
		}{{partner, partnerURL, "partners"}, {partner, laxURL, "lax"}, {stranger, laxURL, "lax"}, {noCertificate, laxURL, "lax"}} {
			client := clientTLSConfig(c.certificate, version)
			s.awaitResponse(httpclient.Request{URL: c.url, TLS: client}, c.want)
			s.expectResponse(httpclient.Request{URL: staffURL, TLS: client}, "closed")
		}
		// A client that connects to the IP address sends no SNI, and still needs a certificate.
		s.expectResponse(httpclient.Request{URL: "https://" + s.address + "/", TLS: clientTLSConfig(noCertificate, version)}, "closed")
	}
	s.awaitOutput("explain "+staffURL+" --address "+s.address, "requires a valid client certificate")

	// Connect until the employee resumes a TLS session. The steps below check what happens to that session.
	employeeSession := clientTLSConfig(employee, tls.VersionTLS13)
	s.eventually(func() error {
		if !s.awaitResponse(httpclient.Request{URL: staffURL, TLS: employeeSession}, "staff").TLS.DidResume {
			return errors.New("the session is not resumed")
		}
		return nil
	})

	t.Log("open connections and TLS sessions stay valid until their CA is removed from the bundle")
	employeeConnection := s.transport(clientTLSConfig(employee, tls.VersionTLS13))
	defer employeeConnection.CloseIdleConnections()
	s.expectResponse(httpclient.Request{URL: staffURL, Via: employeeConnection}, "staff")
	// Add the partners' CA. The employee's connection and session must survive.
	s.applyCABundle("staff", partnerCA, staffCA)
	s.awaitResponse(httpclient.Request{URL: staffURL, TLS: clientTLSConfig(partner, tls.VersionTLS13)}, "staff")
	s.expectResponse(httpclient.Request{Method: "POST", URL: staffURL, Via: employeeConnection}, "staff")
	s.expectResponse(httpclient.Request{URL: staffURL, TLS: employeeSession}, "staff")
	// Remove the staff CA. A new handshake, the open connection and the resumed session must all fail.
	s.applyCABundle("staff", partnerCA)
	s.awaitResponse(httpclient.Request{URL: staffURL, TLS: clientTLSConfig(employee, tls.VersionTLS13)}, "closed")
	s.awaitResponse(httpclient.Request{URL: staffURL, Via: employeeConnection}, "closed")
	s.awaitResponse(httpclient.Request{URL: staffURL, TLS: employeeSession}, "closed")
}
