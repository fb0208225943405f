package core

import "headgate/gateway/snapshot"

// TLSSecretType is the type of the Secrets that are read without being referenced.
const TLSSecretType = "kubernetes.io/tls"

// ReadsSecretType reports whether Secrets of a type are read from a cluster.
func ReadsSecretType(name string) bool { return name == TLSSecretType || name == "Opaque" }

// ListsSecret reports whether a Secret is known to be among those that a source reads unasked.
func (in *Inputs) ListsSecret(key snapshot.Key) bool {
	secret := in.Secrets[key]
	return secret != nil && secret.Type == TLSSecretType
}
