package gateway_test

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"time"
)

// issue makes a certificate with an ECDSA key. Without names it is an authority, and without an issuer it signs itself.
func (s *site) issue(issuer *tls.Certificate, subject string, names ...string) *tls.Certificate {
	s.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(s.t, err)
	return s.sign(issuer, key, &x509.Certificate{Subject: pkix.Name{CommonName: subject}, DNSNames: names, IsCA: len(names) == 0})
}

func (s *site) sign(issuer *tls.Certificate, key crypto.Signer, template *x509.Certificate) *tls.Certificate {
	s.t.Helper()
	template.NotBefore, template.NotAfter, template.BasicConstraintsValid = time.Now().Add(-time.Hour), time.Now().AddDate(1, 0, 0), true
	if issuer == nil {
		issuer = &tls.Certificate{Leaf: template, PrivateKey: key}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer.Leaf, key.Public(), issuer.PrivateKey)
	must(s.t, err)
	leaf, err := x509.ParseCertificate(der)
	must(s.t, err)
	return &tls.Certificate{Certificate: [][]byte{der}, Leaf: leaf, PrivateKey: key}
}

func certificatePEM(certificates ...*tls.Certificate) (text []byte) {
	for _, c := range certificates {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Leaf.Raw})...)
	}
	return text
}

// secret applies a TLS Secret.
func (s *site) secret(name string, c *tls.Certificate) {
	s.t.Helper()
	key, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	must(s.t, err)
	s.apply("secret-"+name, fmt.Sprintf(`{apiVersion: v1, kind: Secret, type: kubernetes.io/tls, metadata: {name: %s}, stringData: {tls.crt: %q, tls.key: %q}}`,
		name, certificatePEM(c), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})))
}

// bundle applies a ConfigMap with ca.crt.
func (s *site) bundle(name string, authorities ...*tls.Certificate) {
	s.t.Helper()
	s.apply("bundle-"+name, fmt.Sprintf(`{apiVersion: v1, kind: ConfigMap, metadata: {name: %s}, data: {ca.crt: %q}}`, name, certificatePEM(authorities...)))
}
