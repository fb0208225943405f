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

// Lookup fetches a ConfigMap or an Opaque Secret once, without starting a watch, and trims it to the data that headgate uses. It
// returns nil if the object does not exist or cannot be read. It lists by name, because headgate's RBAC roles do not include "get".
func (s *Source) Lookup(ctx context.Context, kind string, key snapshot.Key) snapshot.Object {
	client := s.Client()
	if client == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(withoutFaultReporting(ctx), lookupTimeout)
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
	maps.DeleteFunc(secret.Data, func(key string, value []byte) bool { return !isNeededSecretEntry(key, value) })
	return secret
}

// ForbidsSecrets reports whether the API server denies access to the Secrets of a namespace. It is false if there is no answer.
func (s *Source) ForbidsSecrets(ctx context.Context, namespace string) bool {
	client := s.Client()
	if client == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(withoutFaultReporting(ctx), lookupTimeout)
	defer cancel()
	allowed, err := MayAccessSecrets(ctx, client.AuthorizationV1(), snapshot.Key{Namespace: namespace}, "watch", "list")
	return err == nil && !allowed
}
