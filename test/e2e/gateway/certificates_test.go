package gateway_test

import (
	"crypto/tls"
	"fmt"

	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

func (s *site) applyTLSSecret(name string, certificate *tls.Certificate) {
	s.t.Helper()
	s.apply("secret-"+name, product.TLSSecret(name, certificate))
}

func (s *site) applyCABundle(name string, authorities ...*tls.Certificate) {
	s.t.Helper()
	s.apply("bundle-"+name, fmt.Sprintf(`{apiVersion: v1, kind: ConfigMap, metadata: {name: %s}, data: {ca.crt: %q}}`,
		name, testcert.CertificatePEM(authorities...)))
}
