// Package testcert makes certificates for tests and benchmarks. It imports nothing of headgate, so that any package's tests can use it.
// An invalid template is a bug in the test, and causes a panic.
package testcert

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"time"
)

// Issue creates a test certificate for the hosts. Without hosts it is a CA certificate, and with a nil issuer it is self-signed.
func Issue(issuer *tls.Certificate, commonName string, hosts ...string) *tls.Certificate {
	return Sign(issuer, nil, &x509.Certificate{Subject: pkix.Name{CommonName: commonName}, DNSNames: hosts, IsCA: len(hosts) == 0})
}

// Sign is like Issue, but takes a template. A nil key means a new ECDSA key. A template without times is valid for a year.
func Sign(issuer *tls.Certificate, key crypto.Signer, template *x509.Certificate) *tls.Certificate {
	if key == nil {
		key = must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	}
	if template.NotBefore.IsZero() && template.NotAfter.IsZero() {
		template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().AddDate(1, 0, 0)
	}
	template.BasicConstraintsValid = true
	if template.IsCA {
		template.KeyUsage = x509.KeyUsageCertSign | x509.KeyUsageCRLSign | x509.KeyUsageDigitalSignature
	}
	if issuer == nil {
		issuer = &tls.Certificate{Leaf: template, PrivateKey: key}
	}
	der := SignPublicKey(issuer, key.Public(), template)
	return &tls.Certificate{Certificate: [][]byte{der}, Leaf: must(x509.ParseCertificate(der)), PrivateKey: key}
}

// SignPublicKey returns the template in DER, without any default. With Ed25519 keys and a serial number, the result is reproducible.
func SignPublicKey(issuer *tls.Certificate, public crypto.PublicKey, template *x509.Certificate) []byte {
	return must(x509.CreateCertificate(rand.Reader, template, issuer.Leaf, public, issuer.PrivateKey))
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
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
	return must(x509.MarshalPKCS8PrivateKey(c.PrivateKey))
}

// KeyPEM encodes the private key.
func KeyPEM(c *tls.Certificate) []byte { return PEM("PRIVATE KEY", KeyDER(c)) }
