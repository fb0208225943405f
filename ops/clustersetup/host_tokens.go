package clustersetup

import (
	"context"
	"fmt"

	authenticationv1 "k8s.io/api/authentication/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"headgate/sync/source/rbac"
)

const hostSecretType = "headgate.io/host"

func hostsRole(account rbac.Account) string { return account.Name + "-hosts" }

// An existing Secret is kept, because the host uses its previous token until it gets the new kubeconfig.
func (c *Cluster) bindToHost(ctx context.Context, account rbac.Account, host string) (*authenticationv1.BoundObjectReference, error) {
	secret, err := c.createIfMissing(ctx, &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "v1", "kind": "Secret", "type": hostSecretType,
		"metadata": map[string]any{"namespace": account.Namespace, "name": account.HostSecret(host)},
	}})
	if err != nil {
		return nil, err
	}
	if secret.Object["type"] != hostSecretType {
		return nil, fmt.Errorf("%s exists, and its type is not %s: choose another name for the host", describe(secret), hostSecretType)
	}
	return &authenticationv1.BoundObjectReference{APIVersion: "v1", Kind: "Secret", Name: secret.GetName()}, nil
}

// HostsWithTokens returns the hosts that have a token of their own.
func (c *Cluster) HostsWithTokens(ctx context.Context, account rbac.Account) (hosts []string, err error) {
	secrets, err := c.client.CoreV1().Secrets(account.Namespace).List(ctx, metav1.ListOptions{FieldSelector: "type=" + hostSecretType})
	if err != nil {
		return nil, withAdvice("list the Secrets of the hosts", err)
	}
	for _, secret := range secrets.Items {
		if host, ok := account.HostOf(secret.Name); ok {
			hosts = append(hosts, host)
		}
	}
	return hosts, nil
}

// PublishHosts lets the account read the hosts' empty Secrets. Without that right, a host with a shared token could not tell that its
// administrator relies on revoking single hosts.
func (c *Cluster) PublishHosts(ctx context.Context, account rbac.Account, hosts []string) error {
	if len(hosts) == 0 {
		return nil
	}
	var rules []any
	for _, host := range hosts {
		rules = append(rules, map[string]any{
			"apiGroups": []any{""}, "resources": []any{"secrets"}, "resourceNames": []any{account.HostSecret(host)}, "verbs": []any{"get"},
		})
	}
	role := rbacObject("Role", hostsRole(account))
	role.SetNamespace(account.Namespace)
	role.Object["rules"] = rules
	if err := c.applyRole(ctx, role, Plan{Prune: true}); err != nil {
		return err
	}
	binding := rbacObject("RoleBinding", role.GetName())
	binding.SetNamespace(account.Namespace)
	binding.Object["roleRef"] = map[string]any{"apiGroup": role.GroupVersionKind().Group, "kind": "Role", "name": role.GetName()}
	binding.Object["subjects"] = []any{map[string]any{"kind": "ServiceAccount", "namespace": account.Namespace, "name": account.Name}}
	return c.applyBinding(ctx, binding)
}
