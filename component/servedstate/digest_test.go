package servedstate

import (
	"testing"

	"headgate/gateway/snapshot"
)

func TestSecretsCountOnlyIfAllAreListed(t *testing.T) {
	meta := snapshot.Meta{Key: snapshot.Key{Namespace: "shop", Name: "tls"}, UID: "1"}
	secrets := []*snapshot.Secret{{Meta: meta, Type: "kubernetes.io/tls"}}
	var d digest
	empty := d.update(&snapshot.Snapshot{})
	if d.update(&snapshot.Snapshot{Secrets: secrets}) == empty {
		t.Error("a listed Secret does not change the digest")
	}
	if d.update(&snapshot.Snapshot{Secrets: secrets, SecretGrants: &snapshot.SecretGrants{}}) != empty {
		t.Error("hosts that watch different granted namespaces would seem to differ")
	}
}
