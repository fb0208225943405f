// Package jwk reads the keys that check signatures of JSON Web Tokens, from a JWK Set (RFC 7517) or from PEM. It does no I/O.
package jwk

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-jose/go-jose/v4"
)

// The limits of keys. keys.lua has the same.
const (
	// MaxKeys bounds the signatures that one token can cost.
	MaxKeys = 32
	// MinSecretBytes is what RFC 7518 section 3.2 requires for HS256.
	MinSecretBytes = 32
	maxSecretBytes = 1024
	minRSABits     = 2048
	maxRSABits     = 8192
	maxIDBytes     = 256
)

// Key is a JWK without its private and optional members. The tags "show" are those of a filter.
type Key struct {
	Type      string `json:"kty" show:"plain"`
	ID        string `json:"kid,omitzero" show:"plain"`
	Algorithm string `json:"alg,omitzero" show:"plain"`
	Curve     string `json:"crv,omitzero" show:"plain"`
	N         string `json:"n,omitzero"`
	E         string `json:"e,omitzero"`
	X         string `json:"x,omitzero"`
	Y         string `json:"y,omitzero"`
	// K is the secret of HMAC. A published key never has one.
	K secret `json:"k,omitzero"`
}

type secret string

func (secret) String() string     { return "[redacted]" }
func (s secret) GoString() string { return s.String() }

var (
	errNoSet   = errors.New(`it is not a JWK Set; write {"keys": [...]}`)
	errPrivate = errors.New("it is a private key; write only the public key")
	errPurpose = errors.New("it is not meant for signatures")
)

// Published reads the JWK Set of a provider, and leaves out the keys that cannot be used. It is an error if none is left. The keys are
// sorted, because some providers shuffle them.
func Published(text []byte) ([]Key, error) {
	members, err := membersOf(text)
	if err != nil {
		return nil, errors.New("it is not a JWK Set")
	}
	var keys []Key
	why := errors.New("it has no keys")
	for i, member := range members {
		switch key, err := parse(member); {
		case err != nil:
			why = fmt.Errorf("it has no usable key: key %d: %w", i+1, err)
		case key.K != "":
			why = errors.New("it has no usable key: anybody could sign with a published HMAC secret")
		case len(keys) < MaxKeys:
			keys = append(keys, key)
		}
	}
	if keys == nil {
		return nil, why
	}
	slices.SortStableFunc(keys, func(a, b Key) int { return strings.Compare(a.ID+a.N+a.X, b.ID+b.N+b.X) })
	return keys, nil
}

// FromSet reads a JWK Set that a user has written. Each key that is meant for signatures must be usable.
func FromSet(text []byte) ([]Key, error) {
	members, err := membersOf(text)
	var keys []Key
	for i, member := range members {
		switch key, err := parse(member); {
		case err == nil:
			keys = append(keys, key)
		case !errors.Is(err, errPurpose):
			return nil, fmt.Errorf("key %d: %w", i+1, err)
		}
	}
	return keys, err
}

// FromPEM reads public keys and certificates. Of a certificate only the key counts.
func FromPEM(text []byte) ([]Key, error) {
	var keys []Key
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		public, err := publicKeyOf(block)
		if err != nil {
			return nil, err
		}
		key, err := convert(jose.JSONWebKey{Key: public})
		if err != nil {
			return nil, err
		}
		keys = append(keys, key)
	}
	if keys == nil {
		return nil, errors.New("it is not PEM; write a public key or a certificate")
	}
	return keys, nil
}

// FromSecret makes the key of HMAC.
func FromSecret(value []byte) (Key, error) { return convert(jose.JSONWebKey{Key: value}) }

func membersOf(text []byte) ([]json.RawMessage, error) {
	var set struct{ Keys []json.RawMessage }
	if json.Unmarshal(text, &set) != nil || set.Keys == nil {
		return nil, errNoSet
	}
	return set.Keys, nil
}

// parse does not pass on the errors of the libraries, which may quote a secret.
func parse(member json.RawMessage) (Key, error) {
	// The certificates of a key are left out: they add nothing, and go-jose refuses a key whose x5t some providers miswrite.
	var m struct {
		Key
		Use        string   `json:"use"`
		Operations []string `json:"key_ops"`
		Private    string   `json:"d"`
	}
	switch {
	case json.Unmarshal(member, &m) != nil:
		return Key{}, errors.New("it is not a JWK")
	case m.Use != "" && m.Use != "sig", m.Operations != nil && !slices.Contains(m.Operations, "verify"):
		return Key{}, errPurpose
	case m.Private != "":
		return Key{}, errPrivate
	}
	for _, number := range []*string{&m.N, &m.E, &m.X, &m.Y} {
		*number = strings.TrimRight(*number, "=")
	}
	var jwk jose.JSONWebKey
	if text, err := json.Marshal(m.Key); err != nil || jwk.UnmarshalJSON(text) != nil {
		return Key{}, errors.New("it is not a valid JWK of type RSA, EC, OKP or oct")
	}
	return convert(jwk)
}

func publicKeyOf(block *pem.Block) (public any, err error) {
	switch {
	case strings.Contains(block.Type, "PRIVATE"):
		return nil, errPrivate
	case block.Type == "CERTIFICATE":
		var certificate *x509.Certificate
		if certificate, err = x509.ParseCertificate(block.Bytes); err == nil {
			public = certificate.PublicKey
		}
	case block.Type == "RSA PUBLIC KEY":
		public, err = x509.ParsePKCS1PublicKey(block.Bytes)
	default:
		public, err = x509.ParsePKIXPublicKey(block.Bytes)
	}
	if err != nil {
		return nil, errors.New("it is not a valid public key or certificate")
	}
	return public, nil
}

func convert(jwk jose.JSONWebKey) (key Key, err error) {
	algorithms, err := algorithmsOf(jwk.Key)
	switch {
	case err != nil:
		return key, err
	case jwk.Algorithm != "" && !slices.Contains(strings.Fields(algorithms), jwk.Algorithm):
		return key, fmt.Errorf("its alg does not fit it; write one of: %s", algorithms)
	case len(jwk.KeyID) > maxIDBytes:
		return key, fmt.Errorf("its kid is longer than %d bytes", maxIDBytes)
	}
	text, err := jwk.MarshalJSON()
	if err != nil || json.Unmarshal(text, &key) != nil {
		return Key{}, errors.New("it cannot be written as a JWK")
	}
	return key, nil
}

// algorithmsOf returns the algorithms that a key can serve, separated by spaces.
func algorithmsOf(key any) (string, error) {
	switch key := key.(type) {
	case *rsa.PublicKey:
		if bits := key.N.BitLen(); bits < minRSABits || bits > maxRSABits {
			return "", fmt.Errorf("it has %d bits; use an RSA key of %d to %d bits", bits, minRSABits, maxRSABits)
		}
		if key.E < 3 || key.E%2 == 0 || key.E>>31 != 0 {
			return "", errors.New("its exponent is invalid")
		}
		return "RS256 RS384 RS512 PS256 PS384 PS512", nil
	case *ecdsa.PublicKey:
		if name := map[string]string{"P-256": "ES256", "P-384": "ES384", "P-521": "ES512"}[key.Params().Name]; name != "" {
			return name, nil
		}
	case ed25519.PublicKey:
		return "EdDSA Ed25519", nil
	case []byte:
		if len(key) < MinSecretBytes || len(key) > maxSecretBytes {
			return "", fmt.Errorf("it has %d bytes; use a random secret of %d to %d bytes", len(key), MinSecretBytes, maxSecretBytes)
		}
		if bytes.Contains(key, []byte("-----BEGIN ")) {
			return "", errors.New("it is PEM, and anybody who knows a public key could sign with it; use a random secret")
		}
		return "HS256 HS384 HS512", nil
	}
	return "", errors.New("its type is not supported; use RSA, ECDSA with P-256, P-384 or P-521, or Ed25519")
}
