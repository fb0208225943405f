package gatewayapi_test

import "testing"

func TestAListenerKeepsItsLastGoodCertificate(t *testing.T) {
	const (
		malformed = "{type: kubernetes.io/tls, stringData: {tls.crt: garbage}}"
		serving   = "edge.web = 0 !ResolvedRefs:InvalidCertificateRef"
		closed    = "edge.web = 0 !Programmed:Invalid !ResolvedRefs:InvalidCertificateRef"
	)
	s := newScene(t)
	s.edge("{name: web, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: cert}]}}")
	s.Build()
	if len(s.Restart().Certificates) > 0 {
		t.Error("the key of a healthy Secret is stored")
	}
	s.expect("edge.web = 0 ok")
	s.Apply("Secret a/cert", malformed)
	for range 3 {
		s.expect(serving)
		s.Restart()
	}
	s.Put("Secret a/cert", nil)
	s.expect(closed)
	s.Apply("Secret a/cert", malformed)
	s.expect(closed)
}
