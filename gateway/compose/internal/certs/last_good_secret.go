package certs

import (
	"bytes"
	"maps"
	"slices"

	"headgate/gateway/compose/internal/core"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// LastGoodSecret is the last good version of a TLS Secret, in PEM format. The daemon stores it across restarts. It is immutable.
type LastGoodSecret struct {
	snapshot.Key
	Certificate []byte      `json:"Certificate,omitempty"`
	PrivateKey  RedactedKey `json:"PrivateKey,omitempty"`
	CA          []byte      `json:"CA,omitempty"`
	// LastWithCA is set only if this version has no CA. It is the most recent earlier version that had one.
	// Routes that must verify their backend's certificate fall back to it when the Secret loses its ca.crt.
	LastWithCA *LastGoodSecret `json:"Verified,omitempty"`
	// These are set only in a Secret for TLS to backends, if it has the certificate or the CA.
	CertificateExpiry model.TLSDependency `json:"-"`
	CAExpiry          model.TLSDependency `json:"-"`
	UsageWarning      string              `json:"-"`
}

func (s *LastGoodSecret) toSecret() *snapshot.Secret {
	data := snapshot.SecretData{"tls.crt": s.Certificate, "tls.key": s.PrivateKey, "ca.crt": s.CA}
	return &snapshot.Secret{Key: s.Key, Type: core.TLSSecretType, Data: data}
}

func (s *LastGoodSecret) hasSameData(other *LastGoodSecret) bool {
	return bytes.Equal(s.Certificate, other.Certificate) && bytes.Equal(s.CA, other.CA) && bytes.Equal(s.PrivateKey, other.PrivateKey)
}

func (s *LastGoodSecret) NewestWithCA() *LastGoodSecret {
	if s == nil || len(s.CA) > 0 {
		return s
	}
	return s.LastWithCA
}

// SortedSecrets returns the values of a map, sorted by key.
func SortedSecrets(secrets map[snapshot.Key]*LastGoodSecret) []*LastGoodSecret {
	return slices.SortedFunc(maps.Values(secrets), func(a, b *LastGoodSecret) int { return a.Compare(b.Key) })
}

// RedactedKey is a private key. It is redacted when it is printed; only its JSON encoding contains the key.
type RedactedKey []byte

func (RedactedKey) String() string { return "[redacted]" }

func (RedactedKey) GoString() string { return "[redacted]" }
