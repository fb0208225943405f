package servedstate

import (
	"testing"

	"headgate/gateway/snapshot"
)

// Gateway hosts compare a digest of their Kubernetes objects to find out whether one lags behind. TLS Secrets normally count. With
// SecretGrants, however, each host watches Secrets only in some namespaces, which may differ between healthy hosts. Secrets must then
// be left out.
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
