package gateway_test

import (
	"crypto/tls"
	"fmt"

	"headgate/test/kit/product"
)

// secret applies a TLS Secret.
func (s *site) secret(name string, c *tls.Certificate) {
	s.t.Helper()
	s.apply("secret-"+name, product.TLSSecret(name, c))
}

// bundle applies a ConfigMap with ca.crt.
func (s *site) bundle(name string, authorities ...*tls.Certificate) {
	s.t.Helper()
	s.apply("bundle-"+name, fmt.Sprintf(`{apiVersion: v1, kind: ConfigMap, metadata: {name: %s}, data: {ca.crt: %q}}`, name, product.CertificatePEM(authorities...)))
}
