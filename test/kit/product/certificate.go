package product

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"testing"
	"time"
)

// Issue creates a test certificate for the hosts. Without hosts it is a CA certificate, and with a nil issuer it is self-signed.
func Issue(tb testing.TB, issuer *tls.Certificate, commonName string, hosts ...string) *tls.Certificate {
	tb.Helper()
	return Sign(tb, issuer, nil, &x509.Certificate{Subject: pkix.Name{CommonName: commonName}, DNSNames: hosts, IsCA: len(hosts) == 0})
}

// Sign is like Issue, but takes a template. A nil key means a new ECDSA key. A template without times is valid for a year.
func Sign(tb testing.TB, issuer *tls.Certificate, key crypto.Signer, template *x509.Certificate) *tls.Certificate {
	tb.Helper()
	var err error
	if key == nil {
		key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		Must(tb, err)
	}
	if template.NotBefore.IsZero() {
		template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().AddDate(1, 0, 0)
	}
	template.BasicConstraintsValid = true
	if template.IsCA {
		template.KeyUsage = x509.KeyUsageCertSign | x509.KeyUsageCRLSign | x509.KeyUsageDigitalSignature
	}
	if issuer == nil {
		issuer = &tls.Certificate{Leaf: template, PrivateKey: key}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer.Leaf, key.Public(), issuer.PrivateKey)
	Must(tb, err)
	leaf, err := x509.ParseCertificate(der)
	Must(tb, err)
	return &tls.Certificate{Certificate: [][]byte{der}, Leaf: leaf, PrivateKey: key}
}

// PEM encodes one block.
func PEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

// CertificatePEM encodes the leaf of each certificate.
func CertificatePEM(certificates ...*tls.Certificate) (text []byte) {
	for _, c := range certificates {
		text = append(text, PEM("CERTIFICATE", c.Leaf.Raw)...)
	}
	return text
}

// KeyDER encodes the private key as PKCS #8.
func KeyDER(c *tls.Certificate) []byte {
	der, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	if err != nil {
		panic(err) // unreachable for the key types that Sign accepts
	}
	return der
}

// KeyPEM encodes the private key.
func KeyPEM(c *tls.Certificate) []byte { return PEM("PRIVATE KEY", KeyDER(c)) }
