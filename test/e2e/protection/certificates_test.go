package protection_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"sync"
	"time"
)

type certificates struct {
	issuer, server       *tls.Certificate
	authorities, clients map[credential]*tls.Certificate
}

// pki has an authority and a client for each kind of credential.
var pki = sync.OnceValue(func() certificates {
	c := certificates{authorities: map[credential]*tls.Certificate{}, clients: map[credential]*tls.Certificate{none: {}}}
	c.issuer = issue(nil, "issuer")
	c.server = issue(c.issuer, "server", "*.test", vaultName)
	for _, name := range []credential{right, wrong, revoked} {
		c.authorities[name] = issue(nil, string(name))
		c.clients[name] = issue(c.authorities[name], "client", "client.test")
	}
	return c
})

// issue makes an authority if there are no names. Without an issuer, the certificate signs itself.
func issue(issuer *tls.Certificate, subject string, names ...string) *tls.Certificate {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: subject}, DNSNames: names, IsCA: len(names) == 0, BasicConstraintsValid: true,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0),
	}
	if issuer == nil {
		issuer = &tls.Certificate{Leaf: template, PrivateKey: key}
	}
	der := must(x509.CreateCertificate(rand.Reader, template, issuer.Leaf, key.Public(), issuer.PrivateKey))
	return &tls.Certificate{Certificate: [][]byte{der}, Leaf: must(x509.ParseCertificate(der)), PrivateKey: key}
}

func certificatePEM(c *tls.Certificate) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Leaf.Raw}))
}

func keyPEM(c *tls.Certificate) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(c.PrivateKey))}))
}

// must is for calls that fail only if the test itself is wrong.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
