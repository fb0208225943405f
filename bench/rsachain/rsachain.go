// Package rsachain creates realistic certificate chains for benchmarks: an RSA-2048 leaf and an intermediate, as a public CA issues them.
package rsachain

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"time"
)

// Chain holds the two entries of a TLS Secret, in PEM.
type Chain struct{ Certificates, Key []byte }

// Issue creates a chain for each of the hostnames h0.test, h1.test and so on. All certificates share one key, because generating RSA
// keys is slow. That does not affect the results, because a proxy parses and prepares each copy of the key separately.
func Issue(hosts int) ([]Chain, error) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return nil, fmt.Errorf("generate a key: %w", err)
	}
	intermediate := template("intermediate")
	intermediate.IsCA = true
	intermediatePEM, err := sign(intermediate, template("root"), key)
	if err != nil {
		return nil, err
	}
	keyPEM := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})
	chains := make([]Chain, hosts)
	for i := range chains {
		leaf := template(fmt.Sprintf("h%d.test", i))
		leaf.DNSNames = []string{leaf.Subject.CommonName}
		leafPEM, err := sign(leaf, intermediate, key)
		if err != nil {
			return nil, err
		}
		chains[i] = Chain{Certificates: append(leafPEM, intermediatePEM...), Key: keyPEM}
	}
	return chains, nil
}

func template(name string) *x509.Certificate {
	now := time.Now()
	return &x509.Certificate{
		SerialNumber: big.NewInt(now.UnixNano()), Subject: pkix.Name{CommonName: name}, BasicConstraintsValid: true,
		NotBefore: now.Add(-time.Hour), NotAfter: now.AddDate(0, 3, 0),
	}
}

func sign(certificate, issuer *x509.Certificate, key *rsa.PrivateKey) ([]byte, error) {
	der, err := x509.CreateCertificate(rand.Reader, certificate, issuer, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("sign the certificate of %s: %w", certificate.Subject.CommonName, err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), nil
}
