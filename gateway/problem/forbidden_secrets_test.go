package problem

import (
	"strings"
	"testing"

	"headgate/gateway/snapshot"
)

// Granting its namespace would let the edge hosts read every other Secret there.
func TestTheDefaultCertificateIsGrantedByName(t *testing.T) {
	missing := Ref{Kind: "Secret", Key: snapshot.Key{Namespace: "shop", Name: "wildcard-tls"}}
	for _, forbidden := range [][]string{nil, {"shop"}} {
		problems := []Problem{{Object: Object{Kind: "Secret", Namespace: "shop", Name: "wildcard-tls"}, Missing: missing}}
		message := ExplainForbiddenSecrets(problems, &snapshot.SecretGrants{Forbidden: forbidden})[0].Message
		if !strings.Contains(message, "headgate bootstrap --config") || strings.Contains(message, "rolebinding") {
			t.Errorf("with the forbidden namespaces %q: %s", forbidden, message)
		}
	}
}
