package core

import "headgate/gateway/snapshot"

// TLSSecretType is the type of the Secrets that headgate always watches. Opaque Secrets are read only if an object references them.
const TLSSecretType = "kubernetes.io/tls"

// ReadsSecretType reports whether Secrets of a type are read from a cluster.
func ReadsSecretType(name string) bool { return name == TLSSecretType || name == "Opaque" }

// HasTLSSecret reports whether a Secret exists and has the TLS type, so that it does not need to be fetched by name.
func (in *Inputs) HasTLSSecret(key snapshot.Key) bool {
	secret := in.Secrets[key]
	return secret != nil && secret.Type == TLSSecretType
}
