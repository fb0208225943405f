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
	policiesPath  = "/apis/" + policyVersion + "/namespaces/" + Namespace + "/edgepolicies"
)

func (c *Cluster) InstallPolicies(ctx context.Context, crdFile string) error {
	return c.installCRD(ctx, crdFile, policiesPath)
}

// spec holds JSON members without the surrounding braces, such as `"maintenance": {}`.
func (c *Cluster) CreatePolicy(ctx context.Context, name, spec string) error {
	body := fmt.Appendf(nil, `{"apiVersion": %q, "kind": "EdgePolicy", "metadata": {"name": %q}, "spec": {%s}}`, policyVersion, name, spec)
	return send(ctx, c.request(http.MethodPost, policiesPath).SetHeader("Content-Type", "application/json").Body(body))
}

func (c *Cluster) DeletePolicy(ctx context.Context, name string) error {
	return send(ctx, c.request(http.MethodDelete, policiesPath+"/"+name))
}

// PatchPolicy applies a JSON merge patch to an EdgePolicy's spec, in the format of CreatePolicy. The value null removes a field.
func (c *Cluster) PatchPolicy(ctx context.Context, name, spec string) error {
	return c.mergePatch(ctx, policiesPath+"/"+name, `{"spec": {`+spec+`}}`)
}

func (c *Cluster) CreateSecret(ctx context.Context, name string, entries map[string]string) error {
	secret := &corev1.Secret{Name: name, StringData: entries}
	if _, err := c.Client.CoreV1().Secrets(Namespace).Create(ctx, secret, metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create secret %s: %w", name, err)
	}
	return nil
}

func (c *Cluster) PatchSecret(ctx context.Context, name, key, value string) error {
	return c.mergePatch(ctx, "/api/v1/namespaces/"+Namespace+"/secrets/"+name, fmt.Sprintf(`{"stringData": {%q: %q}}`, key, value))
}
