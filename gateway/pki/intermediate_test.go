package pki

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"testing"

	"headgate/test/kit/testcert"
)

func TestLacksIntermediate(t *testing.T) {
	issue := func(subject, issuer string, policies ...x509.OID) []byte {
		template := &x509.Certificate{Subject: pkix.Name{CommonName: subject}, Policies: policies, IssuingCertificateURL: []string{"http://ca"}}
		return testcert.Sign(testcert.Issue(nil, issuer), nil, template).Leaf.Raw
	}
	domainValidated, _ := x509.ParseOID("2.23.140.1.2.1")
	root, middle := issue("X1", "X1"), issue("R1", "X1")
	direct, private, public := issue("shop", "X1"), issue("shop", "R1"), issue("shop", "R1", domainValidated)
	for name, c := range map[string]struct {
		chain, ca [][]byte
		want      bool
	}{
		"self-signed":                {chain: [][]byte{root}},
		"private root":               {chain: [][]byte{direct}},
		"private root in ca.crt":     {chain: [][]byte{direct}, ca: [][]byte{root}},
		"full chain":                 {chain: [][]byte{public, middle}, ca: [][]byte{root}},
		"public CA":                  {chain: [][]byte{public}, want: true},
		"root in its place":          {chain: [][]byte{public, root}, want: true},
		"only the root in ca.crt":    {chain: [][]byte{private}, ca: [][]byte{root}, want: true},
		"intermediate in ca.crt":     {chain: [][]byte{private}, ca: [][]byte{middle}, want: true},
		"named like an intermediate": {chain: [][]byte{issue("shop", "Example Intermediate CA")}, want: true},
	} {
		leaf, err := x509.ParseCertificate(c.chain[0])
		if err != nil {
			t.Fatal(err)
		}
		if got := (Pair{Leaf: leaf, Chain: c.chain}).LacksIntermediate(CertificatesPEM(c.ca)); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
