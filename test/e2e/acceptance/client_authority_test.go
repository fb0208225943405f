package acceptance

import (
	"cmp"
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"math/big"
	"net/http"
	"slices"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// issueCertificate creates a certificate that can also sign others, and appends its issuer's chain.
// With a nil issuer, it creates a root CA.
func issueCertificate(issuer *tls.Certificate, name string) *tls.Certificate {
	c := testcert.Issue(issuer, name)
	if issuer != nil {
		c.Certificate = append(c.Certificate, issuer.Certificate...)
	}
	return c
}

func pemText(kind string, der []byte) string { return string(testcert.PEM(kind, der)) }

func caSecret(t *testing.T, name string, ca, revoked *tls.Certificate) string {
	t.Helper()
	crl := ""
	if revoked != nil {
		der, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{
			Number: big.NewInt(1), ThisUpdate: ca.Leaf.NotBefore, NextUpdate: ca.Leaf.NotAfter,
			RevokedCertificateEntries: []x509.RevocationListEntry{{SerialNumber: revoked.Leaf.SerialNumber, RevocationTime: ca.Leaf.NotBefore}},
		}, ca.Leaf, ca.PrivateKey.(crypto.Signer))
		product.Must(t, err)
		crl = pemText("X509 CRL", der)
	}
	return fmt.Sprintf("apiVersion: v1\nkind: Secret\nmetadata: {name: %s}\nstringData: {ca.crt: %q, ca.crl: %q}",
		name, pemText("CERTIFICATE", ca.Leaf.Raw), crl)
}

// crossHostSessionCache is a TLS session cache that offers the latest session to any server name, to test resumption across hosts.
type crossHostSessionCache struct{ last *tls.ClientSessionState }

func (s *crossHostSessionCache) Get(string) (*tls.ClientSessionState, bool) {
	return s.last, s.last != nil
}
func (s *crossHostSessionCache) Put(_ string, state *tls.ClientSessionState) { s.last = state }

type tlsClient struct {
	certificate *tls.Certificate
	sni         string // the default is the URL's host; with an IP address, no SNI is sent
	version     uint16 // the highest TLS version to offer; 0 means Go's default
	ciphers     []uint16
	sessions    tls.ClientSessionCache
	http2       bool
	body        io.Reader // makes the request a POST
}

type tlsResponse struct {
	httpclient.Response
	certificateRequested bool
}

// requestOverTLS requests https://target on a new connection, and checks that the status is one of want. Status 0 means that the connection
// failed. Without want, any status is accepted.
// Every request carries forged Ssl-Client-* headers, which the gateway must not pass on.
func (g *gateway) requestOverTLS(options tlsClient, target string, want ...int) (response tlsResponse) {
	g.t.Helper()
	client := g.HTTPClient()
	if options.http2 {
		client.Protocol = httpclient.Negotiated
	}
	client.TLS = &tls.Config{
		InsecureSkipVerify: true, ServerName: options.sni, MaxVersion: options.version, CipherSuites: options.ciphers,
		ClientSessionCache: options.sessions,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			response.certificateRequested = true
			return cmp.Or(options.certificate, &tls.Certificate{}), nil // with an empty value, the client sends no certificate
		},
	}
	request := httpclient.Request{URL: "https://" + target, BodyReader: options.body}
	if options.body != nil {
		request.Method = http.MethodPost
	}
	for _, name := range []string{"Verify", "Subject-Dn", "Cert"} {
		request.Header = append(request.Header, "Ssl-Client-"+name+": forged")
	}
	response.Response = client.Do(g.t.Context(), request)
	if len(want) > 0 && !slices.Contains(want, response.Status) {
		g.t.Errorf("GET https://%s (SNI %q, HTTP/2 %t): got %d (%v), want %v; problems %v",
			target, options.sni, options.http2, response.Status, response.Err, want, g.Status(g.t).Problems)
	}
	return response
}
