package claim

import (
	"cmp"

	"headgate/gateway/snapshot"
)

// MaxConfigMapBytes bounds the entries of a ConfigMap that a path names.
const MaxConfigMapBytes = 8 << 10

// Ref names another object, such as a ConfigMap. The zero value names none.
type Ref struct {
	Namespace string // "" for the namespace of the claim
	Name      string
}

// In returns the key of the object for a claim in the given namespace.
func (r Ref) In(namespace string) snapshot.Key {
	return snapshot.Key{Namespace: cmp.Or(r.Namespace, namespace), Name: r.Name}
}
