// Package jwk parses the keys that verify JSON Web Token signatures, from a JWK Set (RFC 7517) or from PEM. It does no I/O.
// Its error messages say "it" for the input, so callers put the name of the input in front.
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

// Limits for keys. Keep them in sync with the proxy's keys.lua.
const (
	// MaxKeys limits the keys in a set, and thereby the number of signature verifications for one token.
	MaxKeys = 32
	// MinSecretBytes is the minimum key length for HS256 (RFC 7518 section 3.2).
	MinSecretBytes = 32
	maxSecretBytes = 1024
	minRSABits     = 2048
	maxRSABits     = 8192
	maxIDBytes     = 256
)

// Key holds the members of a JWK that are needed to verify a signature.
type Key struct {
	Type      string `json:"kty" show:"plain"`
	ID        string `json:"kid,omitzero" show:"plain"`
	Algorithm string `json:"alg,omitzero" show:"plain"`
	Curve     string `json:"crv,omitzero" show:"plain"`
	N         string `json:"n,omitzero"`
	E         string `json:"e,omitzero"`
	X         string `json:"x,omitzero"`
	Y         string `json:"y,omitzero"`
	// K is the shared secret of an HMAC key. It is never set in a key from an identity provider.
	K secret `json:"k,omitzero"`
}

type secret string

func (secret) String() string     { return "[redacted]" }
func (s secret) GoString() string { return s.String() }

var (
	errNotJWKSet        = errors.New(`it is not a JWK Set; write {"keys": [...]}`)
	errPrivate          = errors.New("it is a private key; write only the public key")
	errNotForSignatures = errors.New("it is not meant for signatures")
)

// FromProviderSet parses the JWK Set of an identity provider. It skips unusable keys, and fails only if no key remains.
// It sorts the keys, because some providers return them in a different order each time. excess counts the usable keys after the first
// MaxKeys, which it drops.
func FromProviderSet(text []byte) (keys []Key, excess int, err error) {
	encodedKeys, err := splitKeySet(text)
	if err != nil {
		return nil, 0, errors.New("it is not a JWK Set")
	}
	lastErr := errors.New("it has no keys")
	for i, encodedKey := range encodedKeys {
		switch key, err := parseKey(encodedKey); {
		case err != nil:
			lastErr = fmt.Errorf("it has no usable key: key %d: %w", i+1, err)
		case key.K != "":
			lastErr = errors.New("it has no usable key: anybody could sign with a published HMAC secret")
		case len(keys) < MaxKeys:
			keys = append(keys, key)
		default:
			excess++
		}
	}
	if keys == nil {
		return nil, 0, lastErr
	}
	// A key may have no ID, so the order also depends on the key material: N for RSA keys, and X for all others.
	sortKey := func(k Key) string { return k.ID + k.N + k.X }
	slices.SortStableFunc(keys, func(a, b Key) int { return strings.Compare(sortKey(a), sortKey(b)) })
	return keys, excess, nil
}

// FromSet parses a JWK Set that a user has written. It skips keys that are not meant for signatures, and fails on any other unusable key.
func FromSet(text []byte) ([]Key, error) {
	encodedKeys, err := splitKeySet(text)
	if err != nil {
		return nil, err
	}
	var keys []Key
	for i, encodedKey := range encodedKeys {
		key, err := parseKey(encodedKey)
		if errors.Is(err, errNotForSignatures) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("key %d: %w", i+1, err)
		}
		keys = append(keys, key)
	}
	return keys, nil
}

// FromPEM parses public keys and certificates. It only extracts a certificate's public key, and does not check its validity.
func FromPEM(text []byte) ([]Key, error) {
	var keys []Key
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		public, err := publicKeyOf(block)
		if err != nil {
			return nil, err
		}
		key, err := validateAndConvert(jose.JSONWebKey{Key: public})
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

// FromSecret returns the HMAC key for a shared secret.
func FromSecret(value []byte) (Key, error) { return validateAndConvert(jose.JSONWebKey{Key: value}) }

func splitKeySet(text []byte) ([]json.RawMessage, error) {
	var set struct{ Keys []json.RawMessage }
	if json.Unmarshal(text, &set) != nil || set.Keys == nil {
		return nil, errNotJWKSet
	}
	return set.Keys, nil
}

// parseKey replaces the errors of the libraries, because they may quote a secret.
func parseKey(encodedKey json.RawMessage) (Key, error) {
	var fields struct {
		Key
		Use        string   `json:"use"`
		Operations []string `json:"key_ops"`
		Private    string   `json:"d"`
	}
	if err := json.Unmarshal(encodedKey, &fields); err != nil {
		return Key{}, errors.New("it is not a JWK")
	}
	hasOtherUse := fields.Use != "" && fields.Use != "sig"
	forbidsVerifying := fields.Operations != nil && !slices.Contains(fields.Operations, "verify")
	if hasOtherUse || forbidsVerifying {
		return Key{}, errNotForSignatures
	}
	if fields.Private != "" {
		return Key{}, errPrivate
	}
	// A JWK should have no base64 padding, but it is tolerated.
	for _, number := range []*string{&fields.N, &fields.E, &fields.X, &fields.Y} {
		*number = strings.TrimRight(*number, "=")
	}
	// Let go-jose decode the key material. It gets only the members of Key instead of the original JSON, because it would reject the
	// malformed certificate thumbprint (x5t) that some providers send.
	var jwk jose.JSONWebKey
	reducedJSON, err := json.Marshal(fields.Key)
	if err == nil {
		err = jwk.UnmarshalJSON(reducedJSON)
	}
	if err != nil {
		return Key{}, errors.New("it is not a valid JWK of type RSA, EC, OKP or oct")
	}
	return validateAndConvert(jwk)
}

func publicKeyOf(block *pem.Block) (public any, err error) {
	switch {
	case strings.Contains(block.Type, "PRIVATE"):
		return nil, errPrivate
	case block.Type == "CERTIFICATE":
		var certificate *x509.Certificate
		certificate, err = x509.ParseCertificate(block.Bytes)
		if err == nil {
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

func validateAndConvert(jwk jose.JSONWebKey) (key Key, err error) {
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

func algorithmsOf(key any) (string, error) {
	switch key := key.(type) {
	case *rsa.PublicKey:
		if bits := key.N.BitLen(); bits < minRSABits || bits > maxRSABits {
			return "", fmt.Errorf("it has %d bits; use an RSA key of %d to %d bits", bits, minRSABits, maxRSABits)
		}
		isOdd := key.E%2 != 0
		fitsIn31Bits := key.E>>31 == 0
		if key.E < 3 || !isOdd || !fitsIn31Bits {
			return "", errors.New("its exponent is invalid")
		}
		return "RS256 RS384 RS512 PS256 PS384 PS512", nil
	case *ecdsa.PublicKey:
		algorithmByCurve := map[string]string{"P-256": "ES256", "P-384": "ES384", "P-521": "ES512"}
		if name := algorithmByCurve[key.Params().Name]; name != "" {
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
