package snapshot

import corev1 "k8s.io/api/core/v1"

// maxConfigMapBytes bounds what is kept of a ConfigMap: any Ingress can name one.
const maxConfigMapBytes = 64 << 10

// ConfigMap is a v1 ConfigMap, or a placeholder for one that cannot be read.
type ConfigMap struct {
	Meta
	Data map[string]string
	// TooLarge is set if Data was dropped.
	TooLarge bool
	// Unreadable says why nothing is known of the object, and what to do. Forbidden is set if the roles are the cause.
	Unreadable string
	Forbidden  bool
}

// FromConfigMap keeps the text entries.
func FromConfigMap(in *corev1.ConfigMap) *ConfigMap {
	size := 0
	for key, value := range in.Data {
		size += len(key) + len(value)
	}
	if size > maxConfigMapBytes {
		return &ConfigMap{Meta: fromMeta(&in.ObjectMeta), TooLarge: true}
	}
	return &ConfigMap{Meta: fromMeta(&in.ObjectMeta), Data: in.Data}
}
