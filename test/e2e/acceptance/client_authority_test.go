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
)

// issue makes a certificate that can sign others, with the chain of its issuer. Without an issuer it is a root.
func issue(t *testing.T, issuer *tls.Certificate, name string) *tls.Certificate {
	c := product.Issue(t, issuer, name)
	if issuer != nil {
		c.Certificate = append(c.Certificate, issuer.Certificate...)
	}
	return c
}

func pemText(kind string, der []byte) string { return string(product.PEM(kind, der)) }

// authoritySecret is a Secret with ca.crt, and with ca.crl if a certificate is revoked.
func authoritySecret(t *testing.T, name string, ca, revoked *tls.Certificate) string {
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
	return fmt.Sprintf("apiVersion: v1\nkind: Secret\nmetadata: {name: %s}\nstringData: {ca.crt: %q, ca.crl: %q}", name, pemText("CERTIFICATE", ca.Leaf.Raw), crl)
}

// anySession offers the last session to every server name.
type anySession struct{ last *tls.ClientSessionState }

func (s *anySession) Get(string) (*tls.ClientSessionState, bool)  { return s.last, s.last != nil }
func (s *anySession) Put(_ string, state *tls.ClientSessionState) { s.last = state }

// tlsClient is how a client makes its handshake.
type tlsClient struct {
	certificate *tls.Certificate
	sni         string // "" is the host of the URL; an address sends none
	version     uint16
	ciphers     []uint16
	sessions    tls.ClientSessionCache
	http2       bool
	body        io.Reader // makes the request a POST
}

type tlsAnswer struct {
	httpclient.Response
	asked bool // for a certificate
}

// overTLS requests https://target on a new connection, with forged certificate headers. Status 0 is a failed connection.
func (g *gateway) overTLS(c tlsClient, target string, want ...int) (a tlsAnswer) {
	g.t.Helper()
	client := g.HTTPClient()
	if c.http2 {
		client.Protocol = httpclient.Negotiated
	}
	client.TLS = &tls.Config{
		InsecureSkipVerify: true, ServerName: c.sni, MaxVersion: c.version, CipherSuites: c.ciphers, ClientSessionCache: c.sessions,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			a.asked = true
			return cmp.Or(c.certificate, &tls.Certificate{}), nil
		},
	}
	request := httpclient.Request{URL: "https://" + target, BodyReader: c.body}
	if c.body != nil {
		request.Method = http.MethodPost
	}
	for _, name := range []string{"Verify", "Subject-Dn", "Cert"} {
		request.Header = append(request.Header, "Ssl-Client-"+name+": forged")
	}
	a.Response = client.Do(g.t.Context(), request)
	if len(want) > 0 && !slices.Contains(want, a.Status) {
		g.t.Errorf("GET https://%s (SNI %q, HTTP/2 %t): got %d (%v), want %v; problems %v",
			target, c.sni, c.http2, a.Status, a.Err, want, g.Status(g.t).Problems)
	}
	return a
}
