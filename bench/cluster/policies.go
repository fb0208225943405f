package cluster

import (
	"context"
	"fmt"
	"net/http"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const (
	policyVersion = "headgate.io/v1alpha1"
	policies      = "/apis/" + policyVersion + "/namespaces/" + Namespace + "/edgepolicies"
)

// InstallPolicies installs the CRD of EdgePolicy from a file.
func (c *Cluster) InstallPolicies(ctx context.Context, crd string) error {
	return c.install(ctx, crd, policies)
}

// CreatePolicy takes the entries of the spec as JSON.
func (c *Cluster) CreatePolicy(ctx context.Context, name, spec string) error {
	body := fmt.Appendf(nil, `{"apiVersion": %q, "kind": "EdgePolicy", "metadata": {"name": %q}, "spec": {%s}}`, policyVersion, name, spec)
	return send(ctx, c.request(http.MethodPost, policies).SetHeader("Content-Type", "application/json").Body(body))
}

// PatchPolicy replaces entries of the spec; null removes one.
func (c *Cluster) PatchPolicy(ctx context.Context, name, spec string) error {
	return c.merge(ctx, policies+"/"+name, `{"spec": {`+spec+`}}`)
}

// CreateSecret creates one of type Opaque.
func (c *Cluster) CreateSecret(ctx context.Context, name string, entries map[string]string) error {
	secret := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Name: name}, StringData: entries}
	if _, err := c.Client.CoreV1().Secrets(Namespace).Create(ctx, secret, metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create secret %s: %w", name, err)
	}
	return nil
}

// PatchSecret replaces one entry.
func (c *Cluster) PatchSecret(ctx context.Context, name, key, value string) error {
	return c.merge(ctx, "/api/v1/namespaces/"+Namespace+"/secrets/"+name, fmt.Sprintf(`{"stringData": {%q: %q}}`, key, value))
}
