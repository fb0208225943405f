package gatewayapi_test

import (
	"fmt"
	"testing"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// An edit of an annotation leaves the generation as it is.
func TestTheAnnotationOfACMEIsEdited(t *testing.T) {
	s := newScene(t)
	s.UseACME(claim.ACME{On: true})
	written := s.edge("{name: https, port: 443, protocol: HTTPS, hostname: x.example, tls: {certificateRefs: [{name: cert}]}}")
	check := func(annotation, want string) {
		t.Helper()
		edited := *written
		edited.Annotations = map[string]string{claim.ACMEAnnotation: annotation}
		s.Snapshot = new(*s.Snapshot)
		s.Snapshot.Gateways = []*snapshot.Gateway{&edited}
		r := s.Build()
		if got := fmt.Sprintf("%d orders, %d problems, %s", len(r.Orders), len(r.Problems), r.Model.Gateways.Listeners[0].Certificates[0].ID); got != want {
			t.Errorf("with %q: %s, want %s", annotation, got, want)
		}
	}
	check("false", "0 orders, 0 problems, a/cert")
	check("true", "1 orders, 0 problems, a/cert")
	s.Put("Secret @acme/x.example", aCertificate())
	check("true", "1 orders, 0 problems, @acme/x.example")
	check("false", "0 orders, 0 problems, a/cert")
	check("yes", "0 orders, 1 problems, a/cert")
}
