package snapshot

import (
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
)

// maxConfigMapBytes bounds what is kept of a ConfigMap that an Ingress names.
const maxConfigMapBytes = 64 << 10

// A bundle of all public CAs has about 220 KiB.
const (
	caBundleKey      = "ca.crt"
	maxCABundleBytes = 256 << 10
)

// ConfigMap is a v1 ConfigMap, or a placeholder for one that cannot be read.
type ConfigMap struct {
	Meta
	Data map[string]string `json:"Data"`
	// TooLarge is set if Data was dropped, except for a CA bundle.
	TooLarge bool `json:"TooLarge"`
	// Unreadable says why nothing is known of the object, and what to do. Forbidden is set if the roles are the cause.
	Unreadable string `json:"Unreadable"`
	Forbidden  bool   `json:"Forbidden"`
}

// FromConfigMap keeps the text entries, and a CA bundle in UTF-16, which kubectl stores as binary data.
func FromConfigMap(in *corev1.ConfigMap) *ConfigMap {
	out := &ConfigMap{Meta: fromMeta(&in.ObjectMeta), Data: in.Data}
	if bundle, found := in.BinaryData[caBundleKey]; found {
		out.Data = map[string]string{caBundleKey: string(bundle)}
		maps.Copy(out.Data, in.Data)
	}
	return out
}

// Bounded drops the entries of a large ConfigMap.
func (c *ConfigMap) Bounded() *ConfigMap {
	size := 0
	for key, value := range c.Data {
		size += len(key) + len(value)
	}
	if size <= maxConfigMapBytes {
		return c
	}
	out := &ConfigMap{Meta: c.Meta, TooLarge: true}
	if bundle := c.Data[caBundleKey]; bundle != "" && len(bundle) <= maxCABundleBytes {
		out.Data = map[string]string{caBundleKey: bundle}
	}
	return out
}

// ConfigMap returns the ConfigMap with this key, or nil.
func (s *Snapshot) ConfigMap(key Key) *ConfigMap {
	at, found := slices.BinarySearchFunc(s.ConfigMaps, key, func(c *ConfigMap, key Key) int { return c.Compare(key) })
	if !found {
		return nil
	}
	return s.ConfigMaps[at]
}
