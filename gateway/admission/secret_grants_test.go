package admission_test

import (
	"context"
	"strings"
	"testing"

	"headgate/gateway/admission"
	"headgate/gateway/snapshot"
)

func TestTheFirstReferenceToASecretNamesTheMissingGrant(t *testing.T) {
	f := newFixture(t)
	f.Snapshot.SecretGrants = &snapshot.SecretGrants{Account: snapshot.Key{Namespace: "edge", Name: "headgate"}}
	f.validator = admission.New(admission.Config{
		Options: f.Options, Proxy: f.proxy,
		ForbidsSecrets: func(_ context.Context, namespace string) bool { return namespace == "blog" },
	})
	for name, want := range map[string]string{
		"Ingress blog/new": "kubectl -n blog create rolebinding headgate-secrets",
		"Ingress shop/new": "there is no Secret",
	} {
		problems := f.review(name, ingressWithTLS("tls")).Problems
		if len(problems) != 1 || !problems[0].Warning || !strings.Contains(problems[0].Message, want) {
			t.Errorf("%s: got %v, want one warning with %q", name, problems, want)
		}
	}
}
