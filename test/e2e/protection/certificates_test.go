package protection_test

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"sync"

	"headgate/test/kit/testcert"
)

type testCertificates struct {
	serverCA *tls.Certificate
	server   *tls.Certificate // valid for *.test, and explicitly for vaultName, the hostname of the backend "vault"

	clientCAs map[credential]*tls.Certificate
	clients   map[credential]*tls.Certificate
}

// pki creates the certificates once. The right, the wrong and the revoked client each have their own CA, so a test decides which
// clients are accepted by choosing the CAs to trust. The client "none" has no certificate.
var pki = sync.OnceValue(func() testCertificates {
	c := testCertificates{clientCAs: map[credential]*tls.Certificate{}, clients: map[credential]*tls.Certificate{none: {}}}
	c.serverCA = testcert.Issue(nil, "issuer")
	c.server = testcert.Issue(c.serverCA, "server", "*.test", vaultName)
	for _, name := range []credential{right, wrong, revoked} {
		c.clientCAs[name] = testcert.Issue(nil, string(name))
		c.clients[name] = testcert.Issue(c.clientCAs[name], "client", "client.test")
	}
	return c
})

func certificatePEM(c *tls.Certificate) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Leaf.Raw}))
}

func keyPEM(c *tls.Certificate) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(c.PrivateKey))}))
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
