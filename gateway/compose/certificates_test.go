package compose

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"strings"
	"testing"
	"time"

	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/model"
	"headgate/gateway/pki"
	"headgate/gateway/snapshot"
	"headgate/test/kit/testcert"
)

var testNow = time.Date(2026, time.July, 1, 12, 0, 0, 0, time.UTC)

// testCertificates returns a variety of valid and invalid TLS Secrets. Callers rely on the first Secret being valid, and the last one being
// broken.
func testCertificates() []*snapshot.Secret {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	day := 24 * time.Hour
	broken := tlsSecret("c", key, time.Hour, time.Hour, "a.example")
	broken.Data["tls.key"] = []byte("no key")
	return []*snapshot.Secret{
		tlsSecret("c", key, 90*day, 90*day, "a.example"),
		tlsSecret("c", key, 90*day, 90*day, "*.example"),
		tlsSecret("c", key, 90*day, -day, "a.example", "b.example"),
		tlsSecret("c", key, 90*day, day, "a.example"),
		tlsSecret("c", key, -day, 90*day, "a.example"),
		withCA(tlsSecret("c", key, 90*day, 90*day, "b.example")),
		withCA(tlsSecret("c", key, 90*day, 90*day, "c.example")),
		broken,
	}
}

func withCA(s *snapshot.Secret) *snapshot.Secret {
	s.Data["ca.crt"] = s.Data["tls.crt"]
	return s
}

func tlsSecret(name string, key crypto.Signer, age, timeLeft time.Duration, hosts ...string) *snapshot.Secret {
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: hosts[0]}, DNSNames: hosts,
		NotBefore: testNow.Add(-age), NotAfter: testNow.Add(timeLeft),
	}
	c := testcert.Sign(nil, key, template)
	return &snapshot.Secret{
		Namespace: "n", Name: name,
		Type: core.TLSSecretType,
		Data: snapshot.SecretData{"tls.crt": testcert.CertificatePEM(c), "tls.key": testcert.KeyPEM(c)},
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(fmt.Sprintf("making a test certificate: %v", err))
	}
	return v
}

func TestParseCertificateConvertsKeysToPKCS8(t *testing.T) {
	rsaKey := must(rsa.GenerateKey(rand.Reader, 2048))
	ecKey := must(ecdsa.GenerateKey(elliptic.P384(), rand.Reader))
	pkcs1 := tlsSecret("rsa", rsaKey, time.Hour, time.Hour, "a.example")
	pkcs1.Data["tls.key"] = pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(rsaKey)})
	sec1 := tlsSecret("ec", ecKey, time.Hour, time.Hour, "a.example")
	// "openssl ecparam -genkey" writes such a block of parameters before the key. The parser must skip it.
	sec1.Data["tls.key"] = append(
		[]byte("-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"),
		pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: must(x509.MarshalECPrivateKey(ecKey))})...)
	for _, s := range []*snapshot.Secret{pkcs1, sec1, tlsSecret("p8", rsaKey, time.Hour, time.Hour, "a.example")} {
		c, err := certs.Parse(s)
		if err != nil {
			t.Errorf("%s: %v", s.Name, err)
			continue
		}
		if _, err := x509.ParsePKCS8PrivateKey(c.Model.Key); err != nil {
			t.Errorf("%s: the key in the model is not PKCS #8: %v", s.Name, err)
		}
	}
}

func TestParseCertificateRefuses(t *testing.T) {
	ecKey := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	weak := tlsSecret("weak", must(rsa.GenerateKey(rand.Reader, 1024)), time.Hour, time.Hour, "a.example")
	longChain := tlsSecret("many", ecKey, time.Hour, time.Hour, "a.example")
	longChain.Data["tls.crt"] = []byte(strings.Repeat(string(longChain.Data["tls.crt"]), 17))
	onlyKey := tlsSecret("key", ecKey, time.Hour, time.Hour, "a.example")
	onlyKey.Data["tls.crt"] = onlyKey.Data["tls.key"]
	corruptKey := tlsSecret("torn", ecKey, time.Hour, time.Hour, "a.example")
	corruptKey.Data["tls.key"] = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: []byte("hunter2")}) // must not appear in the error
	for want, s := range map[string]*snapshot.Secret{
		"1024 bits":                weak,
		"more than 16":             longChain,
		"no PEM block CERTIFICATE": onlyKey,
		"cannot be read":           corruptKey,
	} {
		_, err := certs.Parse(s)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want one with %q", s.Name, err, want)
		}
		if err != nil && strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: the error quotes the key: %v", s.Name, err)
		}
	}
}

func TestCovers(t *testing.T) {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	c := must(certs.Parse(tlsSecret("c", key, time.Hour, time.Hour, "a.example", "*.B.example")))
	for name, want := range map[model.HostName]bool{
		"a.example": true, "b.example": false, "x.b.example": true, "x.y.b.example": false,
		"*.b.example": true, "*.a.example": false, "*.example": false, "": false,
	} {
		if got := c.Covers(name); got != want {
			t.Errorf("Covers(%q) = %v, want the opposite", name, got)
		}
	}
}

func FuzzParseCertificate(f *testing.F) {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	s := tlsSecret("c", key, time.Hour, time.Hour, "a.example")
	f.Add(s.Data["tls.crt"], s.Data["tls.key"])
	f.Add([]byte("-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----\n"),
		[]byte("-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n"))
	f.Add([]byte(nil), []byte(nil))
	f.Fuzz(func(t *testing.T, crt, key []byte) {
		c, err := certs.Parse(&snapshot.Secret{Type: core.TLSSecretType, Data: snapshot.SecretData{"tls.crt": crt, "tls.key": key}})
		if err != nil {
			return
		}
		if len(c.Model.Chain) == 0 || len(c.Model.Key) == 0 {
			t.Error("a certificate without chain or key was accepted")
		}
	})
}

// PEM files must be accepted in the encodings that text editors produce, even if two such files are concatenated.
func TestPEMInOtherTextEncodings(t *testing.T) {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	secret := tlsSecret("c", key, time.Hour, time.Hour, "a.example")
	leaf := string(secret.Data["tls.crt"])
	private := string(secret.Data["tls.key"])
	issuer := &x509.Certificate{KeyUsage: x509.KeyUsageCRLSign, SubjectKeyId: []byte{1}}
	crlDER := must(x509.CreateRevocationList(rand.Reader, &x509.RevocationList{Number: big.NewInt(1)}, issuer, key))
	crl := string(pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: crlDER}))
	for name, encode := range map[string]func(string) string{
		"BOM": func(text string) string { return "\uFEFF" + text },
		"CR":  func(text string) string { return strings.ReplaceAll(text, "\n", "\r") },
		// Big-endian UTF-16 has a byte order mark, and then a zero byte before each ASCII character.
		"UTF-16": func(text string) string {
			encoded := []byte{0xfe, 0xff}
			for _, character := range []byte(text) {
				encoded = append(encoded, 0, character)
			}
			return string(encoded)
		},
	} {
		twoCertificates := []byte(encode(leaf) + encode(leaf))
		s := &snapshot.Secret{Type: core.TLSSecretType, Data: snapshot.SecretData{
			"tls.crt": twoCertificates, "tls.key": []byte(encode(private)), "ca.crt": twoCertificates, "ca.crl": []byte(encode(crl) + encode(crl)),
		}}
		if c, err := certs.Parse(s); err != nil || len(c.Model.Chain) != 2 {
			t.Errorf("%s: the chain is not read whole: %v", name, err)
		}
		if a, err := certs.ParseAuthority(s); err != nil || a.CA != leaf+leaf || a.CRL != crl+crl {
			t.Errorf("%s: the CAs and revocation lists are not read whole: %v", name, err)
		}
	}
	if got, err := pki.ParseRevocationLists(crlDER); err != nil || got != crl {
		t.Errorf("a revocation list in DER: %v", err)
	}
	// Append a second certificate whose base64 text, which starts with "MI", is corrupted.
	secret.Data["tls.crt"] = []byte(leaf + strings.Replace(leaf, "MI", "hunter2!", 1))
	if _, err := certs.Parse(secret); err == nil || !strings.Contains(err.Error(), "damaged") {
		t.Errorf("a damaged intermediate: %v", err)
	}
}
