package clustersetup

import (
	"context"
	"fmt"

	authenticationv1 "k8s.io/api/authentication/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"headgate/sync/source/rbac"
)

const hostSecretType = "headgate.io/host"

// HostSecret returns the name of the empty Secret to which the tokens of one edge host are bound. The API server accepts them only while
// that Secret exists, so deleting it revokes this host and no other.
func HostSecret(account rbac.Account, host string) string { return account.Name + "-host-" + host }

// bindToHost ensures that a host's Secret exists, and returns the reference with which to bind a token to it. An existing Secret is
// kept, because the host uses its previous token until it gets the new kubeconfig.
func (c *Cluster) bindToHost(ctx context.Context, account rbac.Account, host string) (*authenticationv1.BoundObjectReference, error) {
	secret, err := c.createIfMissing(ctx, &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "v1", "kind": "Secret", "type": hostSecretType,
		"metadata": map[string]any{"namespace": account.Namespace, "name": HostSecret(account, host)},
	}})
	if err != nil {
		return nil, err
	}
	if secret.Object["type"] != hostSecretType {
		return nil, fmt.Errorf("%s exists, and its type is not %s: choose another name for the host", describe(secret), hostSecretType)
	}
	return &authenticationv1.BoundObjectReference{APIVersion: "v1", Kind: "Secret", Name: secret.GetName()}, nil
}
