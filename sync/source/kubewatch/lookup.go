package kubewatch

import (
	"context"
	"maps"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"

	"headgate/gateway/snapshot"
)

const lookupTimeout = time.Second

// Lookup reads a ConfigMap or a Secret of type Opaque once, as Want would have it watched. The result is nil if there is none or it cannot
// be read. It lists by name, because the roles allow no get.
func (s *Source) Lookup(ctx context.Context, kind string, key snapshot.Key) snapshot.Object {
	client := s.Client()
	if client == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithValue(ctx, optionalRequest{}, true), lookupTimeout)
	defer cancel()
	selector := fields.Set{"metadata.name": key.Name}
	if kind == configMapKind {
		list, err := client.CoreV1().ConfigMaps(key.Namespace).List(ctx, metav1.ListOptions{FieldSelector: selector.AsSelector().String()})
		if err != nil || len(list.Items) == 0 {
			return nil
		}
		return snapshot.FromConfigMap(&list.Items[0]).Bounded()
	}
	selector["type"] = string(corev1.SecretTypeOpaque)
	list, err := client.CoreV1().Secrets(key.Namespace).List(ctx, metav1.ListOptions{FieldSelector: selector.AsSelector().String()})
	if err != nil || len(list.Items) == 0 {
		return nil
	}
	secret := snapshot.FromSecret(&list.Items[0])
	maps.DeleteFunc(secret.Data, func(key string, value []byte) bool { return !keeps(key, value) })
	return secret
}
