package composetest

import (
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/gateway/snapshot"
)

// CertificateSpec describes a TLS Secret that is generated when the test runs, so that no private key is committed. The result is
// deterministic, because the Ed25519 keys are derived from the Secret's name.
type CertificateSpec struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
	DNSNames          []string `json:"dnsNames"`
	CommonName        string   `json:"commonName"`
	// NotBefore and NotAfter are RFC 3339 times. By default, the certificate is valid at Now(), the fixed time of the tests.
	NotBefore string `json:"notBefore"`
	NotAfter  string `json:"notAfter"`
	// ServersOnly limits the extended key usage to serverAuth, as public CAs do.
	ServersOnly bool `json:"serversOnly"`
	// Edition is any text, and is mixed into the keys. Two editions give different certificates for one Secret, as a renewal does.
	Edition string `json:"edition"`
	// Fault breaks the Secret: "type", "no-key", "other-key", "garbage", "encrypted", "leaf-last", "too-long".
	Fault string `json:"fault"`
	// CA selects the contents of ca.crt. "too" adds the CA certificate to the Secret, "only" makes it the only entry, and "garbage" adds
	// an invalid certificate.
	CA string `json:"ca"`
}

// Certificate generates the Secret. It panics if the spec is invalid, which is a bug in the test.
func Certificate(spec CertificateSpec) *snapshot.Secret {
	seed := spec.Namespace + "/" + spec.Name + "/" + spec.Edition
	caKey := keyFromSeed("ca " + seed)
	key := keyFromSeed(seed)
	ca := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "Test CA"},
		NotBefore: Now().AddDate(-5, 0, 0), NotAfter: Now().AddDate(5, 0, 0),
		IsCA: true, BasicConstraintsValid: true,
	}
	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: spec.CommonName}, DNSNames: spec.DNSNames,
		NotBefore: parseTimeOr(spec.NotBefore, Now().AddDate(0, -1, 0)),
		NotAfter:  parseTimeOr(spec.NotAfter, Now().AddDate(0, 2, 0)),
	}
	if spec.ServersOnly {
		leaf.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	}
	caDER := signCertificate(ca, ca, caKey.Public(), caKey)
	leafDER := signCertificate(leaf, ca, key.Public(), caKey)
	chain := append(encodePEM("CERTIFICATE", leafDER), encodePEM("CERTIFICATE", caDER)...)
	s := &snapshot.Secret{
		Namespace: spec.Namespace, Name: spec.Name, UID: string(spec.UID),
		Type: "kubernetes.io/tls",
		Data: snapshot.SecretData{"tls.crt": chain, "tls.key": encodePEM("PRIVATE KEY", pkcs8(key))},
	}
	breakSecret(s, spec.Fault, seed, leafDER, caDER)
	addCA(s, spec.CA, encodePEM("CERTIFICATE", caDER))
	return s
}

func breakSecret(s *snapshot.Secret, fault, seed string, leafDER, caDER []byte) {
	switch fault {
	case "":
	case "type":
		s.Type = "kubernetes.io/ssh-auth"
	case "no-key":
		delete(s.Data, "tls.key")
	case "other-key":
		s.Data["tls.key"] = encodePEM("PRIVATE KEY", pkcs8(keyFromSeed("other "+seed)))
	case "garbage":
		s.Data["tls.crt"] = encodePEM("CERTIFICATE", []byte("no certificate"))
	case "encrypted":
		s.Data["tls.key"] = encodePEM("ENCRYPTED PRIVATE KEY", []byte("no key"))
	case "leaf-last":
		s.Data["tls.crt"] = append(encodePEM("CERTIFICATE", caDER), encodePEM("CERTIFICATE", leafDER)...)
	case "too-long":
		s.Data["tls.crt"] = append(s.Data["tls.crt"], make([]byte, 200<<10)...)
	default:
		panic(fmt.Sprintf("unknown fault %q of a TestCertificate", fault))
	}
}

func addCA(s *snapshot.Secret, mode string, ca []byte) {
	switch mode {
	case "":
	case "too":
		s.Data["ca.crt"] = ca
	case "only":
		s.Type = "Opaque"
		s.Data = snapshot.SecretData{"ca.crt": ca}
	case "garbage":
		s.Data["ca.crt"] = encodePEM("CERTIFICATE", []byte("no certificate"))
	default:
		panic(fmt.Sprintf("unknown ca %q of a TestCertificate", mode))
	}
}

func keyFromSeed(seed string) ed25519.PrivateKey {
	sum := sha256.Sum256([]byte(seed))
	return ed25519.NewKeyFromSeed(sum[:])
}

func signCertificate(template, parent *x509.Certificate, public, signer any) []byte {
	der, err := x509.CreateCertificate(nil, template, parent, public, signer) // Ed25519 needs no source of randomness.
	if err != nil {
		panic(fmt.Sprintf("making a test certificate: %v", err))
	}
	return der
}

func pkcs8(key any) []byte {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		panic(fmt.Sprintf("encoding a test key: %v", err))
	}
	return der
}

func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

func parseTimeOr(text string, fallback time.Time) time.Time {
	if text == "" {
		return fallback
	}
	t, err := time.Parse(time.RFC3339, text)
	if err != nil {
		panic(fmt.Sprintf("reading the time of a test certificate: %v", err))
	}
	return t
}
