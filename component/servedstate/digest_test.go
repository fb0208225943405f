package servedstate

import (
	"testing"

	"headgate/gateway/snapshot"
)

// Gateway hosts compare a digest of their Kubernetes objects to find out whether one of them lags behind. Normally the digest includes TLS
// Secrets. If the snapshot has SecretGrants, however, a host watches Secrets only in some namespaces, and two healthy hosts may watch
// different ones. The digest must then leave out all Secrets.
func TestDigestLeavesOutSecretsWithSecretGrants(t *testing.T) {
	meta := snapshot.Meta{Namespace: "shop", Name: "tls", UID: "1"}
	secrets := []*snapshot.Secret{{Meta: meta, Type: "kubernetes.io/tls"}}
	var d digest
	emptyDigest := d.update(&snapshot.Snapshot{})
	if d.update(&snapshot.Snapshot{Secrets: secrets}) == emptyDigest {
		t.Error("a listed Secret does not change the digest")
	}
	if d.update(&snapshot.Snapshot{Secrets: secrets, SecretGrants: &snapshot.SecretGrants{}}) != emptyDigest {
		t.Error("hosts that watch different granted namespaces would seem to differ")
	}
}
